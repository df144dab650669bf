"""Mounts and unmounts CSI volumes.

A volume is attached by a controller, staged once per node and published once per pod. Every step can be
interrupted and repeated: driver calls are idempotent, and state files record what to undo. Operations on one
volume are serialized.

Source: kubernetes pkg/kubelet/volumemanager (reconciler, reconstruct.go), pkg/volume/csi/csi_mounter.go.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from control_plane.api import meta, quantity, v1
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import offloading, pod_util
from control_plane.node.kubelet.volumes import file_systems, fs_group
from control_plane.node.kubelet.volumes.csi import client, layout, ownership
from control_plane.node.kubelet.volumes.csi import source as sources
from control_plane.node.kubelet.volumes.csi.cluster import Cluster
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.registration import Drivers
from control_plane.node.kubelet.volumes.payload import VolumeError
lazy from control_plane.node.kubelet.volumes import selinux

log = logging.getLogger(__name__)

ATTACH_SECONDS: Final = 123.0
_INITIAL_BACKOFF: Final = 0.5
_MAX_BACKOFF: Final = 120.0
#: A node that shuts down should unstage before it stops the driver, but a slow call must not hold a pod.
_UNSTAGE_WAIT_SECONDS: Final = 5.0
NodeCapability = csi.NodeServiceCapability.RPC


class AttachTimeout(VolumeError):
    """The volume was not attached to this node in time."""


class AttachLimitExceeded(AttachTimeout):
    """The driver says that the node cannot attach more volumes. Source: KEP-4876."""


class StageFailed(VolumeError):
    """The driver could not stage the volume."""

    operation = "MountVolume.MountDevice"


class _Volume:
    """A volume's state on this node. ``pod_uids`` holds the UIDs of its current and pending users."""

    def __init__(self, driver: str, lifecycle: str) -> None:
        self.driver = driver
        self.lifecycle = lifecycle
        self.lock = asyncio.Lock()
        self.pod_uids: set[str] = set()
        self.staging_location: layout.VolumeLocation | None = None
        #: Whether this process has staged the volume successfully.
        self.is_stage_confirmed = False
        self.backoff_seconds = 0.0
        self.next_unstage_at = 0.0
        self.unstage_task: asyncio.Task[None] | None = None
        #: The SELinux mount label that all its pods share.
        self.selinux_label = ""


class Mount(msgspec.Struct, frozen=True):
    """A published volume at the host ``path``. ``staging`` is empty if the driver does not stage."""

    source: sources.Source
    place: layout.VolumeLocation
    path: str
    staging: str


