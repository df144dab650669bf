"""A standalone kubelet's real components on the scripted runtime of the parity tests."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import msgspec

from control_plane.lib.clock import RealClock
from control_plane.lib.grpc.server import Server
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet import kubelet
from control_plane.node.kubelet.assembly import parts
from control_plane.node.kubelet.cri.client import RuntimeClient
from control_plane.node.kubelet.pods import manager
from tests.parity.kubelet.runtime import PodRecord, Runtime
from tests.parity.kubelet.scenarios import Scenario, container
from tests.unit.control_plane.node.kubelet.fake_host import make_host


class Node:
    """A scripted runtime that outlives its kubelets. ``before`` holds coroutines that precede CRI calls."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.records: dict[str, PodRecord] = {}
        self.runtime = Runtime(self.records, directory)
        self.before: dict[str, Callable[[], Any]] = {}
        self.events: list[tuple[str, str]] = []
        self.server = Server(
            {path: self._intercept(path, call) for path, call in self.runtime.methods().items()}
        )

    def _intercept(self, path: str, call: Any) -> Any:
        async def method(data: bytes) -> bytes:
            if step := self.before.get(path.rpartition("/")[2]):
                await step()
            return await call(data)

        return method

    def pod(self, fault: str = "", name: str = "p", kind: str = "only", **spec: Any) -> dict[str, Any]:
        spec = {"containers": [container()], **spec}
        self.records[name] = PodRecord(Scenario(name, spec, kind, fault))
        return {"metadata": {"name": name, "namespace": "d", "uid": f"uid-{name}"}, "spec": spec}

    @property
    def calls(self) -> list[str]:
        return self.records["p"].calls

    def inject(self) -> None:
        self.runtime.inject(self.records["p"])

    @contextlib.asynccontextmanager
    async def kubelet(self, **config: Any) -> AsyncIterator[manager.PodManager]:
        client = RuntimeClient(str(self.directory / "cri.sock"))
        config = {"podLogsDir": str(self.directory / "logs"), "resolvConf": os.devnull, **config}
        kubelet_host = msgspec.structs.replace(
            make_host(self.directory, **config), runtime=client, clock=RealClock()
        )
        existing = asyncio.all_tasks()
        async with asyncio.timeout(120), asyncio.TaskGroup() as group:
            self.parts = parts.build_kubelet(kubelet_host, None, group)
            await kubelet._read_existing_pods(self.parts.base.cache)
            group.create_task(self.parts.base.cache.run())
            yield self.parts.pods.manager
            for task in asyncio.all_tasks() - existing:
                task.cancel()
        await client.close()

    def status(self, pod: dict[str, Any]) -> dict[str, Any]:
        return self.parts.pods.status.local_status(pod) or {}

    async def wait_for_status(self, pod: dict[str, Any], *phases: str) -> dict[str, Any]:
        await wait_until(lambda: self.status(pod).get("phase") in phases)
        return self.status(pod)

    async def wait_for_event(self, reason: str) -> str:
        await wait_until(lambda: reason in dict(self.events))
        return dict(self.events)[reason]


async def wait_until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.005)


async def fail() -> None:
    raise RpcError(Code.UNKNOWN, "injected")
