"""Sets up and tears down the volumes of pods on disk, below ``<root>/pods/<uid>/volumes``.

``mount`` is level-triggered: called at every sync of a pod it creates what is missing and brings ConfigMaps,
Secrets and tokens up to date. A volume stays mounted if its source is deleted.

Source: kubernetes pkg/kubelet/volumemanager, pkg/volume/emptydir.
"""

import asyncio
import functools
import os
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

import msgspec

from control_plane.api import meta, v1
from control_plane.lib.files import safe_remove
from control_plane.node.kubelet import downward_api, metrics, offloading, pod_util
from control_plane.node.kubelet.volumes import (
    atomic_writer,
    block_devices,
    file_volumes,
    host_path,
    local_pv,
    mounts,
    payload,
    pv_checks,
)
from control_plane.node.kubelet.volumes.csi import expansion
from control_plane.node.kubelet.volumes.csi import plugin as csi_plugin
from control_plane.node.kubelet.volumes.csi.proto.csi_pb2 import VolumeUsage
from control_plane.node.kubelet.volumes.csi.volumes import AttachTimeout
from control_plane.node.kubelet.volumes.csi.volumes import Mount as CsiMount
from control_plane.node.kubelet.volumes.failures import MountFailed as MountFailed
from control_plane.node.kubelet.volumes.failures import UnusableClaim
from control_plane.node.kubelet.volumes.operations import Attempts, VolumeOperations
from control_plane.node.kubelet.volumes.remote import volumes as remote
lazy from control_plane.node.kubelet.volumes import selinux

#: Plugin directories of the volume types that the kubelet fills itself.
_PLUGINS: Final = {
    "emptyDir": "empty-dir",
    "configMap": "configmap",
    "secret": "secret",
    "downwardAPI": "downward-api",
    "projected": "projected",
}
#: Metric labels of the other volume types.
_OTHER_PLUGINS: Final = {"hostPath": "host-path", "persistentVolumeClaim": "csi", "ephemeral": "csi"}


class MountedVolume(msgspec.Struct, frozen=True, kw_only=True):
    """A mounted volume. ``path`` is a host directory, file or, with ``device``, a block device.

    An ``image`` volume has no path, because the runtime mounts it. ``relabel`` makes the runtime apply
    SELinux labels to all files. ``group`` is a supplemental group for the pod.
    """

    path: str
    read_only: bool = False
    device: bool = False
    plugin: str = ""
    claim: str = ""
    csi: CsiMount | None = None
    image: v1.ImageVolumeSource | None = None
    relabel: bool = False
    group: int | None = None
    pv_uid: str = ""


class Sources(file_volumes.ContentSources, Protocol):
    """Where volume contents come from: ``pods.references``."""

    async def claim(self, pod: v1.Pod, name: str) -> tuple[meta.Object, meta.Object]: ...