class CsiVolumes:
    """Tracks staged and published volumes. It calls ``on_in_use_change`` if ``volumes_in_use`` may change."""

    def __init__(
        self,
        volume_layout: layout.Layout,
        drivers: Drivers,
        cluster: Cluster,
        clock: Clock,
        on_in_use_change: Callable[[], None],
        record: fs_group.Record = lambda *_: None,
        runtime_status: ownership.RuntimeStatus = ownership.no_containers,
    ) -> None:
        self._ownership = ownership.VolumeOwnership(runtime_status, record)
        self._layout = volume_layout
        self._driver_registry = drivers
        self._cluster_client = cluster
        self._clock = clock
        self._on_in_use_change = on_in_use_change
        self._volumes: dict[str, _Volume] = {}
        self._mounts: dict[str, Mount] = {}
        #: Paths that were published before the kubelet restarted. Containers may be using them.
        self._reconstructed_paths: set[str] = set()

    def reconstruct_volumes(self, uids: list[str], *, with_selinux: bool = False) -> None:
        """Reconstructs volumes from state files. Stored labels apply only if SELinux is still enabled."""
        for location in self._layout.staged_volumes():
            volume = self._volume_state(location)
            volume.selinux_label = location.label if with_selinux else ""
            volume.staging_location = msgspec.structs.replace(location, label=volume.selinux_label)
        for uid in uids:
            for location in self._layout.published_volumes(uid):
                self._volume_state(location).pod_uids.add(uid)
                self._reconstructed_paths.add(location.path)

    def volumes_in_use(self) -> list[str]:
        """Returns the unique names of the attachable volumes that are mounted or awaited."""
        return sorted(
            name
            for name, volume in self._volumes.items()
            if volume.lifecycle == sources.PERSISTENT
            and self._cluster_client.cached_driver_policy(volume.driver).attach_required
        )

    def volume_lock(self, source: sources.Source) -> asyncio.Lock:
        """Returns the lock that serializes operations on a volume."""
        return self._volume_state(source).lock

    def _volume_state(self, reference: sources.Source | layout.VolumeLocation) -> _Volume:
        return self._volumes.setdefault(
            reference.unique_volume_name, _Volume(reference.driver, reference.lifecycle)
        )

    async def require_driver(self, name: str) -> client.Driver:
        """Returns a registered driver.

        Raises: VolumeError if it is not registered.
        """
        registered_driver = await self._driver_registry.get(name)
        if registered_driver is None:
            raise VolumeError(f"driver name {name} not found in the list of registered CSI drivers")
        return registered_driver

    # ---- mounting
    async def mount(self, pod: v1.Pod, source: sources.Source, labels: Sequence[str] = ()) -> Mount:
        """Waits for attachment, then stages and publishes a volume. ``labels`` are the pod's SELinux labels.

        Raises: VolumeError, DriverError, OSError.
        """
        rules = await self._cluster_client.policy(source.driver)
        sources.check_lifecycle_mode(source, rules)
        target = self._layout.publish_location(source, meta.uid_of(pod))
        volume = self._volume_state(source)
        if self._ownership.is_due(target.path, volume.pod_uids):
            async with volume.lock:
                await self._ownership.apply_if_due(pod, target.path, volume.pod_uids)
        existing_mount = self._mounts.get(target.path)
        if existing_mount is not None and not rules.republish:
            return existing_mount
        if meta.uid_of(pod) not in volume.pod_uids:
            self._resolve_selinux_label(volume, source, labels if rules.selinux_mount else ())
            volume.pod_uids.add(meta.uid_of(pod))
            self._on_in_use_change()
        context: dict[str, str] = {}
        if source.lifecycle == sources.PERSISTENT and rules.attach_required:
            try:
                async with asyncio.timeout(ATTACH_SECONDS):
                    was_attached = await self._cluster_client.wait_for_attach(
                        source.unique_volume_name, source.driver
                    )
            except TimeoutError as error:
                if rules.refresh_seconds and await self._cluster_client.is_attach_limit_reached(source):
                    self._driver_registry.refresh_soon(source.driver)
                    raise AttachLimitExceeded("timed out waiting for the condition") from error
                raise AttachTimeout("timed out waiting for the condition") from error
            context = await self._cluster_client.publish_context(source) if was_attached else {}
        driver = await self.require_driver(source.driver)
        group = (pod_util.spec_of(pod).get("securityContext") or {}).get("fsGroup")
        delegated_group = (
            group if group is not None and await driver.can(NodeCapability.VOLUME_MOUNT_GROUP) else None
        )
        capability = sources.volume_capability(
            source,
            exact_modes=await driver.can(NodeCapability.SINGLE_NODE_MULTI_WRITER),
            group=delegated_group,
            label=volume.selinux_label,
        )
        async with volume.lock:
            # A pod can name one PVC in several volumes.
            existing_mount = self._mounts.get(target.path)
            if existing_mount is not None and not rules.republish:
                return existing_mount
            staging_path = ""
            if source.lifecycle == sources.PERSISTENT:
                staging_path = await self._stage_volume(driver, source, volume, capability, context)
            request = csi.NodePublishVolumeRequest(
                volume_id=source.handle,
                publish_context=context,
                staging_target_path=staging_path,
                target_path=target.path,
                volume_capability=capability,
                readonly=source.read_only,
            )
            await self._populate_request(request, pod, source, rules)
            is_republish = existing_mount is not None or target.path in self._reconstructed_paths
            await offloading.run_to_completion(
                self._publish_volume(driver, request, target, is_republish=is_republish)
            )
            if group is not None and delegated_group is None and sources.should_apply_fs_group(source, rules):
                is_set_up = existing_mount is not None or (
                    is_republish and self._ownership.has_started(meta.uid_of(pod))
                )
                if not is_set_up:
                    users = self._pods_with_published_volume(source, volume)
                    await self._ownership.apply(pod, source.name, target.path, int(group), users)
                elif rules.republish:
                    await self._ownership.apply_to_new_files(target.path, int(group))
            path = self._layout.link_device(target) if target.block else target.path
            new_mount = self._mounts[target.path] = Mount(source, target, path, staging_path)
        return new_mount

    def _pods_with_published_volume(self, source: sources.Source, volume: _Volume) -> list[str]:
        return [
            uid
            for uid in volume.pod_uids
            if self._layout.publish_location(source, uid).path in self._mounts
            or self._ownership.has_started(uid)
        ]

    def _resolve_selinux_label(self, volume: _Volume, source: sources.Source, labels: Sequence[str]) -> None:
        """Sets the volume's SELinux mount label, which must be the same for all pods.

        Raises: VolumeError.
        """
        if not labels and not volume.selinux_label:
            return
        volume.selinux_label = selinux.mount_label(
            labels,
            volume.selinux_label if volume.pod_uids else None,
            volume=source.name,
            plugin=f"kubernetes.io/csi/{source.driver}",
            modes=source.access_modes,
        )

    async def _stage_volume(
        self,
        driver: client.Driver,
        source: sources.Source,
        volume: _Volume,
        capability: csi.VolumeCapability,
        context: Mapping[str, str],
    ) -> str:
        """Stages a volume and returns the path, or an empty string if the driver does not stage.

        After a kubelet restart, the idempotent call is repeated.
        """
        location, needs_staging = (
            self._layout.staging_location(source),
            await driver.can(NodeCapability.STAGE_UNSTAGE_VOLUME),
        )
        # Block volumes are staged under their PV's name, and two PVs can name one volume.
        if source.block and volume.staging_location is not None and volume.staging_location.block:
            location = volume.staging_location
        location = msgspec.structs.replace(location, label=volume.selinux_label)
        # Unstaging failed after the last pod left, so the mount still has the old label.
        if (
            volume.staging_location is not None
            and volume.staging_location.label != volume.selinux_label
            and not await self._unstage_volume(volume, volume.staging_location)
        ):
            raise StageFailed(
                f"the volume is still mounted with the SELinux label {volume.staging_location.label!r}"
            )
        if volume.staging_location is not None and volume.is_stage_confirmed:
            return volume.staging_location.path if needs_staging else ""
        request = csi.NodeStageVolumeRequest(
            volume_id=source.handle,
            publish_context=context,
            staging_target_path=location.path,
            volume_capability=capability,
            secrets=await self._cluster_client.secret(source.stage_secret if needs_staging else None),
            volume_context=source.attributes,
        )
        self._layout.write_state_file(location)
        os.makedirs(location.path, mode=0o750, exist_ok=True)
        is_first_stage, volume.staging_location = volume.staging_location is None, location
        try:
            if needs_staging:
                await offloading.run_to_completion(driver.stage(request))
        except client.DriverError as error:
            if is_first_stage and error.is_final:
                with contextlib.suppress(OSError):
                    self._layout.remove_volume_directories(location)
                    volume.staging_location = None
            raise StageFailed(str(error)) from error
        volume.is_stage_confirmed = True
        return location.path if needs_staging else ""

    async def _populate_request(
        self,
        request: csi.NodePublishVolumeRequest,
        pod: v1.Pod,
        source: sources.Source,
        rules: sources.Policy,
    ) -> None:
        """Adds the volume context, secrets, pod information and tokens to a request."""
        request.secrets.update(await self._cluster_client.secret(source.publish_secret))
        request.volume_context.update(source.attributes)
        if rules.pod_info:
            request.volume_context.update(sources.pod_info_attributes(pod, source.lifecycle))
        tokens = await self._cluster_client.pod_tokens(pod, () if source.block else rules.tokens)
        (request.secrets if rules.tokens_in_secrets else request.volume_context).update(tokens)

    async def _publish_volume(
        self,
        driver: client.Driver,
        request: csi.NodePublishVolumeRequest,
        target: layout.VolumeLocation,
        *,
        is_republish: bool,
    ) -> None:
        self._layout.write_state_file(target)
        if target.block:
            # The link is the pod's record of the volume, so it must exist even if the call times out.
            self._layout.link_device(target)
        try:
            await driver.publish(request)
        except client.DriverError as error:
            if error.is_final and not is_republish:
                # If the volume did get mounted, removal fails and the state file is kept.
                with contextlib.suppress(OSError):
                    self._layout.remove_volume_directories(target)
            raise

    async def grow(self, mount: Mount, size: str) -> bool:
        """Calls NodeExpandVolume if the driver supports it. The caller holds the volume's lock.

        Raises: VolumeError, DriverError.
        """
        driver = await self.require_driver(mount.source.driver)
        if not await driver.can(NodeCapability.EXPAND_VOLUME):
            return False
        has_multi_writer = await driver.can(NodeCapability.SINGLE_NODE_MULTI_WRITER)
        request = csi.NodeExpandVolumeRequest(
            volume_id=mount.source.handle,
            volume_path=mount.place.path,
            staging_target_path=mount.staging,
            capacity_range=csi.CapacityRange(required_bytes=quantity.value(size)),
            volume_capability=sources.volume_capability(mount.source, exact_modes=has_multi_writer),
            secrets=await self._cluster_client.secret(mount.source.expand_secret),
        )
        await offloading.run_to_completion(driver.expand(request))
        return True

    # ---- unmounting
    async def unmount_pod(self, uid: str) -> None:
        """Unpublishes all of a pod's volumes.

        Raises: VolumeError, DriverError or OSError if one stays mounted.
        """
        failures: dict[str, Exception] = {}

        async def unpublish(location: layout.VolumeLocation) -> None:
            try:
                await self._unpublish_volume(location)
            except (VolumeError, client.DriverError, OSError) as error:
                failures[location.unique_volume_name] = error

        async def release(name: str, locations: Sequence[layout.VolumeLocation]) -> None:
            for location in locations:
                await unpublish(location)
            if name not in failures and (volume := self._volumes.get(name)) is not None:
                volume.pod_uids.discard(uid)
                await asyncio.wait([self._start_unstage(name, volume)], timeout=_UNSTAGE_WAIT_SECONDS)

        by_volume: dict[str, list[layout.VolumeLocation]] = {
            name: [] for name, volume in self._volumes.items() if uid in volume.pod_uids
        }
        for location in self._layout.published_volumes(uid, strict=True):
            by_volume.setdefault(location.unique_volume_name, []).append(location)
        # One slow or failing volume must not keep the pod's other volumes attached to this node.
        await offloading.gather_then_raise(map(release, by_volume, by_volume.values()))
        for failure in failures.values():
            raise failure

    async def _unpublish_volume(self, location: layout.VolumeLocation) -> None:
        volume = self._volume_state(location)
        volume.pod_uids.add(location.pod)
        driver = await self.require_driver(location.driver)
        async with volume.lock:
            await driver.unpublish(location.handle, location.path)
            self._layout.remove_volume_directories(location)
            self._mounts.pop(location.path, None)
            self._reconstructed_paths.discard(location.path)
            self._ownership.forget(location.path)

    async def clean_up_unused_volumes(self) -> None:
        """Retries unstaging the volumes that no pod uses."""
        if unstages := [
            self._start_unstage(name, volume)
            for name, volume in self._volumes.items()
            if not volume.pod_uids and not volume.lock.locked()
        ]:
            await asyncio.wait(unstages, timeout=_UNSTAGE_WAIT_SECONDS)

    def _start_unstage(self, name: str, volume: _Volume) -> asyncio.Task[None]:
        """Unstages a volume if it is unused. It stays in volumesInUse until then, so nobody has to wait."""
        if volume.unstage_task is None or volume.unstage_task.done():
            volume.unstage_task = tasks.start_job(f"unstage-{name}", self._unstage_if_unused(name, volume))
        return volume.unstage_task

    async def _unstage_if_unused(self, name: str, volume: _Volume) -> None:
        """Unstages an unused volume. ``clean_up_unused_volumes`` retries a failure."""
        async with volume.lock:
            if volume.pod_uids or self._volumes.get(name) is not volume:
                return
            if volume.staging_location is not None and not await self._unstage_volume(
                volume, volume.staging_location
            ):
                return
            if volume.pod_uids:
                # A new pod is waiting for the lock.
                return
            del self._volumes[name]
        self._on_in_use_change()

    async def _unstage_volume(self, volume: _Volume, location: layout.VolumeLocation) -> bool:
        now = self._clock.monotonic()
        if now < volume.next_unstage_at:
            return False
        # Even if this call fails, the volume must be staged again before its next use.
        volume.is_stage_confirmed = False
        try:
            file_systems.check_unreferenced(location.path)
            driver = await self.require_driver(location.driver)
            if await driver.can(NodeCapability.STAGE_UNSTAGE_VOLUME):
                await driver.unstage(location.handle, location.path)
            self._layout.remove_volume_directories(location)
        except (VolumeError, client.DriverError, OSError) as error:
            volume.backoff_seconds = min(max(volume.backoff_seconds * 2, _INITIAL_BACKOFF), _MAX_BACKOFF)
            volume.next_unstage_at = now + volume.backoff_seconds
            log.warning(
                "cannot unstage %s, trying again in %g s: %s",
                location.unique_volume_name,
                volume.backoff_seconds,
                error,
            )
            return False
        volume.staging_location, volume.backoff_seconds = None, 0.0
        return True
