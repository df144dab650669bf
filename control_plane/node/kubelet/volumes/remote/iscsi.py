"""iSCSI volumes. A disk is attached for its first pod on the node and detached after its last.

    plugins/kubernetes.io/iscsi/<hash>/disk.json     the disk and the sessions created for it
    plugins/kubernetes.io/iscsi/<hash>/mount         its filesystem
    plugins/kubernetes.io/iscsi/<hash>/pods/<uid>~<volume>
    pods/<uid>/volumes/kubernetes.io~iscsi/<volume>  the pod's bind mount

State is written before each action and removed after it is undone, so cleanup works after a restart. Sessions
that already existed are never closed.

Source: kubernetes pkg/volume/iscsi.
"""

import asyncio
import contextlib
import fnmatch
import glob
import hashlib
import logging
import os
import pathlib
import re
import weakref
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from control_plane.api import volume_names
from control_plane.component_base import subprocesses
from control_plane.lib.files import atomic_write, safe_remove
from control_plane.node.kubelet import offloading
from control_plane.node.kubelet.volumes import file_systems, fs_group, mounts
from control_plane.node.kubelet.volumes.payload import VolumeError
from control_plane.node.kubelet.volumes.remote import host, initiator
lazy from control_plane.node.kubelet.volumes import selinux

log = logging.getLogger(__name__)

type ChapLoader = Callable[[], Awaitable[initiator.ChapSettings]]
"""Fetches the CHAP credentials on demand.

Raises: VolumeError.
"""
ESCAPED_PLUGIN_NAME: Final = "kubernetes.io~iscsi"
_PLUGIN: Final = "kubernetes.io/iscsi"
_DASH_BEFORE_TARGET_NAME: Final = re.compile(r"-(?=(?:iqn|eui|naa)\.)")


class DiskState(msgspec.Struct, frozen=True, kw_only=True):
    """A disk's state file. ``ours`` maps the portals that the kubelet logged in to onto their ifaces, and
    ``label`` is the SELinux label. ``names`` are its unique volume names, which older releases did not store.
    """

    disk: initiator.Disk
    ours: dict[str, str] = {}
    label: str = ""
    names: tuple[str, ...] = ()

    @property
    def unique_names(self) -> tuple[str, ...]:
        """The names for volumesInUse. If unknown, the portal may have been written without its port."""
        portal = self.disk.portals[0]
        return self.names or tuple(
            volume_names.unique_iscsi_name({"targetPortal": text, "iqn": self.disk.iqn, "lun": self.disk.lun})
            for text in dict.fromkeys((portal, portal.removesuffix(":3260")))
        )


class MountSettings(msgspec.Struct, frozen=True, kw_only=True):
    """A pod's mount settings for a disk.

    ``group`` is the fsGroup, ``device`` selects raw block mode, ``labels`` are the containers' SELinux
    labels, and ``modes`` are the access modes. ``unique_name`` is the disk's name in the Node's status.
    """

    kind: str = "ext4"
    options: Sequence[str] = ()
    read_only: bool = False
    device: bool = False
    group: int | None = None
    group_on_root_mismatch: bool = False
    labels: Sequence[str] | None = None
    modes: Sequence[str] = ()
    unique_name: str = ""