class VolumeManager:
    """Mounts, refreshes and unmounts pod volumes of every type.

    ``csi`` and ``expander`` are None in standalone mode. ``files_context`` is None without SELinux (see
    ``selinux``).
    """

    def __init__(
        self,
        root: str,
        sources: Sources,
        capacity_memory: int,
        record: local_pv.Record,
        csi: csi_plugin.CsiPlugin | None = None,
        expander: expansion.Expander | None = None,
        files_context: str | None = None,
        own_node: Callable[[], v1.Node | None] = lambda: None,
    ) -> None:
        self._cached_node = own_node
        self._read_write_once_pod_guard = pv_checks.ExclusiveVolumes(root)
        self._selinux_file_context = files_context
        self._kubelet_root_dir = root
        self._local_volumes = local_pv.LocalVolumes(root, record)
        self._block_devices = block_devices.BlockDevices(root)
        self._record_event = record
        self._expander = expander
        self._remote_volumes = remote.RemoteVolumes(
            root, csi.secret_data if csi else remote.reject_secret_lookup, attachments=csi
        )
        self._volume_sources = sources
        self._memory_capacity_bytes = capacity_memory
        self._csi_plugin = csi
        self._operations_by_pod: dict[str, VolumeOperations[MountedVolume]] = {}
        if csi is not None:
            csi.csi_volumes.reconstruct_volumes(self.pods_on_disk(), with_selinux=files_context is not None)

    def pod_dir(self, uid: str) -> str:
        return os.path.join(self._kubelet_root_dir, "pods", uid)

    def create_pod_directories(self, uid: str) -> None:
        for subdirectory in ("", "volumes", "plugins", "containers"):
            os.makedirs(os.path.join(self.pod_dir(uid), subdirectory), mode=0o750, exist_ok=True)

    def mounted(self, uid: str) -> Mapping[str, MountedVolume]:
        """The volumes of a pod by name, as last mounted."""
        return dict(self._operations_by_pod[uid].results) if uid in self._operations_by_pod else {}

    def _is_mounted(self, uid: str, name: str) -> bool:
        return uid in self._operations_by_pod and name in self._operations_by_pod[uid].results

    async def usage(self, mounted: MountedVolume) -> Sequence[VolumeUsage]:
        """How full a volume is, where that is known. Raises VolumeError."""
        if mounted.plugin == local_pv.PLUGIN and not mounted.device:
            return local_pv.volume_usage(mounted.path)
        if mounted.plugin.removeprefix("kubernetes.io/") in _PLUGINS.values():
            # ``local_storage`` measures those that are not on a tmpfs.
            return local_pv.volume_usage(mounted.path) if mounts.is_mount_point(mounted.path) else ()
        if mounted.plugin in remote.PLUGINS and not mounted.device:
            return local_pv.usage_from_statvfs(await self._remote_volumes.filesystem_stats(mounted.path))
        return (
            await self._csi_plugin.usage(mounted.csi)
            if self._csi_plugin is not None and mounted.csi is not None
            else ()
        )

    def volumes_in_use(self) -> list[str]:
        """Returns the node's volumesInUse: the attachable volumes that are mounted or awaited."""
        csi_names = self._csi_plugin.csi_volumes.volumes_in_use() if self._csi_plugin is not None else []
        return sorted(self._remote_volumes.volumes_in_use().union(csi_names))

    async def mount(self, pod: v1.Pod, facts: downward_api.DownwardApiValues) -> Mapping[str, MountedVolume]:
        """Mounts a pod's volumes concurrently and returns them by name.

        Raises: MountFailed for the first failed volume that was not set up before. See ``refresh_failures``.
        """
        containers = list(pod_util.all_containers(pod))
        directories = {
            mount["name"] for container in containers for mount in container.get("volumeMounts") or ()
        }
        devices = {
            device["name"] for container in containers for device in container.get("volumeDevices") or ()
        }
        volumes = pod_util.spec_of(pod).get("volumes") or []
        used_volumes = [
            volume for volume in volumes if volume["name"] in directories or volume["name"] in devices
        ]
        uid = meta.uid_of(pod)

        def new_attempts(selected_volumes: Iterable[v1.Volume]) -> Attempts[MountedVolume]:
            files = file_volumes.FileVolumes(pod, facts, self._volume_sources, self._memory_capacity_bytes)
            return {
                volume["name"]: functools.partial(
                    self._mount_volume,
                    pod,
                    volume,
                    files,
                    directory=volume["name"] in directories,
                    device=volume["name"] in devices,
                )
                for volume in selected_volumes
            }

        operations = self._operations_by_pod.setdefault(uid, VolumeOperations())
        await operations.run(
            new_attempts(used_volumes),
            lambda: new_attempts(volume for volume in used_volumes if volume.keys() & _PLUGINS.keys()),
        )
        for volume in used_volumes:
            error = operations.errors.get(volume["name"])
            if error is not None and not isinstance(error, MountFailed):
                raise error
            if error is not None and volume["name"] not in operations.results:
                previous_mount = self._recover_from_disk(uid, volume)
                if previous_mount is None:
                    raise error
                operations.results[volume["name"]] = previous_mount
        return {volume["name"]: operations.results[volume["name"]] for volume in used_volumes}

    def refresh_failures(self, uid: str) -> Sequence[MountFailed]:
        """Returns why the last refresh of mounted volumes failed. They keep their previous contents."""
        errors = self._operations_by_pod[uid].errors if uid in self._operations_by_pod else {}
        return tuple(
            error
            for name, error in errors.items()
            if self._is_mounted(uid, name) and isinstance(error, MountFailed)
        )

    def _recover_from_disk(self, uid: str, volume: v1.Volume) -> MountedVolume | None:
        """Returns a file-based volume that was populated before the kubelet restarted, or None."""
        volume_type = next((key for key in volume if key != "name"), "emptyDir")
        directory = os.path.join(
            self.pod_dir(uid), "volumes", f"kubernetes.io~{_PLUGINS.get(volume_type, '')}", volume["name"]
        )
        if not atomic_writer.is_populated(directory):
            return None
        return MountedVolume(path=directory, read_only=True, relabel=self._selinux_file_context is not None)

    def volume_counts_by_plugin(self) -> Mapping[str, int]:
        """Counts the mounted volumes by plugin."""
        return Counter(
            volume.plugin for pod in self._operations_by_pod.values() for volume in pod.results.values()
        )

    async def _mount_volume(
        self,
        pod: v1.Pod,
        volume: v1.Volume,
        files: file_volumes.FileVolumes,
        *,
        directory: bool = False,
        device: bool,
    ) -> MountedVolume:
        volume_type = next((key for key in volume if key != "name"), "emptyDir")
        plugin = f"kubernetes.io/{_PLUGINS.get(volume_type) or _OTHER_PLUGINS.get(volume_type, volume_type)}"
        with metrics.measure_storage_operation("volume_mount", plugin):
            try:
                if volume_type in ("persistentVolumeClaim", "ephemeral"):
                    mounted_volume = await self._mount_pvc(pod, volume, directory=directory, device=device)
                else:
                    mounted_volume = await self._mount_inline(pod, volume, volume_type, files, device=device)
            except (payload.VolumeError, atomic_writer.PathError, OSError) as error:
                raise MountFailed(volume["name"], error) from error
        if self._selinux_file_context is not None:
            needs_relabel = selinux.is_labelled_by_runtime(volume_type, mounted_volume)
            mounted_volume = msgspec.structs.replace(mounted_volume, relabel=needs_relabel)
        return (
            mounted_volume
            if mounted_volume.plugin
            else msgspec.structs.replace(mounted_volume, plugin=plugin)
        )

    def _selinux_labels(self, pod: v1.Pod, volume: str) -> tuple[str, ...] | None:
        """Returns the containers' SELinux labels for a volume, or None without SELinux."""
        if self._selinux_file_context is None:
            return None
        return selinux.container_labels(self._selinux_file_context, pod, volume)

    async def _mount_inline(
        self,
        pod: v1.Pod,
        volume: v1.Volume,
        volume_type: str,
        files: file_volumes.FileVolumes,
        *,
        device: bool,
    ) -> MountedVolume:
        name = volume["name"]
        by_kind: Mapping[str, Any] = volume
        if volume_type in remote.KINDS:
            path = await self._remote_volumes.mount(pod, name, volume, device=device)
            return MountedVolume(
                path=path,
                plugin=f"kubernetes.io/{volume_type}",
                read_only=bool(by_kind[volume_type].get("readOnly")),
            )
        if device:
            raise payload.VolumeError(
                f"volume {name} has volumeMode Filesystem, but is specified in volumeDevices"
            )
        if volume_type == "csi":
            return await self._mount_inline_csi(pod, name, volume["csi"])
        if volume_type == "hostPath":
            source = volume["hostPath"]
            if not self._is_mounted(meta.uid_of(pod), name):
                host_path.ensure_path_type(source["path"], source.get("type") or "")
            return MountedVolume(path=str(source["path"]))
        if volume_type == "image":
            return MountedVolume(path="", read_only=True, image=volume["image"])
        if volume_type not in _PLUGINS:
            raise MountFailed(name, f"volume plugin {volume_type!r} is not supported by this kubelet")
        directory = os.path.join(
            self.pod_dir(meta.uid_of(pod)), "volumes", f"kubernetes.io~{_PLUGINS[volume_type]}", name
        )
        if volume_type == "emptyDir":
            await files.set_up_empty_dir(directory, volume.get("emptyDir") or {})
            return MountedVolume(path=directory)
        await files.write(directory, name, volume_type, by_kind[volume_type])
        return MountedVolume(path=directory, read_only=True)

    async def _mount_inline_csi(self, pod: v1.Pod, name: str, source: v1.CSIVolumeSource) -> MountedVolume:
        if self._csi_plugin is None:
            raise payload.VolumeError("no API server is configured")
        mount = await self._csi_plugin.mount_inline(pod, name, source)
        return MountedVolume(path=mount.path, read_only=bool(source.get("readOnly")), csi=mount)

    async def _find_pv(
        self, pod: v1.Pod, volume: v1.Volume, *, directory: bool, device: bool
    ) -> tuple[meta.Object, meta.Object]:
        """Returns a volume's PVC and PV, if containers can use it as they ask. Raises UnusableClaim."""
        pvc_source = volume.get("persistentVolumeClaim") or {}
        name = pvc_source.get("claimName") or f"{meta.name_of(pod)}-{volume['name']}"
        pvc_key = f"{meta.namespace_of(pod)}/{name}"
        try:
            claim, pv = await self._volume_sources.claim(pod, name)
        except payload.VolumeError as error:
            raise UnusableClaim(f"error processing PVC {pvc_key}: {error}") from error
        if not pvc_source and not meta.is_controlled_by(claim, pod):
            pod_key = f"{meta.namespace_of(pod)}/{meta.name_of(pod)}"
            raise UnusableClaim(f"PVC {pvc_key} was not created for pod {pod_key} (pod is not owner)")
        mode = pv["spec"].get("volumeMode") or "Filesystem"
        if directory if mode == "Block" else device:
            field = "volumeMounts" if mode == "Block" else "volumeDevices"
            raise UnusableClaim(f"volume {volume['name']} has volumeMode {mode}, but is specified in {field}")
        return claim, pv

    async def _mount_pvc(
        self, pod: v1.Pod, volume: v1.Volume, *, directory: bool, device: bool
    ) -> MountedVolume:
        uid = meta.uid_of(pod)
        current = self._operations_by_pod[uid].results.get(volume["name"])
        try:
            claim, pv = await self._find_pv(pod, volume, directory=directory, device=device)
        except UnusableClaim:
            if current is None:
                raise
            return current
        if current is not None and current.pv_uid != meta.uid_of(pv):
            return current  # The PV was replaced by force. The pod keeps the storage that it has.
        read_only = bool((volume.get("persistentVolumeClaim") or {}).get("readOnly"))
        try:
            if current is None:
                if node := self._cached_node():
                    pv_checks.check_node_affinity(pv, node)
                self._read_write_once_pod_guard.acquire(pv, uid)
            mounted_volume = await self._mount_pv(
                pod,
                volume,
                claim,
                pv_checks.with_annotated_mount_options(pv),
                device=device,
                # Volumes that name the same PVC share one mount on the node.
                read_only=read_only and not pv_checks.is_pvc_written_by(pod, meta.name_of(claim)),
            )
            if device and current is None:
                await self._hold_device(pod, meta.name_of(pv), mounted_volume)
        except (payload.VolumeError, OSError) as error:
            name = volume["name"] if isinstance(error, AttachTimeout) else meta.name_of(pv)
            is_map_failure = device and not isinstance(error, pv_checks.NodeAffinityMismatch)
            raise MountFailed(name, error, device=is_map_failure) from error
        return msgspec.structs.replace(
            mounted_volume,
            read_only=read_only or mounted_volume.read_only,
            claim=meta.name_of(claim),
            group=pv_checks.supplemental_group(pv),
            pv_uid=meta.uid_of(pv),
        )

    async def _hold_device(self, pod: v1.Pod, name: str, mounted: MountedVolume) -> None:
        plugin = mounted.plugin or ("kubernetes.io/csi" if mounted.csi else "kubernetes.io/host-path")
        directory = await self._block_devices.hold(meta.uid_of(pod), plugin, name, mounted.path)
        text = f'MapVolume.MapPodDevice succeeded for volume "{name}" volumeMapPath "{directory}"'
        self._record_event(pod, "Normal", "SuccessfulMountVolume", text, "")

    async def _mount_pv(
        self,
        pod: v1.Pod,
        volume: v1.Volume,
        claim: meta.Object,
        pv: meta.Object,
        *,
        device: bool,
        read_only: bool,
    ) -> MountedVolume:
        is_first_mount = not self._is_mounted(meta.uid_of(pod), volume["name"])
        if pv["spec"].get("csi"):
            if self._csi_plugin is None:
                raise payload.VolumeError("no API server is configured")
            mount = await self._csi_plugin.mount_pvc(
                pod,
                claim,
                pv,
                read_only=read_only,
                labels=self._selinux_labels(pod, volume["name"]) or (),
                is_first_mount=is_first_mount,
            )
            return MountedVolume(path=mount.path, read_only=read_only, device=device, csi=mount)
        if pv["spec"].get("local"):
            path = str(pv["spec"]["local"]["path"])
            if not device:
                path = await self._local_volumes.mount(pod, pv, read_only=read_only)
            elif not local_pv.is_block_device(path):
                raise payload.VolumeError(f"{path} is not a block device")
            if self._expander is not None and not read_only:
                target = self._local_volumes.expansion_target(pod, pv)
                await self._expander.expand(
                    pod, claim, pv, msgspec.structs.replace(target, is_first_mount=is_first_mount)
                )
            return MountedVolume(path=path, read_only=read_only, device=device, plugin=local_pv.PLUGIN)
        if plugin := next((f"kubernetes.io/{kind}" for kind in remote.KINDS if pv["spec"].get(kind)), ""):
            read_only = read_only or remote.is_read_only(pv["spec"])
            path = await self._remote_volumes.mount(
                pod,
                meta.name_of(pv),
                pv["spec"],
                read_only=read_only,
                device=device,
                labels=self._selinux_labels(pod, volume["name"]),
            )
            return MountedVolume(path=path, read_only=read_only, device=device, plugin=plugin)
        return MountedVolume(path=_prepare_host_path(pv["spec"]), read_only=read_only, device=device)

    async def stop_mounting(self, uid: str) -> None:
        """Ends a pod's mounts and refreshes. It waits for driver calls and commands that have begun."""
        if uid in self._operations_by_pod:
            await self._operations_by_pod[uid].stop()

    async def unmount_pod(self, uid: str, *, keep: str = "") -> None:
        """Unmounts a pod's volumes and removes its directory, or all of it but the entry named ``keep``.

        Raises: VolumeError or OSError if one stays mounted.
        """
        await self.stop_mounting(uid)
        directory = self.pod_dir(uid)
        # subPath mounts keep their volumes busy, so they are unmounted first.
        await _unmount_all_below(os.path.join(directory, "volume-subpaths"))
        if self._expander is not None:
            self._expander.forget(uid)
        await self._block_devices.release(uid)
        plugins = (self._csi_plugin, self._local_volumes, self._remote_volumes)
        await offloading.gather_then_raise(
            plugin.unmount_pod(uid) for plugin in plugins if plugin is not None
        )
        await _unmount_all_below(directory)
        remaining_mounts = mounts.mount_points_below(directory)
        if remaining_mounts:
            raise payload.VolumeError(f"{remaining_mounts[0]} is still mounted")
        if os.path.isdir(directory):
            # Millions of files take minutes, during which the other pods need the event loop.
            entries = [os.path.join(directory, name) for name in os.listdir(directory) if name != keep]
            for path in entries if keep else [directory]:
                await asyncio.to_thread(safe_remove.remove_tree, path)
        self._read_write_once_pod_guard.release(uid)
        self._operations_by_pod.pop(uid, None)

    async def clean_up_unused_volumes(self) -> None:
        """Retries the cleanup of volumes that no pod uses."""
        if self._csi_plugin is not None:
            await self._csi_plugin.csi_volumes.clean_up_unused_volumes()

    def pods_on_disk(self) -> list[str]:
        """Returns the UIDs of the pods that have a directory."""
        try:
            with os.scandir(os.path.join(self._kubelet_root_dir, "pods")) as entries:
                return [entry.name for entry in entries if entry.is_dir(follow_symlinks=False)]
        except FileNotFoundError:
            return []


async def _unmount_all_below(path: str) -> None:
    pacer = offloading.Pacer()
    for mount_point in mounts.mount_points_below(path):
        mounts.unmount(mount_point, lazy=True)
        await pacer.pause_if_due()


def _prepare_host_path(spec: Mapping[str, Any]) -> str:
    """Prepares a hostPath PV and returns its path."""
    if spec.get("hostPath"):
        host_path.ensure_path_type(spec["hostPath"]["path"], spec["hostPath"].get("type") or "")
        return str(spec["hostPath"]["path"])
    source_types = [
        key
        for key in spec
        if isinstance(spec[key], dict) and key not in ("capacity", "claimRef", "nodeAffinity")
    ]
    raise payload.VolumeError(
        f"persistent volume of kind {', '.join(source_types)} is not supported by this kubelet"
    )
