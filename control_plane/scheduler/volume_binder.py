"""Binds or provisions the volumes for a scheduled pod's PVCs, and waits until they are bound.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/volumebinding/binder.go (BindPodVolumes).
"""

import asyncio
from collections.abc import Callable
from typing import Final

from control_plane.api import pvc_matching
from control_plane.api.meta import Object, annotations_of, key_of, name_of, uid_of, with_metadata
from control_plane.api.resources import (
    CSI_DRIVERS,
    CSI_NODES,
    CSI_STORAGE_CAPACITIES,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    STORAGE_CLASSES,
    VOLUME_ATTACHMENTS,
)
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.volume_topology import node_affinity_mask
from control_plane.scheduler.volumes import Plan, Volumes, is_pvc_bound

#: For each resource, the plugins whose rejections a change can resolve.
_PLUGINS_BY_RESOURCE: Final = {
    PERSISTENT_VOLUME_CLAIMS: frozenset({"VolumeBinding", "VolumeRestrictions", "NodeVolumeLimits"}),
    PERSISTENT_VOLUMES: frozenset({"VolumeBinding", "VolumeZone"}),
    STORAGE_CLASSES: frozenset({"VolumeBinding"}),
    CSI_STORAGE_CAPACITIES: frozenset({"VolumeBinding"}),
    CSI_DRIVERS: frozenset({"VolumeBinding", "NodeVolumeLimits"}),
    CSI_NODES: frozenset({"NodeVolumeLimits"}),
    VOLUME_ATTACHMENTS: frozenset({"NodeVolumeLimits"}),
}

RESOURCES: Final = tuple(_PLUGINS_BY_RESOURCE)


class VolumesNotBound(Exception):
    """The pod's PVCs could not be bound, so it must be scheduled again."""


