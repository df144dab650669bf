"""The volume manager's interface to NFS and iSCSI volumes."""

import asyncio
import logging
import os
import weakref
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from control_plane.api import meta, v1, volume_names
from control_plane.component_base import subprocesses
from control_plane.node.kubelet import offloading, pod_util
from control_plane.node.kubelet.volumes import file_systems
from control_plane.node.kubelet.volumes.csi import volumes as csi_volumes
from control_plane.node.kubelet.volumes.payload import VolumeError
from control_plane.node.kubelet.volumes.remote import host, initiator, iscsi, nfs

log = logging.getLogger(__name__)

KINDS: Final = ("nfs", "iscsi")
PLUGINS: Final = tuple(f"kubernetes.io/{kind}" for kind in KINDS)

type Secrets = Callable[[str, str], Awaitable[Mapping[str, str]]]
"""The data of a Secret, by namespace and name. Raises VolumeError."""


async def reject_secret_lookup(namespace: str, name: str) -> Mapping[str, str]:
    """Rejects Secret lookups in standalone mode.

    Raises: VolumeError.
    """
    raise VolumeError(f"no API server is configured to read the Secret {namespace}/{name} from")


class Attachments(Protocol):
    """The Node's status, through which the attach/detach controller gives a disk to one node at a time."""

    def report_volumes_in_use(self) -> None:
        """Has the Node's volumesInUse updated soon."""

    async def wait_for_attach(self, unique_name: str) -> None:
        """Waits until the Node lists the volume in volumesAttached and in volumesInUse."""


def is_read_only(spec: Mapping[str, Any]) -> bool:
    """Whether the NFS or iSCSI source of a pod volume or PV ``spec`` is read-only for every pod."""
    return any((spec.get(kind) or {}).get("readOnly") for kind in KINDS)


