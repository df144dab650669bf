"""Rotates container logs that have grown too large: rename, reopen, compress, drop the oldest.

Source: kubernetes pkg/kubelet/logs/container_log_manager.go.
"""

import asyncio
import contextlib
import glob
import logging
import os
import shutil
from typing import Final
lazy import gzip

from control_plane.api import quantity
from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.cri import client, state
from control_plane.node.kubelet.runtime import pleg

log = logging.getLogger(__name__)

_TIMESTAMP_FORMAT: Final = "%Y%m%d-%H%M%S"


class LogRotation:
    """Enforces containerLogMaxSize and containerLogMaxFiles."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        status: pleg.RuntimeCache,
        clock: Clock,
        *,
        max_size: str,
        max_files: int,
        interval: float,
    ) -> None:
        """Sets the limits, and the ``interval`` between checks in seconds."""
        self._runtime = runtime
        self._pod_status_cache = status
        self._clock = clock
        self._max_size_bytes = quantity.value(max_size)
        self._max_files = max(2, max_files)
        self._interval_seconds = interval

    async def run(self) -> None:
        while True:
            await self._clock.sleep(self._interval_seconds)
            if self._max_size_bytes < 0:
                continue  # A negative containerLogMaxSize disables rotation.
            for pod in self._pod_status_cache.all():
                for container in pod.containers:
                    if container.state is state.State.RUNNING and container.log_path:
                        await self._rotate_if_needed(container)

    async def _rotate_if_needed(self, container: state.ContainerStatus) -> None:
        if os.path.islink(container.log_path):
            return  # cri-dockerd links to a file that Docker rotates, and cannot reopen it.
        try:
            if not os.path.exists(container.log_path):
                # The runtime still writes to the deleted file, which nobody can read or rotate.
                await self._runtime.reopen_container_log(container.id)
            elif os.path.getsize(container.log_path) >= self._max_size_bytes:
                await self._rotate(container)
        except FileNotFoundError:
            return
        except (OSError, client.RuntimeCallError) as error:
            log.warning("cannot rotate %s: %s", container.log_path, error)

    async def _rotate(self, container: state.ContainerStatus) -> None:
        path = container.log_path
        # This comes first, because reopening the log needs space on a disk that may be full.
        await asyncio.to_thread(_prune_rotated_logs, path, self._max_files - 2)
        rotated_path = f"{path}.{self._clock.now().strftime(_TIMESTAMP_FORMAT)}"
        os.rename(path, rotated_path)
        try:
            await self._runtime.reopen_container_log(container.id)
        except client.RuntimeCallError:
            # Restore the old name so that no output is lost. The next check retries.
            with contextlib.suppress(OSError):
                os.rename(rotated_path, path)
            raise


def _prune_rotated_logs(path: str, keep_count: int) -> None:
    """Keeps the newest rotated logs, compressed, and removes what an interrupted compression has left."""
    names = set(glob.glob(glob.escape(path) + ".*"))
    complete_logs = sorted(name for name in names if not name.endswith(".tmp") and f"{name}.gz" not in names)
    retained_logs = complete_logs[max(0, len(complete_logs) - keep_count) :]
    for name in names.difference(retained_logs):
        os.unlink(name)
    for name in retained_logs:
        if not name.endswith(".gz"):
            _compress(name)


def _compress(path: str) -> None:
    temp_path = path + ".tmp"
    with open(path, "rb") as source, gzip.open(temp_path, "wb") as target:
        shutil.copymode(path, temp_path)
        shutil.copyfileobj(source, target)
    atomic_write.replace(temp_path, path + ".gz")
    os.unlink(path)
