"""Checks for mount tools, and keeps unresponsive storage servers from blocking the kubelet."""

import asyncio
import contextlib
import os
import shutil
import threading
from collections.abc import Callable
from typing import Any, Final

from control_plane.component_base import subprocesses
from control_plane.node.kubelet.volumes import file_systems, mounts
from control_plane.node.kubelet.volumes.payload import VolumeError

_PACKAGES: Final = {
    "mount.nfs": "nfs-common (Debian, Ubuntu) or nfs-utils (Fedora, RHEL)",
    "iscsiadm": "open-iscsi (Debian, Ubuntu) or iscsi-initiator-utils (Fedora, RHEL)",
}
_MORE: Final = "/usr/local/sbin:/usr/sbin:/sbin"
_CALL_TIMEOUT_SECONDS: Final = 5.0
_UNMOUNT_SECONDS: Final = 60.0


def need(tool: str) -> None:
    """Checks that a tool is installed.

    Raises: VolumeError, which names the package to install.
    """
    if shutil.which(tool, path=f"{os.environ.get('PATH', os.defpath)}:{_MORE}") is None:
        raise VolumeError(f"{tool} is not installed on this node; install the package {_PACKAGES[tool]}")


class BlockingCalls:
    """Runs filesystem calls that can hang on an unreachable server, in at most one thread per path."""

    def __init__(self, seconds: float = _CALL_TIMEOUT_SECONDS) -> None:
        self._timeout_seconds = seconds
        self._pending_calls_by_path: dict[str, asyncio.Future[Any]] = {}

    async def run_with_timeout[ResultT](self, path: str, function: Callable[[], ResultT]) -> ResultT:
        """Runs ``function`` with a timeout.

        Raises: VolumeError on a timeout, or if ``function`` raises VolumeError or OSError.
        """
        loop = asyncio.get_running_loop()
        future = self._pending_calls_by_path.get(path)
        if future is None:
            future = self._pending_calls_by_path[path] = loop.create_future()
            threading.Thread(target=self._run_in_thread, args=(loop, path, function), daemon=True).start()
        done, _ = await asyncio.wait({future}, timeout=self._timeout_seconds)
        if not done:
            raise VolumeError(f"the server of {path} does not respond")
        try:
            result: ResultT = future.result()
        except OSError as error:
            raise VolumeError(str(error)) from error
        return result

    def _run_in_thread(self, loop: asyncio.AbstractEventLoop, path: str, function: Callable[[], Any]) -> None:
        result, failure = None, None
        try:
            result = function()
        except (OSError, VolumeError) as error:
            failure = error

        def deliver_result() -> None:
            future = self._pending_calls_by_path.pop(path)
            if failure is None:
                future.set_result(result)
            else:
                future.set_exception(failure)
                future.exception()  # The caller may have timed out.

        with contextlib.suppress(RuntimeError):  # The event loop has closed.
            loop.call_soon_threadsafe(deliver_result)


BLOCKING_CALLS: Final = BlockingCalls()
"""The process-wide instance."""


async def unmount(target: str, run: file_systems.Run) -> None:
    """Unmounts in a subprocess, because the call can hang, and retries with force.

    Raises: VolumeError.
    """
    reason = ""
    for options in ((), ("-f",)):
        if target not in mounts.mount_points_below(target):
            return
        try:
            await run("umount", *options, target, timeout=_UNMOUNT_SECONDS)
        except subprocesses.CommandError as error:
            reason = str(error)
    if target in mounts.mount_points_below(target):
        raise VolumeError(f"{target} cannot be unmounted: {reason}")