class RemoteVolumes:
    """Dispatches mounts and unmounts to NFS or iSCSI. ``attachments`` is None in standalone mode."""

    def __init__(
        self,
        root: str,
        secret: Secrets,
        run: file_systems.Run = subprocesses.run,
        attachments: Attachments | None = None,
    ) -> None:
        self._attachments = attachments
        self._wanted_disks_by_pod: dict[str, set[str]] = {}
        self._kubelet_root_dir = root
        self._get_secret_data = secret
        self._run_command = run
        self._nfs_locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()
        self._iscsi_volumes = iscsi.IscsiVolumes(root, run, initiator.Initiator(run))
        try:
            self._iscsi_volumes.adopt_upstream_mounts()
        except OSError as error:
            log.warning("cannot record the iSCSI disks that another kubelet has mounted: %s", error)

    async def mount(
        self,
        pod: v1.Pod,
        name: str,
        spec: Mapping[str, Any],
        *,
        read_only: bool = False,
        device: bool = False,
        labels: Sequence[str] | None = None,
    ) -> str:
        """Mounts a pod volume or PV ``spec``. ``labels`` are the containers' SELinux labels, if enabled.

        Raises: VolumeError, OSError.
        """
        options = spec.get("mountOptions") or ()
        read_only = read_only or is_read_only(spec)
        if volume_source := spec.get("nfs"):
            if device:
                raise VolumeError("an NFS volume cannot be a block device")
            target = os.path.join(
                self._kubelet_root_dir, "pods", meta.uid_of(pod), "volumes", nfs.ESCAPED_PLUGIN_NAME, name
            )
            # A pod can name one PVC in several volumes.
            async with self._nfs_locks.setdefault(target, asyncio.Lock()):
                await offloading.run_to_completion(
                    nfs.mount(volume_source, target, options, self._run_command, read_only=read_only)
                )
            return target
        volume_source = spec["iscsi"]
        context = pod_util.spec_of(pod).get("securityContext") or {}
        settings = iscsi.MountSettings(
            kind=volume_source.get("fsType") or "ext4",
            options=options,
            read_only=read_only or file_systems.has_read_only_option(options),
            device=device,
            group=context.get("fsGroup"),
            group_on_root_mismatch=context.get("fsGroupChangePolicy") == "OnRootMismatch",
            labels=labels,
            modes=spec.get("accessModes") or (),
            unique_name=volume_names.unique_iscsi_name(volume_source),
        )
        disk = parse_iscsi_disk(volume_source)
        await self._wait_for_attach(meta.uid_of(pod), name, disk, settings)
        return await self._iscsi_volumes.mount(
            meta.uid_of(pod),
            name,
            disk,
            lambda: self._read_chap_settings(volume_source, meta.namespace_of(pod)),
            settings,
        )

    def volumes_in_use(self) -> set[str]:
        """Returns the unique names of the iSCSI disks that are mounted or awaited."""
        return self._iscsi_volumes.unique_names().union(*self._wanted_disks_by_pod.values())

    async def _wait_for_attach(
        self, uid: str, name: str, disk: initiator.Disk, settings: iscsi.MountSettings
    ) -> None:
        """Reports a disk as in use, and waits for it unless the pod has it already. Raises VolumeError."""
        if self._attachments is None:
            return
        wanted_disks = self._wanted_disks_by_pod.setdefault(uid, set())
        if settings.unique_name not in wanted_disks:
            wanted_disks.add(settings.unique_name)
            self._attachments.report_volumes_in_use()
        if await self._iscsi_volumes.is_in_use(uid, name, disk, device=settings.device):
            return
        try:
            async with asyncio.timeout(csi_volumes.ATTACH_SECONDS):
                await self._attachments.wait_for_attach(settings.unique_name)
        except TimeoutError as error:
            raise csi_volumes.AttachTimeout("timed out waiting for the condition") from error

    async def _read_chap_settings(
        self, volume_source: Mapping[str, Any], namespace: str
    ) -> initiator.ChapSettings:
        """Reads a volume's CHAP settings and Secret.

        Raises: VolumeError.
        """
        discovery, session = (
            bool(volume_source.get(f"chapAuth{phase}")) for phase in ("Discovery", "Session")
        )
        if not discovery and not session:
            return initiator.ChapSettings()
        reference = volume_source.get("secretRef") or {}
        if not reference.get("name"):
            raise VolumeError("iscsi: CHAP is enabled, but secretRef names no Secret")
        secret = await self._get_secret_data(
            str(reference.get("namespace") or namespace), str(reference["name"])
        )
        return initiator.ChapSettings(discovery=discovery, session=session, secret=secret)

    async def unmount_pod(self, uid: str) -> None:
        """Unmounts a pod's NFS and iSCSI volumes.

        Raises: VolumeError or OSError if one stays mounted.
        """
        directory = os.path.join(self._kubelet_root_dir, "pods", uid, "volumes", nfs.ESCAPED_PLUGIN_NAME)
        names = os.listdir(directory) if os.path.isdir(directory) else ()
        await offloading.gather_then_raise(
            [
                *(host.unmount(os.path.join(directory, name), self._run_command) for name in names),
                self._unmount_disks(uid),
            ]
        )

    async def _unmount_disks(self, uid: str) -> None:
        disks_before = self.volumes_in_use()
        await self._iscsi_volumes.unmount_pod(uid)
        self._wanted_disks_by_pod.pop(uid, None)
        if self._attachments is not None and self.volumes_in_use() != disks_before:
            self._attachments.report_volumes_in_use()

    async def filesystem_stats(self, path: str) -> os.statvfs_result:
        """Returns a volume's filesystem statistics.

        Raises: VolumeError, also if the server does not respond.
        """
        return await host.BLOCKING_CALLS.run_with_timeout(path, lambda: os.statvfs(path))


def parse_iscsi_disk(volume_source: Mapping[str, Any]) -> initiator.Disk:
    """Parses an iscsi volume source, removing duplicate portals."""
    portals: Sequence[str] = [volume_source["targetPortal"], *(volume_source.get("portals") or ())]
    return initiator.Disk(
        portals=tuple(dict.fromkeys(initiator.normalize_portal(str(portal)) for portal in portals)),
        iqn=str(volume_source["iqn"]),
        lun=int(volume_source.get("lun") or 0),
        face=volume_source.get("iscsiInterface") or "default",
        initiator=volume_source.get("initiatorName") or "",
    )
