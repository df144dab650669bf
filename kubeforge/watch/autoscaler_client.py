"""Runs `control_plane.services.cluster_autoscaler` and queries it, one line for each request.

It is a subprocess because the admin package must not import the scheduler.
"""

import contextlib
import select
import subprocess
import sys
import tempfile
from pathlib import Path

import msgspec

from control_plane.services.cluster_autoscaler import messages
from kubeforge import errors

RESPONSE_TIMEOUT_SECONDS = 60.0
_STOP_TIMEOUT_SECONDS = 5.0


class Autoscaler:
    """The autoscaler process. It starts on first use, and restarts after a failure or kubeconfig change."""

    def __init__(self, kubeconfig: Path) -> None:
        self._kubeconfig = kubeconfig
        self._process: subprocess.Popen[bytes] | None = None
        self._log_file = tempfile.TemporaryFile()  # noqa: SIM115 - closed in `close`
        self._kubeconfig_version = 0

    def __enter__(self) -> Autoscaler:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def request_decision(self, request: messages.Request) -> messages.Response:
        """Send a request and return the scaling decision.

        Raises: errors.VerifyError if the process does not respond.
        """
        version = self._kubeconfig.stat().st_mtime_ns
        if self._process is None or version != self._kubeconfig_version:
            self._stop_process()
            self._process, self._kubeconfig_version = self._start_process(), version
        process = self._process
        assert process.stdin is not None and process.stdout is not None
        try:
            process.stdin.write(msgspec.json.encode(request) + b"\n")
            process.stdin.flush()
            ready_streams, _, _ = select.select([process.stdout], [], [], RESPONSE_TIMEOUT_SECONDS)
            line = process.stdout.readline() if ready_streams else b""
        except OSError:
            line = b""
        if line:
            return msgspec.json.decode(line, type=messages.Response)
        self._stop_process()
        raise errors.VerifyError(f"the autoscaler does not respond: {self._last_log_line()}")

    def _start_process(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "control_plane.services.cluster_autoscaler", str(self._kubeconfig)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._log_file,
            start_new_session=True,  # the parent handles Ctrl-C
        )

    def _last_log_line(self) -> str:
        self._log_file.seek(0)
        lines = self._log_file.read().decode(errors="replace").strip().splitlines()
        return lines[-1] if lines else f"timed out after {RESPONSE_TIMEOUT_SECONDS:.0f} s"

    def _stop_process(self) -> None:
        """Stop the process by closing its input."""
        process, self._process = self._process, None
        if process is None:
            return
        assert process.stdin is not None and process.stdout is not None
        with contextlib.suppress(OSError):
            process.stdin.close()
        try:
            process.wait(_STOP_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        process.stdout.close()

    def close(self) -> None:
        self._stop_process()
        self._log_file.close()