class IscsiVolumes:
    """Mounts iSCSI disks and tracks which pods use them."""

    def __init__(self, root: str, run: file_systems.Run, disks: initiator.Initiator) -> None:
        self._kubelet_root_dir = root
        self._run_command = run
        self._iscsi_initiator = disks
        self._plugin_dir = os.path.join(root, "plugins", _PLUGIN)
        self._path_by_mounted_target: dict[str, str] = {}
        self._locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()

    def _target_lock(self, iqn: str) -> asyncio.Lock:
        """Returns the target's lock, which keeps a logout from racing with a login."""
        return self._locks.setdefault(iqn, asyncio.Lock())

    def _pod_mount_path(self, uid: str, name: str) -> str:
        return os.path.join(self._kubelet_root_dir, "pods", uid, "volumes", ESCAPED_PLUGIN_NAME, name)

    def adopt_upstream_mounts(self) -> None:
        """Records the disks that upstream's kubelet has mounted for pods, which may never be synced again.

        Raises: OSError.
        """
        for path in mounts.mount_points_below(self._plugin_dir):
            disk = _disk_of_upstream_mount(path)
            if disk is None:
                continue
            directory = self._disk_directory(disk)
            # An iface with a colon was cloned for an initiator name. The pod's next sync adopts that disk.
            if ":" in disk.face or os.path.exists(os.path.join(directory, "disk.json")):
                continue
            for reference in mounts.other_mounts_of(path):
                match reference.split("/")[-5:]:
                    case ["pods", uid, "volumes", plugin, name] if plugin == ESCAPED_PLUGIN_NAME:
                        os.makedirs(os.path.join(directory, "pods"), mode=0o700, exist_ok=True)
                        _write_disk_state(directory, DiskState(disk=disk), f"{uid}~{name}")

    def unique_names(self) -> set[str]:
        """Returns the unique volume names of the disks that are, or may be, attached."""
        return {name for _, state in self._readable_disk_states() for name in state.unique_names}

    async def is_in_use(self, uid: str, name: str, disk: initiator.Disk, *, device: bool) -> bool:
        """Whether a pod has the disk already. That survives a kubelet restart, but not a reboot."""
        target = self._pod_mount_path(uid, name)
        if target in self._path_by_mounted_target:
            return True
        if not device:
            return target in mounts.mount_points_below(target)
        if not os.path.exists(os.path.join(self._disk_directory(disk), "pods", f"{uid}~{name}")):
            return False
        try:
            return not (await self._iscsi_initiator.portals_in_use(disk.iqn)).isdisjoint(disk.portals)
        except subprocesses.CommandError as error:
            raise VolumeError(str(error)) from error

    def _disk_directory(self, disk: initiator.Disk) -> str:
        """Returns a disk's directory. Separate servers may use the same IQN, so the portals count too."""
        states, key = self._readable_disk_states(), f"{disk.session_iface}/{disk.iqn}/{disk.lun}"
        for directory, state in states:
            other = state.disk
            if f"{other.session_iface}/{other.iqn}/{other.lun}" == key and {*other.portals} & {*disk.portals}:
                return directory
        usual, separate = (
            os.path.join(self._plugin_dir, hashlib.sha256(text.encode()).hexdigest()[:32])
            for text in (key, f"{key}/{disk.portals[0]}")
        )
        return separate if usual in dict(states) else usual

    async def mount(
        self, uid: str, name: str, disk: initiator.Disk, get_chap: ChapLoader, settings: MountSettings
    ) -> str:
        """Sets up a disk for a pod, and returns its directory or device path.

        Raises: VolumeError, OSError.
        """
        target = self._pod_mount_path(uid, name)
        async with self._target_lock(disk.iqn):
            if target not in self._path_by_mounted_target:
                host.need("iscsiadm")
                try:
                    self._path_by_mounted_target[target] = await offloading.run_to_completion(
                        self._attach_and_mount_disk(uid, name, disk, get_chap, settings)
                    )
                except subprocesses.CommandError as error:
                    raise VolumeError(str(error)) from error
        return self._path_by_mounted_target[target]

    async def _attach_and_mount_disk(
        self, uid: str, name: str, disk: initiator.Disk, get_chap: ChapLoader, settings: MountSettings
    ) -> str:
        directory, names = self._disk_directory(disk), {settings.unique_name} - {""}
        active_portals = await self._iscsi_initiator.portals_in_use(disk.iqn)
        new_sessions = {portal: disk.session_iface for portal in disk.portals if portal not in active_portals}
        for other_directory, state in self._readable_disk_states():
            if state.disk.iqn == disk.iqn:
                new_sessions = state.ours | new_sessions
            if other_directory == directory:
                names.update(state.names)
        selinux_label = self._resolve_selinux_label(directory, f"{uid}~{name}", name, settings)
        os.makedirs(os.path.join(directory, "pods"), mode=0o700, exist_ok=True)
        _write_disk_state(
            directory,
            DiskState(disk=disk, ours=new_sessions, label=selinux_label, names=tuple(sorted(names))),
            f"{uid}~{name}",
        )
        device = await self._iscsi_initiator.attach(disk, await get_chap(), active_portals)
        if settings.device:
            return os.path.realpath(device)
        staged_path, target = self._staging_path(directory, disk), self._pod_mount_path(uid, name)
        for path in (staged_path, target):
            os.makedirs(path, mode=0o750, exist_ok=True)
        if staged_path not in mounts.mount_points_below(staged_path):
            options = [*settings.options, *([f'context="{selinux_label}"'] if selinux_label else [])]
            await file_systems.mount_device(
                device, staged_path, settings.kind, options, self._run_command, read_only=settings.read_only
            )
        if target not in mounts.mount_points_below(target):
            if not settings.read_only:
                await file_systems.allow_writes(staged_path, settings.options, self._run_command)
            # The bind mount comes last, so that the files are not walked again after a kubelet restart.
            if settings.group is not None and not settings.read_only and not self._has_pod_mounts(directory):
                on_root_mismatch = settings.group_on_root_mismatch
                await asyncio.to_thread(
                    fs_group.apply_fs_group, staged_path, settings.group, on_root_mismatch=on_root_mismatch
                )
            await file_systems.bind_mount(
                staged_path, target, (), self._run_command, read_only=settings.read_only
            )
        return target

    def _has_pod_mounts(self, directory: str) -> bool:
        """Whether a pod has a disk's filesystem mounted, so that its files must be left alone."""
        users = (entry.partition("~") for entry in os.listdir(os.path.join(directory, "pods")))
        targets = (self._pod_mount_path(uid, name) for uid, _, name in users)
        return any(target in mounts.mount_points_below(target) for target in targets)

    def _staging_path(self, directory: str, disk: initiator.Disk) -> str:
        """Returns where the disk's filesystem is mounted. One that upstream's kubelet mounted stays there."""
        name = glob.escape(f"{disk.portals[0]}-{disk.iqn}-lun-{disk.lun}")
        upstream = f"{glob.escape(self._plugin_dir)}/iface-*/{name}"
        mounted_paths = fnmatch.filter(mounts.mount_points_below(self._plugin_dir), upstream)
        return mounted_paths[0] if mounted_paths else os.path.join(directory, "mount")

    def _resolve_selinux_label(self, directory: str, user: str, name: str, settings: MountSettings) -> str:
        """Returns the SELinux label for the disk's shared mount.

        Raises: VolumeError.
        """
        existing_state = (
            dict(self._readable_disk_states()).get(directory) if settings.labels is not None else None
        )
        if not settings.labels and not (existing_state and existing_state.label):
            return ""
        is_shared = existing_state is not None and bool(
            {*os.listdir(os.path.join(directory, "pods"))} - {user}
        )
        current_label = existing_state.label if existing_state is not None and is_shared else None
        return selinux.mount_label(
            settings.labels or (), current_label, volume=name, plugin=_PLUGIN, modes=settings.modes
        )

    async def unmount_pod(self, uid: str) -> None:
        """Unmounts a pod's iSCSI volumes.

        Raises: VolumeError or OSError if one stays mounted.
        """
        for directory, disk_state in self._read_disk_states().items():
            if disk_state is None:
                _release_damaged_disk(directory, uid)
        for directory, state in self._readable_disk_states():
            pods = os.path.join(directory, "pods")
            for user in [entry for entry in os.listdir(pods) if entry.startswith(f"{uid}~")]:
                target = self._pod_mount_path(uid, user.partition("~")[2])
                async with self._target_lock(state.disk.iqn):
                    self._path_by_mounted_target.pop(target, None)
                    await host.unmount(target, self._run_command)
                    with contextlib.suppress(FileNotFoundError):
                        os.rmdir(target)
                    if os.listdir(pods) == [user]:
                        await self._detach_unused_disk(directory)
                    os.unlink(os.path.join(pods, user))
                    if not os.listdir(pods):
                        _remove_disk_directory(directory)

    async def _detach_unused_disk(self, directory: str) -> None:
        """Unmounts and detaches an unused disk.

        Raises: VolumeError.
        """
        staged_path = os.path.join(directory, "mount")
        file_systems.check_unreferenced(staged_path)
        await host.unmount(staged_path, self._run_command)
        states = self._read_disk_states()
        state = states.pop(directory)
        if state is None:
            raise VolumeError(f"{directory}/disk.json is damaged")
        if (inherited_path := self._staging_path(directory, state.disk)) != staged_path:
            file_systems.check_unreferenced(inherited_path)
            await host.unmount(inherited_path, self._run_command)
            pathlib.Path(inherited_path, "iscsi.json").unlink(missing_ok=True)
            os.rmdir(inherited_path)
        # A damaged file may be about the same target.
        is_shared = any(
            other_state is None or other_state.disk.iqn == state.disk.iqn for other_state in states.values()
        )
        try:
            await self._iscsi_initiator.detach(state.disk, {} if is_shared else state.ours)
        except subprocesses.CommandError as error:
            raise VolumeError(str(error)) from error

    def _readable_disk_states(self) -> list[tuple[str, DiskState]]:
        """The disks on this node whose state file is readable, with their directories."""
        return [
            (directory, state) for directory, state in self._read_disk_states().items() if state is not None
        ]

    def _read_disk_states(self) -> dict[str, DiskState | None]:
        """All disks by directory; None for a damaged state file, which the next mount rewrites."""
        states: dict[str, DiskState | None] = {}
        for path in glob.glob(os.path.join(glob.escape(self._plugin_dir), "*/disk.json")):
            try:
                with open(path, "rb") as stream:
                    states[os.path.dirname(path)] = msgspec.json.decode(stream.read(), type=DiskState)
            except msgspec.DecodeError as error:
                log.error("state file %s is damaged: %s", path, error)
                states[os.path.dirname(path)] = None
        return states


