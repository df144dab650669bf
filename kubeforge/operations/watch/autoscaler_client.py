"""Runs `control_plane.services.cluster_autoscaler` and queries it, one line for each request.

It is a subprocess because the admin package must not import the scheduler.
"""

from __future__ import annotations

import contextlib
import select
import subprocess
import sys
import tempfile
from pathlib import Path

import msgspec

from control_plane.services.cluster_autoscaler import messages
from kubeforge import errors

ANSWER_SECONDS = 60.0
_END_SECONDS = 5.0


class Autoscaler:
    """The autoscaler process. It starts on first use, and restarts after a failure or kubeconfig change."""

    def __init__(self, kubeconfig: Path) -> None:
        self._kubeconfig = kubeconfig
        self._process: subprocess.Popen[bytes] | None = None
        self._log = tempfile.TemporaryFile()  # noqa: SIM115 - closed in `close`
        self._version = 0

    def __enter__(self) -> Autoscaler:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def ask(self, request: messages.Request) -> messages.Answer:
        """Send a request and return the scaling decision.

        Raises: errors.VerifyError if the process does not respond.
        """
        version = self._kubeconfig.stat().st_mtime_ns
        if self._process is None or version != self._version:
            self._end()
            self._process, self._version = self._start(), version
        process = self._process
        assert process.stdin is not None and process.stdout is not None
        try:
            process.stdin.write(msgspec.json.encode(request) + b"\n")
            process.stdin.flush()
            ready, _, _ = select.select([process.stdout], [], [], ANSWER_SECONDS)
            line = process.stdout.readline() if ready else b""
        except OSError:
            line = b""
        if line:
            return msgspec.json.decode(line, type=messages.Answer)
        self._end()
        raise errors.VerifyError(f"the autoscaler does not respond: {self._last_log_line()}")

    def _start(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "control_plane.services.cluster_autoscaler", str(self._kubeconfig)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._log,
            start_new_session=True,  # the parent handles Ctrl-C
        )

    def _last_log_line(self) -> str:
        self._log.seek(0)
        lines = self._log.read().decode(errors="replace").strip().splitlines()
        return lines[-1] if lines else f"timed out after {ANSWER_SECONDS:.0f} s"

    def _end(self) -> None:
        """Stop the process by closing its input."""
        process, self._process = self._process, None
        if process is None:
            return
        assert process.stdin is not None and process.stdout is not None
        with contextlib.suppress(OSError):
            process.stdin.close()
        try:
            process.wait(_END_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        process.stdout.close()

    def close(self) -> None:
        self._end()
        self._log.close()
