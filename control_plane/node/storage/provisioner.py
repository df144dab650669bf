"""Provisions, expands and deletes this node's volumes.

It does the work of upstream's external-provisioner (``--node-deployment``) and external-resizer. For crash
safety, a directory is created before its PersistentVolume and removed before the finalizer. Empty directories
without a PVC or PersistentVolume are cleaned up.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Final

from control_plane.api import data_sources, errors, meta, node_storage, pvc_matching, quantity
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, STORAGE_CLASSES
from control_plane.client import events, identity, informer, rest
from control_plane.client.controller import Controller
from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.node.storage import copies, directories, provisioning_rules
from control_plane.node.storage import data_sources as storage_data_sources

log = logging.getLogger(__name__)

_BY_VOLUME: Final = "volume"
_NO_SPACE_RETRY: Final = 60.0
"""Seconds before retrying a PVC for which there was not enough space."""
_SOURCE_SECONDS: Final = 5.0
"""Seconds before retrying a PVC whose data source is not ready or is on another node."""
_MOUNTED_RETRY: Final = 1.0
"""Seconds before retrying the deletion of a volume that is still mounted."""
_MAX_WAIT_SECONDS: Final = 60.0


class Provisioner:
    """Reconciles volumes by name, and calls ``on_change`` when the available capacity changes."""

    def __init__(
        self,
        client: rest.Client,
        informers: informer.SharedInformerFactory,
        disk: directories.VolumeDirectories,
        copied: copies.Copies,
        recorder: events.EventRecorder,
        node: str,
        clock: Clock,
        on_change: Callable[[], None],
    ) -> None:
        self._client = client
        self._volume_directories = disk
        self._copy_manager = copied
        self._recorder = recorder
        self._node_name = node
        self._clock = clock
        self._on_change = on_change
        self._reserved_sizes: dict[str, int] = {}
        self._deletion_waiting_since: dict[str, float] = {}
        self._pvc_informer = informers.informer(
            PERSISTENT_VOLUME_CLAIMS,
            transform=lambda claim: provisioning_rules.strip_pvc_for_cache(node, claim),
        )
        self._pv_informer = informers.informer(
            PERSISTENT_VOLUMES, label_selector=f"{node_storage.NODE_LABEL}={node}"
        )
        self._storage_class_informer = informers.informer(STORAGE_CLASSES)
        self._controller: Controller[str] = Controller("volumes", self.reconcile, clock=clock)
        # Copies are slow, so they have their own queue.
        self._copy_controller: Controller[str] = Controller(
            "copies", self.provision_from_source, workers=2, clock=clock
        )
        self._pvc_informer.add_index(
            _BY_VOLUME,
            lambda claim: (
                [provisioning_rules.volume_name_for(claim)] if provisioning_rules.selected_node(claim) else ()
            ),
        )
        self._pvc_informer.add_handler(
            on_add=self._enqueue_pvc,
            on_update=lambda old, new: self._enqueue_pvc(old, new),
            on_delete=self._enqueue_pvc,
        )
        self._pv_informer.on_change(lambda volume: self._controller.enqueue(meta.name_of(volume)))
        self._storage_class_informer.on_change(lambda _: on_change())
        self._step_handlers: Mapping[
            str, Callable[[str, meta.Object, meta.Object], Awaitable[float | None]]
        ] = {
            "remove": self._delete_volume,
            "hold": self._add_finalizer,
            "let go": self._remove_finalizer,
            "grow": self._expand_volume,
            "tell": self._update_pvc_capacity,
        }

    def _enqueue_pvc(self, *states: meta.Object) -> None:
        if any(provisioning_rules.selected_node(claim) for claim in states):
            self._controller.enqueue(provisioning_rules.volume_name_for(states[-1]))

    async def wait_for_sync(self) -> None:
        for source in (self._pvc_informer, self._pv_informer, self._storage_class_informer):
            await source.wait_for_sync()

    async def run(self) -> None:
        await self.wait_for_sync()
        for name in self._volume_directories.volume_names():
            self._controller.enqueue(name)
        for name in await self._copy_manager.recover_unfinished_clones():
            self._copy_controller.enqueue(name)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._controller.run(), name="volumes")
            group.create_task(self._copy_controller.run(), name="copies")

    def volume_sizes(self) -> dict[str, int]:
        """Returns the sizes of all volumes, including pending ones, and the disk usage of snapshots."""
        by_name = {
            meta.name_of(volume): provisioning_rules.capacity_bytes(volume)
            for volume in self._pv_informer.lister.list()
        }
        by_name |= {name: snapshot.used for name, snapshot in self._copy_manager.snapshots.items()}
        return by_name | self._reserved_sizes

    @contextlib.contextmanager
    def _reserve_capacity(self, name: str, size: int) -> Iterator[None]:
        """Reserves capacity until the size is recorded in the API."""
        self._reserved_sizes[name] = size
        try:
            yield
        finally:
            del self._reserved_sizes[name]

    def storage_class_names(self) -> list[str]:
        """Return the names of the storage classes whose volumes this driver makes."""
        storage_classes = self._storage_class_informer.lister.list()
        return [
            meta.name_of(item) for item in storage_classes if item.get("provisioner") == node_storage.DRIVER
        ]

    async def reconcile(self, name: str) -> float | None:
        claim, volume = self._pvc_for_volume(name), self._pv_informer.lister.get(name)
        step = provisioning_rules.next_provisioning_step(
            self._node_name, claim, volume, has_folder=self._volume_directories.has_volume(name)
        )
        if step == "make":
            assert claim is not None
            if reason := provisioning_rules.unsupported_reason(claim):
                self._recorder.event(claim, "Warning", "ProvisioningFailed", reason)
            elif data_sources.data_source_of(claim):
                self._copy_controller.enqueue(name)
            else:
                await self._provision_volume(name, claim)
        elif step == "sweep":
            await self._remove_orphaned_directory(name)
        elif step:
            assert volume is not None
            return await self._step_handlers[step](name, volume, claim or {})
        return None

    def _pvc_for_volume(self, name: str) -> meta.Object | None:
        """Returns the PVC after which the volume is named."""
        return next(iter(self._pvc_informer.lister.by_index(_BY_VOLUME, name)), None)

    # ---- a claim's volume begins

    async def provision_from_source(self, name: str) -> float | None:
        """Provisions the volume for a PVC whose data source is on this node."""
        claim, volume = self._pvc_for_volume(name), self._pv_informer.lister.get(name)
        source = data_sources.data_source_of(claim) if claim else None
        if (
            claim is None
            or source is None
            or volume
            or not provisioning_rules.should_provision(claim, self._node_name)
        ):
            # The process may have exited between creating the PersistentVolume and renaming the directory.
            if volume or await self._pv_exists(name):
                self._copy_manager.finish_clone(name)
            else:
                await self._copy_manager.discard_clone(name)
            return None
        if not (source.is_pvc or source.is_snapshot):
            text = "Assuming an external populator will provision the volume"
            self._recorder.event(claim, "Normal", "Provisioning", text)
            return None
        try:
            origin = await storage_data_sources.resolve_data_source(self._client, claim, source)
        except storage_data_sources.UnusableSource as error:
            class_name = pvc_matching.storage_class_of(claim)
            text = f'failed to provision volume with StorageClass "{class_name}": {error}'
            self._recorder.event(claim, "Warning", "ProvisioningFailed", text)
            return _SOURCE_SECONDS
        if origin.node != self._node_name:
            log.info(
                "the data source of %s is on node %s, so it must be provisioned there",
                name,
                origin.node or "unknown",
            )
            return _SOURCE_SECONDS
        return await self._provision_volume(name, claim, origin.handle)

    async def _provision_volume(self, name: str, claim: meta.Object, origin: str = "") -> float | None:
        """Provisions a volume, populated from the volume or snapshot ``origin`` if that is set."""
        storage_class = self._storage_class_informer.lister.get(pvc_matching.storage_class_of(claim))
        if storage_class is None:
            raise TimeoutError(f"storage class {pvc_matching.storage_class_of(claim)} does not exist")
        key = f"{meta.namespace_of(claim)}/{meta.name_of(claim)}"
        text = f'External provisioner is provisioning volume for claim "{key}"'
        self._recorder.event(claim, "Normal", "Provisioning", text)
        size = quantity.value(pvc_matching.requested_storage(claim))
        if (free_bytes := self._volume_directories.available_bytes(self.volume_sizes())) < size:
            text = (
                f"the requested {size} bytes exceed the {free_bytes} "
                f"that {self._node_name} has left for volumes"
            )
            self._recorder.event(claim, "Warning", "ProvisioningFailed", text)
            if origin:
                return _NO_SPACE_RETRY
            await self._clear_selected_node(claim)
            return None
        with self._reserve_capacity(name, size):
            try:
                if origin:
                    await self._copy_manager.start_clone(name, size, origin, free_bytes)
                else:
                    self._volume_directories.create_volume(name, size)
            except (OSError, subprocesses.CommandError) as error:
                self._recorder.event(claim, "Warning", "ProvisioningFailed", f"{self._node_name}: {error}")
                if origin:
                    return copies.seconds_until_retry(error, _NO_SPACE_RETRY)
                raise TimeoutError(f"{name} cannot be created: {error}") from error
            try:
                created_pv = await self._client.create(
                    PERSISTENT_VOLUMES, provisioning_rules.build_pv(claim, storage_class, self._node_name)
                )
            except errors.StatusError as error:
                if not errors.is_already_exists(error):
                    raise
                return None
            if origin:
                self._copy_manager.finish_clone(name)
            self._pv_informer.cache_own_write(created_pv)
        self._recorder.event(
            claim, "Normal", "ProvisioningSucceeded", f"Successfully provisioned volume {name}"
        )
        self._on_change()
        return None

    async def _clear_selected_node(self, claim: meta.Object) -> None:
        """Clears the PVC's selected node so that the scheduler picks another."""
        self._on_change()
        patch = {
            "metadata": {
                "annotations": {pvc_matching.SELECTED_NODE: None},
                "resourceVersion": meta.resource_version_of(claim),
            }
        }
        await self._client.patch(
            PERSISTENT_VOLUME_CLAIMS, meta.name_of(claim), patch, meta.namespace_of(claim)
        )

    async def _remove_orphaned_directory(self, name: str) -> None:
        """Removes an empty orphaned directory after checking the API, because the caches may be stale."""
        if not await self._pv_exists(name) and not self._volume_directories.remove_if_empty(name):
            log.info("keeping %s, which has data but no PersistentVolume", name)

    async def _pv_exists(self, name: str) -> bool:
        try:
            return bool(await self._client.get(PERSISTENT_VOLUMES, name))
        except errors.StatusError as error:
            if errors.is_not_found(error):
                return False
            raise

    # ---- its life

    async def _expand_volume(self, name: str, volume: meta.Object, claim: meta.Object) -> float | None:
        requested_bytes = pvc_matching.requested_storage(claim)
        size = quantity.value(requested_bytes)
        size_increase = size - provisioning_rules.capacity_bytes(volume)
        if (free_bytes := self._volume_directories.available_bytes(self.volume_sizes())) < size_increase:
            text = (
                f"the additional {size_increase} bytes exceed the "
                f"{free_bytes} that {self._node_name} has left for volumes"
            )
            self._recorder.event(claim, "Warning", "VolumeResizeFailed", text)
            return _NO_SPACE_RETRY
        text = f"External resizer is resizing volume {name}"
        self._recorder.event(claim, "Normal", "Resizing", text)
        with self._reserve_capacity(name, size):
            self._volume_directories.resize(name, size)
            await self._patch_pv(volume, {"spec": {"capacity": {"storage": requested_bytes}}})
        self._on_change()
        return None

    async def _update_pvc_capacity(self, name: str, volume: meta.Object, claim: meta.Object) -> None:
        size = {"storage": pvc_matching.pv_capacity(volume)}
        status = {"capacity": size, "allocatedResources": size}
        await self._client.patch(
            PERSISTENT_VOLUME_CLAIMS,
            meta.name_of(claim),
            identity.patch_for(claim, {"status": status}),
            meta.namespace_of(claim),
            subresource="status",
        )
        self._recorder.event(claim, "Normal", "VolumeResizeSuccessful", "Resize volume succeeded")

    async def _add_finalizer(self, name: str, volume: meta.Object, claim: meta.Object) -> None:
        await self._patch_pv(
            volume, {"metadata": {"finalizers": [*_finalizers(volume), node_storage.FINALIZER]}}
        )

    async def _remove_finalizer(self, name: str, volume: meta.Object, claim: meta.Object) -> None:
        remaining_finalizers = [
            finalizer for finalizer in _finalizers(volume) if finalizer != node_storage.FINALIZER
        ]
        await self._patch_pv(volume, {"metadata": {"finalizers": remaining_finalizers}})

    async def _patch_pv(self, volume: meta.Object, patch: meta.Object) -> None:
        """Patches a PersistentVolume only if it has not changed since it was read."""
        metadata = {**patch.get("metadata", {}), "resourceVersion": meta.resource_version_of(volume)}
        updated_pv = await self._client.patch(
            PERSISTENT_VOLUMES, meta.name_of(volume), {**patch, "metadata": metadata}
        )
        self._pv_informer.cache_own_write(updated_pv)

    # ---- and its end

    async def _delete_volume(self, name: str, volume: meta.Object, claim: meta.Object) -> float | None:
        # The volume may have been bound to another PVC in the meantime.
        volume = await identity.reread(self._client, PERSISTENT_VOLUMES, volume)
        if (
            provisioning_rules.next_provisioning_step(self._node_name, None, volume, has_folder=True)
            != "remove"
        ):
            return None
        try:
            await self._volume_directories.remove(name)
        except directories.VolumeInUse as error:
            self._report_delayed_deletion(name, volume, error)
            return _MOUNTED_RETRY
        except (OSError, subprocesses.CommandError) as error:
            self._recorder.event(volume, "Warning", "VolumeFailedDelete", f"{self._node_name}: {error}")
            raise TimeoutError(f"{name} cannot be removed: {error}") from error
        log.info("removed %s", name)
        self._deletion_waiting_since.pop(name, None)
        if not meta.is_deleting(volume):
            volume = await self._client.delete(PERSISTENT_VOLUMES, name, uid=meta.uid_of(volume))
        if node_storage.FINALIZER in _finalizers(volume):
            await self._remove_finalizer(name, volume, claim)
        self._on_change()
        return None

    def _report_delayed_deletion(
        self, name: str, volume: meta.Object, error: directories.VolumeInUse
    ) -> None:
        """Records an Event only after a long wait, because unmounting lags behind pod deletion."""
        now = self._clock.monotonic()
        if name not in self._deletion_waiting_since:
            log.info("%s", error)
        if now - self._deletion_waiting_since.setdefault(name, now) > _MAX_WAIT_SECONDS:
            self._recorder.event(volume, "Warning", "VolumeFailedDelete", f"{self._node_name}: {error}")
            self._deletion_waiting_since[name] = now


def _finalizers(volume: meta.Object) -> list[str]:
    return list(meta.metadata(volume).get("finalizers") or ())
