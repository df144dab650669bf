"""Local PersistentVolumes, backed by a directory or block device on the node.

    pods/<uid>/volumes/kubernetes.io~local-volume/<volume>   the pod's bind mount
    plugins/kubernetes.io/local-volume/mounts/<volume>       a device's filesystem, shared by all pods

Directories and mounts are the only state, so cleanup works after a restart. A pod's directory is created
before any mount and removed last.

Source: kubernetes pkg/volume/local/local.go.
"""

import asyncio
import contextlib
import os
import stat
import weakref
from collections.abc import Callable, Sequence
from typing import Final

from control_plane.api import meta, v1
from control_plane.component_base import subprocesses
from control_plane.node.kubelet import offloading, pod_util
from control_plane.node.kubelet.volumes import file_systems, fs_group, host_path, mounts
from control_plane.node.kubelet.volumes.csi import expansion
from control_plane.node.kubelet.volumes.csi.proto.csi_pb2 import VolumeUsage
from control_plane.node.kubelet.volumes.payload import VolumeError

PLUGIN: Final = "kubernetes.io/local-volume"
_ESCAPED_PLUGIN_NAME: Final = "kubernetes.io~local-volume"

type Record = Callable[[v1.Pod, str, str, str, str], None]
"""(pod, event type, reason, message, field path)"""


class LocalVolumes:
    """Mounts, expands and unmounts local volumes."""

    def __init__(self, root: str, record: Record, run: file_systems.Run = subprocesses.run) -> None:
        self._kubelet_root_dir = root
        self._record_event = record
        self._run_command = run
        self._mounted_targets: set[str] = set()
        self._locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()

    def _volume_lock(self, name: str) -> asyncio.Lock:
        """Returns the lock that serializes operations on a volume."""
        return self._locks.setdefault(name, asyncio.Lock())

    def _pod_mount_path(self, uid: str, name: str = "") -> str:
        return os.path.join(self._kubelet_root_dir, "pods", uid, "volumes", _ESCAPED_PLUGIN_NAME, name)

    def _staging_path(self, name: str) -> str:
        return os.path.join(self._kubelet_root_dir, "plugins", PLUGIN, "mounts", name)

    async def mount(self, pod: v1.Pod, volume: meta.Object, *, read_only: bool) -> str:
        """Mounts a volume for a pod and returns its directory.

        Raises: VolumeError, OSError.
        """
        name, uid = meta.name_of(volume), meta.uid_of(pod)
        target = self._pod_mount_path(uid, name)
        async with self._volume_lock(name):
            if target not in self._mounted_targets:
                os.makedirs(target, mode=0o750, exist_ok=True)
                if target not in mounts.mount_points_below(target):
                    try:
                        await offloading.run_to_completion(
                            self._mount_local_volume(pod, volume, target, read_only=read_only)
                        )
                    except subprocesses.CommandError as error:
                        raise VolumeError(str(error)) from error
                self._mounted_targets.add(target)
        return target

    async def _mount_local_volume(
        self, pod: v1.Pod, volume: meta.Object, target: str, *, read_only: bool
    ) -> None:
        name, spec = meta.name_of(volume), volume["spec"]
        path, options = spec["local"]["path"], spec.get("mountOptions") or ()
        source = os.path.realpath(path)
        if is_block_device(path):
            source = self._staging_path(name)
            os.makedirs(source, mode=0o750, exist_ok=True)
            if source not in mounts.mount_points_below(source):
                fs_type = spec["local"].get("fsType") or "ext4"
                await file_systems.mount_device(
                    path, source, fs_type, options, self._run_command, read_only=read_only
                )
            elif not read_only:
                await file_systems.allow_writes(source, options, self._run_command)
        if not read_only and not file_systems.has_read_only_option(options):
            await self._apply_fs_group(pod, name, source)
        await file_systems.bind_mount(source, target, options, self._run_command, read_only=read_only)

    async def _apply_fs_group(self, pod: v1.Pod, name: str, source: str) -> None:
        context = pod_util.spec_of(pod).get("securityContext") or {}
        group = context.get("fsGroup")
        if group is None:
            return
        # Another pod may use the directory through a different PV.
        pods_dir = os.path.join(os.path.realpath(self._kubelet_root_dir), "pods", "")
        if any(path.startswith(pods_dir) for path in mounts.bind_mounts_of(source)):
            if (current_gid := os.stat(source).st_gid) != int(group):
                fs_group.warn_about_other_group(pod, name, int(group), current_gid, self._record_event)
            return
        await fs_group.apply_pod_fs_group(pod, source, int(group), self._record_event)

    def _pods_using_volume(self, name: str) -> set[str]:
        with contextlib.suppress(FileNotFoundError):
            uids = os.listdir(os.path.join(self._kubelet_root_dir, "pods"))
            return {uid for uid in uids if os.path.isdir(self._pod_mount_path(uid, name))}
        return set()

    def expansion_target(self, pod: v1.Pod, volume: meta.Object) -> expansion.Target:
        """Describes the mounted volume for the expander."""
        name = meta.name_of(volume)
        path = self._pod_mount_path(meta.uid_of(pod), name)
        return expansion.Target(
            name, path, self._volume_lock(name), lambda _: self._expand_filesystem(volume)
        )

    async def _expand_filesystem(self, volume: meta.Object) -> bool:
        spec, name = volume["spec"], meta.name_of(volume)
        if spec.get("volumeMode") != "Block" and is_block_device(spec["local"]["path"]):
            try:
                await offloading.run_to_completion(
                    file_systems.expand_filesystem(
                        spec["local"]["path"], self._staging_path(name), self._run_command
                    )
                )
            except subprocesses.CommandError as error:
                raise VolumeError(str(error)) from error
        return True

    async def unmount_pod(self, uid: str) -> None:
        """Unmounts a pod's local volumes.

        Raises: OSError if one stays mounted.
        """
        try:
            names = os.listdir(self._pod_mount_path(uid))
        except FileNotFoundError:
            return
        for name in names:
            target = self._pod_mount_path(uid, name)
            async with self._volume_lock(name):
                self._mounted_targets.discard(target)
                for mount_point in mounts.mount_points_below(target):
                    mounts.unmount(mount_point, lazy=True)
                if not self._pods_using_volume(name) - {uid}:
                    # The last unmount of a filesystem waits until its data is on the disk.
                    await offloading.run_to_completion(asyncio.to_thread(self._unstage_volume, name))
                os.rmdir(target)

    def _unstage_volume(self, name: str) -> None:
        staged_path = self._staging_path(name)
        for mount_point in mounts.mount_points_below(staged_path):
            mounts.unmount(mount_point)
        with contextlib.suppress(FileNotFoundError):
            os.rmdir(staged_path)


