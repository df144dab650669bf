"""Asks the scheduler's filters why each pending pod does not fit each node.

They run in a subprocess, because the admin package must not import the scheduler.
"""

import asyncio
import contextlib
import sys
from collections.abc import Iterable
from pathlib import Path

import msgspec

from control_plane.api import meta
from control_plane.services.cluster_autoscaler import messages
from kubeforge.status import pending_pods

_TIMEOUT_SECONDS = 30.0
_MAX_LINE_BYTES = 64 << 20


class PendingReasonsClient:
    """A client of the subprocess, which starts on first use."""

    def __init__(self, kubeconfig: Path) -> None:
        self._kubeconfig = kubeconfig
        self._process: asyncio.subprocess.Process | None = None

    async def explain(self, pods: Iterable[meta.Object]) -> messages.Reasons:
        """Return the reasons of those pods that have no node. It is moot where an untried pod would fit."""
        obstacles = {
            meta.uid_of(pod): pending_pods.why_not_tried(pod)
            for pod in pods
            if not pod["spec"].get("nodeName")
        }
        untried = {uid: f"It {obstacle}" for uid, obstacle in obstacles.items() if obstacle}
        found = await self._query() if len(untried) < len(obstacles) else messages.Reasons()
        return messages.Reasons(
            everywhere=found.everywhere | untried,
            nodes={uid: reasons for uid, reasons in found.nodes.items() if uid not in untried},
        )

    async def _query(self) -> messages.Reasons:
        """Return the reasons, or none on failure. The scheduler's own message is shown either way."""
        try:
            async with asyncio.timeout(_TIMEOUT_SECONDS):
                process = self._process = self._process or await self._start_process()
                assert process.stdin is not None and process.stdout is not None
                process.stdin.write(b"\n")
                await process.stdin.drain()
                if line := await process.stdout.readline():
                    return msgspec.json.decode(line, type=messages.Reasons)
        except OSError, TimeoutError, msgspec.DecodeError:
            pass
        await self.close()
        return messages.Reasons()

    async def _start_process(self) -> asyncio.subprocess.Process:
        module = "control_plane.services.cluster_autoscaler.reasons"
        return await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", module, str(self._kubeconfig)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
            limit=_MAX_LINE_BYTES,
            start_new_session=True,  # the parent handles Ctrl-C
        )

    async def close(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()