def _disk_of_upstream_mount(path: str) -> initiator.Disk | None:
    """Parses ``iface-<iface>/<portal>-<target>-lun-<LUN>`` at the end of a path."""
    iface, name = path.split("/")[-2:]
    portal_and_target, _, lun = name.rpartition("-lun-")
    parts = _DASH_BEFORE_TARGET_NAME.split(portal_and_target, maxsplit=1)
    if not iface.startswith("iface-") or len(parts) != 2 or not lun.isdecimal():
        return None
    return initiator.Disk(portals=(parts[0],), iqn=parts[1], lun=int(lun), face=iface.removeprefix("iface-"))


def _write_disk_state(directory: str, state: DiskState, user: str) -> None:
    atomic_write.write(os.path.join(directory, "disk.json"), msgspec.json.encode(state))
    pathlib.Path(directory, "pods", user).touch()
    atomic_write.sync(os.path.join(directory, "pods"))


def _release_damaged_disk(directory: str, uid: str) -> None:
    """Drops a pod's use of a disk whose target is unknown. Raises VolumeError while the disk is mounted."""
    pods, staged_path = os.path.join(directory, "pods"), os.path.join(directory, "mount")
    users = os.listdir(pods)
    pod_entries = [user for user in users if user.startswith(f"{uid}~")]
    if pod_entries and pod_entries == users:
        if mounts.mount_points_below(staged_path):
            raise VolumeError(
                f"{directory}/disk.json is damaged: unmount {staged_path} and log out of its target"
            )
        _remove_disk_directory(directory)
        return
    for user in pod_entries:
        os.unlink(os.path.join(pods, user))


def _remove_disk_directory(directory: str) -> None:
    # Not recursively: whatever is in there belongs to the volume.
    with contextlib.suppress(FileNotFoundError):
        os.rmdir(os.path.join(directory, "mount"))
    os.unlink(os.path.join(directory, "disk.json"))
    safe_remove.remove_tree(directory)