class VolumeBinder:
    """Watches storage objects and carries out volume binding plans.

    ``volume_cache`` is the state that filters read. ``move`` requeues the pods that the given plugins
    rejected.
    """

    def __init__(
        self, client: Client, informers: SharedInformerFactory, move: Callable[[frozenset[str]], None]
    ) -> None:
        self._client = client
        self._storage_changed_event = asyncio.Event()
        self.informers = tuple(informers.informer(resource) for resource in _PLUGINS_BY_RESOURCE)
        for informer in self.informers:
            informer.on_change(_requeue_handler(move, _PLUGINS_BY_RESOURCE[informer.resource]))
        self._pvc_informer, self._pv_informer, classes, capacities, drivers, nodes, attachments = (
            self.informers
        )
        self._pvc_informer.on_change(lambda _: self._storage_changed_event.set())
        self._pv_informer.on_change(lambda _: self._storage_changed_event.set())
        attachments.add_index("node", lambda attachment: (attachment["spec"]["nodeName"],))
        self.volume_cache = Volumes(
            claim=self._pvc_informer.lister.get,
            volume=self._pv_informer.lister.get,
            storage_class=classes.lister.get,
            driver=drivers.lister.get,
            csi_node=nodes.lister.get,
            all_volumes=self._pv_informer.lister.list,
            capacities=capacities.lister.list,
            attachments=lambda node: attachments.lister.by_index("node", node),
        )

    def wake(self) -> None:
        """Wakes pending bindings so that they notice a deleted pod."""
        self._storage_changed_event.set()

    def reserve_volumes(self, plan: Plan, node: str) -> None:
        """Reserves the planned PVs in memory, and pins the PVCs to be provisioned to the node."""
        self.volume_cache.reserved_pv_names.update(name_of(volume) for _, volume in plan.bindings)
        self.volume_cache.reserved_pv_by_pvc.update(
            {key_of(claim): name_of(volume) for claim, volume in plan.bindings}
        )
        self.volume_cache.assumed_node_by_pvc.update({key_of(claim): node for claim in plan.provisions})

    def release_volumes(self, plan: Plan) -> None:
        self.volume_cache.reserved_pv_names.difference_update(name_of(volume) for _, volume in plan.bindings)
        for claim, _ in plan.bindings:
            self.volume_cache.reserved_pv_by_pvc.pop(key_of(claim), None)
        for claim in plan.provisions:
            self.volume_cache.assumed_node_by_pvc.pop(key_of(claim), None)

    async def bind_pod_volumes(
        self, plan: Plan, node: str, is_still_pending: Callable[[], bool], timeout: float
    ) -> None:
        """Writes the plan to the PVs and PVCs, then waits until all PVCs are bound.

        Raises: VolumesNotBound, StatusError, Unavailable.
        """
        for claim, volume in plan.bindings:
            body = pvc_matching.volume_with_claim_ref(volume, claim)
            if body is not volume:
                self._pv_informer.cache_own_write(await self._client.update(PERSISTENT_VOLUMES, body))
        for claim in plan.provisions:
            annotations = {**annotations_of(claim), pvc_matching.SELECTED_NODE: node}
            if annotations != dict(annotations_of(claim)):
                body = with_metadata(claim, annotations=annotations)
                self._pvc_informer.cache_own_write(await self._client.update(PERSISTENT_VOLUME_CLAIMS, body))
        unbound_pvcs = [claim for claim, _ in plan.bindings] + list(plan.provisions)
        try:
            async with asyncio.timeout(timeout):
                while unbound_pvcs := [
                    claim for claim in unbound_pvcs if not await self._is_claim_bound(claim, plan, node)
                ]:
                    if not is_still_pending():
                        raise VolumesNotBound("the pod does not exist any more")
                    self._storage_changed_event.clear()
                    await self._storage_changed_event.wait()
        except TimeoutError as error:
            raise VolumesNotBound("binding volumes: context deadline exceeded") from error

    async def _is_claim_bound(self, claim: Object, plan: Plan, node: str) -> bool:
        current_pvc = self._pvc_informer.lister.get_by_key(key_of(claim))
        if current_pvc is None or uid_of(current_pvc) != uid_of(claim):
            raise VolumesNotBound(f'binding volumes: persistentvolumeclaim "{name_of(claim)}" not found')
        if is_pvc_bound(current_pvc):
            return self._pv_informer.lister.get(current_pvc["spec"]["volumeName"]) is not None
        if claim in plan.provisions and annotations_of(current_pvc).get(pvc_matching.SELECTED_NODE) != node:
            # A provisioner removes the selected node if it cannot create the volume there.
            raise VolumesNotBound(f'binding volumes: provisioning failed for PVC "{name_of(claim)}"')
        for name in (name_of(volume) for planned_pvc, volume in plan.bindings if planned_pvc is claim):
            volume = self._pv_informer.lister.get(name)
            if volume is None:
                raise VolumesNotBound(f'binding volumes: persistentvolume "{name}" not found')
            if not (volume["spec"].get("claimRef") or {}).get("uid"):
                raise VolumesNotBound(f'binding volumes: ClaimRef got reset for pv "{name}"')
        return False

    def check_pv_node_affinity(self, info: PodInfo, table: NodeTable, node: str) -> None:
        """Checks that the node can use the PVs that the pod got, because a provisioner may have ignored it.

        Raises: VolumesNotBound.
        """
        for claim in self.volume_cache.pvcs_of(info):
            volume = self._pv_informer.lister.get(claim["spec"].get("volumeName") or "")
            if volume is not None and not node_affinity_mask(volume, table)[table.row_by_node_name[node]]:
                mismatch = f'pv "{name_of(volume)}" node affinity doesn\'t match node "{node}"'
                raise VolumesNotBound(f"binding volumes: {mismatch}: no matching NodeSelectorTerms")


def _requeue_handler(
    requeue: Callable[[frozenset[str]], None], plugins: frozenset[str]
) -> Callable[[Object], None]:
    return lambda _: requeue(plugins)
