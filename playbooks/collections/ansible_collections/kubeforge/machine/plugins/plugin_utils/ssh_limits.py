"""Limits what Ansible's SSH connection reads from a machine, and for how long.

The connection buffers all output and waits without a deadline, so one machine could fill the admin host's
memory or hold a run forever. It has no setting for either, so its module gets a `Popen` that has the limits.
"""

import contextvars
import functools
import math
import os
import subprocess
import sys
import threading
import types
from collections.abc import Callable
from typing import IO, Any

from ansible.errors import AnsibleActionFail
from ansible_collections.kubeforge.machine.plugins.plugin_utils import protocol

TRANSFER_SECONDS = 12 * 3600.0
_CHUNK_BYTES = 1 << 20
_limits = contextvars.ContextVar[tuple[float, float] | None]("limits", default=None)
"""The bytes and seconds that each process of the current call gets."""


class _Process(subprocess.Popen[bytes]):
    """A process that is killed when it exceeds a limit. Closing its output then raises AnsibleActionFail."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        if (limits := _limits.get()) is None:
            return
        self._remaining_bytes, seconds = limits
        self._problem = ""
        self._timer = threading.Timer(seconds, self._stop, [protocol.too_slow(seconds)])
        self._timer.daemon = True
        self._timer.start()
        pipes: list[Any] = [_Pipe(self, pipe) for pipe in (self.stdout, self.stderr) if pipe]
        self.stdout, self.stderr = pipes

    def _stop(self, problem: str) -> None:
        self._problem = problem
        self.kill()

    def count(self, size: int) -> None:
        self._remaining_bytes -= size
        if self._remaining_bytes < 0:
            self._stop(protocol.too_large())
            self.finish()

    def finish(self) -> None:
        self._timer.cancel()
        if self._problem:
            self.wait()
            raise AnsibleActionFail(self._problem)


class _Pipe:
    """The part of a pipe's interface that the connection uses."""

    def __init__(self, process: _Process, pipe: IO[bytes]) -> None:
        self._process, self._pipe = process, pipe

    def fileno(self) -> int:
        return self._pipe.fileno()

    def read(self) -> bytes:
        data = os.read(self.fileno(), _CHUNK_BYTES)
        self._process.count(len(data))
        return data

    def close(self) -> None:
        self._pipe.close()
        self._process.finish()


def _with_limits(function: Callable[..., Any], max_bytes: float, seconds: float) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*arguments: Any, **options: Any) -> Any:
        # A transfer that falls back to a command keeps its own limits.
        token = _limits.set(_limits.get() or (max_bytes, seconds))
        try:
            return function(*arguments, **options)
        finally:
            _limits.reset(token)

    return call


def apply(connection: Any) -> None:
    """Limit this connection's commands and transfers. A local connection runs the admin host's own code."""
    if connection.transport != "ssh":
        return
    module: Any = sys.modules[type(connection).__module__]
    module.subprocess = types.SimpleNamespace(**vars(subprocess) | {"Popen": _Process})
    max_bytes = protocol.MAX_OUTPUT_BYTES
    connection.exec_command = _with_limits(connection.exec_command, max_bytes, protocol.MAX_SECONDS)
    connection.put_file = _with_limits(connection.put_file, max_bytes, TRANSFER_SECONDS)
    # Only the datastore is downloaded, from the control plane.
    connection.fetch_file = _with_limits(connection.fetch_file, math.inf, TRANSFER_SECONDS)
