"""Keeps the device of a pod's raw block volume open, and records on disk that the pod has it.

The kernel reuses a name such as /dev/sdb for another disk once the first one is gone and closed. A restarted
container would then get the wrong disk. Upstream's kubelet holds the device through a loop device instead.

Source: kubernetes pkg/volume/util/util.go (MapBlockVolume), pkg/volume/util/volumepathhandler.
"""

import asyncio
import contextlib
import logging
import os
import stat

from control_plane.component_base import subprocesses
from control_plane.node.kubelet import offloading
from control_plane.node.kubelet.volumes import file_systems, mounts
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)


class BlockDevices:
    """The open devices of all pods."""

    def __init__(self, root: str, run: file_systems.Run = subprocesses.run) -> None:
        self._kubelet_root_dir = root
        self._run_command = run
        self._descriptors_by_pod: dict[str, dict[str, int]] = {}

    async def hold(self, uid: str, plugin: str, name: str, device: str) -> str:
        """Opens a device, links it into the pod's directory, and returns that directory. Raises OSError."""
        directory = os.path.join(
            self._kubelet_root_dir, "pods", uid, "volumeDevices", plugin.replace("/", "~")
        )
        link = os.path.join(directory, name)
        if not os.path.islink(link):
            os.makedirs(directory, mode=0o750, exist_ok=True)
            os.symlink(device, link)
        descriptors = self._descriptors_by_pod.setdefault(uid, {})

        def open_device() -> None:
            if link not in descriptors and stat.S_ISBLK(os.stat(device).st_mode):
                descriptors[link] = os.open(device, os.O_RDONLY | os.O_NONBLOCK)

        try:
            await offloading.run_to_completion(asyncio.to_thread(open_device))
        except OSError as error:
            log.warning("cannot keep the device of volume %s open: %s", name, error)
        return directory

    async def release(self, uid: str) -> None:
        """Closes a pod's devices, also those that upstream's kubelet opened. Raises VolumeError, OSError."""
        for descriptor in self._descriptors_by_pod.pop(uid, {}).values():
            await asyncio.to_thread(os.close, descriptor)  # The last close writes the device's cache.
        if not os.path.isdir(os.path.join(self._kubelet_root_dir, "pods", uid, "volumeDevices")):
            return
        for path in mounts.mount_points_below(
            os.path.join(self._kubelet_root_dir, "plugins", "kubernetes.io")
        ):
            if (
                path.endswith(f"/{uid}")
                and "/volumeDevices/" in path
                and "/volumeDevices/publish/" not in path
            ):
                await self._remove_upstream_map(path)

    async def _remove_upstream_map(self, path: str) -> None:
        try:
            listing = await self._run_command(
                "losetup", "--list", "--noheadings", "--raw", "-O", "NAME,BACK-FILE"
            )
            for line in listing.decode().splitlines():
                loop_device, _, backing_file = line.partition(" ")
                if backing_file == os.path.realpath(path):
                    await self._run_command("losetup", "--detach", loop_device)
        except subprocesses.CommandError as error:
            raise VolumeError(str(error)) from error
        mounts.unmount(path, lazy=True)
        os.unlink(path)
        with contextlib.suppress(OSError):  # Other pods may still use the volume.
            os.rmdir(os.path.dirname(path))