def is_block_device(path: str) -> bool:
    """Whether a local volume's path is a block device.

    Raises: VolumeError if it is neither a block device nor a directory.
    """
    if host_path.has_backsteps(path):
        raise VolumeError(f"invalid path: {path} must not contain '..'")
    try:
        mode = os.stat(path).st_mode
    except FileNotFoundError as error:
        raise VolumeError(f'path "{path}" does not exist') from error
    if not stat.S_ISBLK(mode) and not stat.S_ISDIR(mode):
        raise VolumeError("only directory and block device are supported")
    return stat.S_ISBLK(mode)


def volume_usage(path: str) -> Sequence[VolumeUsage]:
    """How full the file system of a mounted volume is. Raises VolumeError."""
    try:
        return usage_from_statvfs(os.statvfs(path))
    except OSError as error:
        raise VolumeError(str(error)) from error


def usage_from_statvfs(facts: os.statvfs_result) -> Sequence[VolumeUsage]:
    size, free_bytes, available_bytes = (
        block_count * facts.f_frsize for block_count in (facts.f_blocks, facts.f_bfree, facts.f_bavail)
    )
    inodes = VolumeUsage(
        unit=VolumeUsage.INODES,
        total=facts.f_files,
        used=facts.f_files - facts.f_ffree,
        available=facts.f_ffree,
    )
    return VolumeUsage(
        unit=VolumeUsage.BYTES, total=size, used=size - free_bytes, available=available_bytes
    ), inodes
