"""Works out how a pod's unbound PVCs could be satisfied on each node. It does no I/O.

A ``WaitForFirstConsumer`` PVC is bound to an available PV that the chosen node can access, or to one that is
provisioned for that node. Choices that are not written yet are kept in ``reserved`` and ``promised``, so that
the next decision accounts for them.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/volumebinding (binder.go, volume_binding.go).
"""

from collections.abc import Callable, Iterable, Sequence

import msgspec
import numpy as np

from control_plane.api import node_storage, pvc_matching, quantity
from control_plane.api.meta import (
    Object,
    ObjectKey,
    annotations_of,
    is_controlled_by,
    is_deleting,
    key_of,
    name_of,
)
from control_plane.scheduler import storage_capacity
from control_plane.scheduler.node_table import Ints, Mask, NodeTable
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.volume_topology import node_affinity_mask, topology_mask


def _lookup_nothing(name: str, namespace: str = "") -> Object | None:
    return None


def _list_nothing() -> Sequence[Object]:
    return ()


class Plan(msgspec.Struct, frozen=True):
    """The volume changes to write before a pod can be bound to a node."""

    bindings: tuple[tuple[Object, Object], ...] = ()
    """Each PVC with the available PV that it will be bound to."""
    provisions: tuple[Object, ...] = ()
    """The PVCs whose volumes must be provisioned for the node."""


class ClaimOptions(msgspec.Struct):
    """The options for one unbound PVC: available PVs by row, and rows that allow provisioning.

    ``capacity`` is the driver's capacity in bytes for each row, or 0 if it reports none.
    """

    claim: Object
    free: dict[int, list[Object]]
    makeable: Mask
    roomy: Mask
    capacity: Ints


class Volumes:
    """The scheduler's view of storage objects. The lookup functions find nothing by default."""

    def __init__(
        self,
        *,
        claim: Callable[[str, str], Object | None] = _lookup_nothing,
        volume: Callable[[str], Object | None] = _lookup_nothing,
        storage_class: Callable[[str], Object | None] = _lookup_nothing,
        driver: Callable[[str], Object | None] = _lookup_nothing,
        csi_node: Callable[[str], Object | None] = _lookup_nothing,
        all_volumes: Callable[[], Iterable[Object]] = _list_nothing,
        capacities: Callable[[], Iterable[Object]] = _list_nothing,
        attachments: Callable[[str], Iterable[Object]] = lambda _: (),
    ) -> None:
        self.get_pvc = claim
        self.get_pv = volume
        self.get_storage_class = storage_class
        self.get_csi_driver = driver
        self.get_csi_node = csi_node
        self.list_pvs = all_volumes
        self.list_storage_capacities = capacities
        self.list_volume_attachments = attachments
        #: The PVs that are about to be bound, and the selected node of each PVC to be provisioned.
        self.reserved_pv_names: set[str] = set()
        self.assumed_node_by_pvc: dict[ObjectKey, str] = {}
        #: The PV that each PVC is about to be bound to.
        self.reserved_pv_by_pvc: dict[ObjectKey, str] = {}

    # ---- claims
    def pvc_unschedulable_reason(self, info: PodInfo) -> str:
        """Returns why the pod's PVCs prevent it from running on any node, or an empty string."""
        ephemeral_names = ephemeral_pvc_names(info)
        for name in info.claims:
            if name not in ephemeral_names and self.get_pvc(name, info.namespace) is None:
                return f'persistentvolumeclaim "{name}" not found'
        for name in info.claims:
            claim = self.get_pvc(name, info.namespace)
            if claim is None:
                return f'waiting for ephemeral volume controller to create the persistentvolumeclaim "{name}"'
            if (claim.get("status") or {}).get("phase") == "Lost":
                bound_pv_name = claim["spec"].get("volumeName")
                return (
                    f'persistentvolumeclaim "{name}" bound to non-existent persistentvolume "{bound_pv_name}"'
                )
            if is_deleting(claim):
                return f'persistentvolumeclaim "{name}" is being deleted'
            if name in ephemeral_names and not is_controlled_by(claim, info.pod):
                pod = f"{info.namespace}/{info.name}"
                return f"PVC {info.namespace}/{name} was not created for pod {pod} (pod is not owner)"
        claims = self.pvcs_of(info)
        if any(not is_pvc_bound(claim) and not self._has_delayed_binding(claim) for claim in claims):
            return "pod has unbound immediate PersistentVolumeClaims"
        for claim in claims:
            volume = claim["spec"].get("volumeName")
            if volume and name_of(claim) not in ephemeral_names and self.get_pv(volume) is None:
                return f'persistentvolume "{volume}" not found'
            if reason := self._local_provisioning_error(claim):
                return f'persistentvolumeclaim "{name_of(claim)}" cannot get a local volume: {reason}'
        return ""

    def _local_provisioning_error(self, claim: Object) -> str:
        """Returns why node-storage would reject a PVC that no existing PV matches.

        Otherwise the pod would wait in its binding cycle, without an Event.
        """
        storage_class = self.get_storage_class(pvc_matching.storage_class_of(claim)) or {}
        if claim["spec"].get("volumeName") or storage_class.get("provisioner") != node_storage.DRIVER:
            return ""
        reason = node_storage.unsupported_reason(claim)
        return reason if reason and not self._matching_pvs(claim) else ""

    def _has_delayed_binding(self, claim: Object) -> bool:
        storage_class = self.get_storage_class(pvc_matching.storage_class_of(claim)) or {}
        mode = storage_class.get("volumeBindingMode")
        return mode == "WaitForFirstConsumer" and not claim["spec"].get("volumeName")

    def pvcs_of(self, info: PodInfo) -> list[Object]:
        pvcs = (self.get_pvc(name, info.namespace) for name in info.claims)
        return [claim for claim in pvcs if claim is not None]

    # ---- options for unbound PVCs
    def unbound_claim_options(self, info: PodInfo, table: NodeTable) -> list[ClaimOptions]:
        """Returns the options for each unbound PVC, the largest request first."""
        unbound_pvcs = [claim for claim in self.pvcs_of(info) if not is_pvc_bound(claim)]
        unbound_pvcs.sort(key=lambda claim: quantity.value(pvc_matching.requested_storage(claim)))
        return [self._claim_options(claim, table) for claim in reversed(unbound_pvcs)]

    def _claim_options(self, claim: Object, table: NodeTable) -> ClaimOptions:
        storage_class = self.get_storage_class(pvc_matching.storage_class_of(claim)) or {}
        driver = self.get_csi_driver(str(storage_class.get("provisioner") or ""))
        capacity_mask, capacity = storage_capacity.nodes_with_capacity(
            claim, storage_class, driver, self.list_storage_capacities, table
        )
        provisionable_mask = np.zeros(len(table.live_rows_mask), dtype=np.bool_)
        if storage_class.get("provisioner") not in (None, "", pvc_matching.NO_PROVISIONER):
            provisionable_mask = topology_mask(storage_class.get("allowedTopologies") or (), table)
        selected_node = self.assumed_node_by_pvc.get(key_of(claim)) or annotations_of(claim).get(
            pvc_matching.SELECTED_NODE
        )
        if selected_node:
            # The volume is already being provisioned for that node, and may have used up its capacity.
            selected_mask = np.zeros(len(table.live_rows_mask), dtype=np.bool_)
            if selected_node in table.row_by_node_name:
                selected_mask[table.row_by_node_name[selected_node]] = True
            return ClaimOptions(claim, {}, selected_mask & provisionable_mask, selected_mask | True, capacity)
        free_pvs_by_row: dict[int, list[Object]] = {}
        for volume in self._matching_pvs(claim):
            for row in np.flatnonzero(node_affinity_mask(volume, table) & table.live_rows_mask):
                free_pvs_by_row.setdefault(int(row), []).append(volume)
        return ClaimOptions(claim, free_pvs_by_row, provisionable_mask, capacity_mask, capacity)

    def _matching_pvs(self, claim: Object) -> list[Object]:
        """Returns the PVs that could be bound to the PVC, the smallest first.

        A PV that is pre-bound to the PVC, or was chosen for another of its pods, is the only candidate.
        """
        volumes = list(self.list_pvs())
        reserved_pv = self.reserved_pv_by_pvc.get(key_of(claim))
        for volume in volumes:
            is_prebound = pvc_matching.is_claimed_by(volume, claim) or name_of(volume) == reserved_pv
            if is_prebound and pvc_matching.matches_pvc(volume, claim):
                return [volume]
        free_pvs = pvc_matching.available_volumes(claim, volumes)
        return sorted(
            (pv for pv in free_pvs if name_of(pv) not in self.reserved_pv_names),
            key=pvc_matching.size_sort_key,
        )


def plan_for_node(row: int, offers: Sequence[ClaimOptions]) -> Plan | None:
    """Returns the plan for one node, or None if some PVC cannot be satisfied there."""
    used_pvs: set[str] = set()
    bindings: list[tuple[Object, Object]] = []
    to_provision: list[Object] = []
    # The smallest PVC chooses first, and each takes the smallest PV that fits.
    for pvc_option in reversed(offers):
        volume = next((pv for pv in pvc_option.free.get(row, ()) if name_of(pv) not in used_pvs), None)
        if volume is not None:
            used_pvs.add(name_of(volume))
            bindings.append((pvc_option.claim, volume))
        elif pvc_option.makeable[row] and pvc_option.roomy[row]:
            to_provision.append(pvc_option.claim)
        else:
            return None
    return Plan(tuple(bindings), tuple(to_provision))


def is_pvc_bound(claim: Object) -> bool:
    return bool(claim["spec"].get("volumeName")) and pvc_matching.BIND_COMPLETED in annotations_of(claim)


def ephemeral_pvc_names(info: PodInfo) -> set[str]:
    volumes = (info.pod.get("spec") or {}).get("volumes") or ()
    return {f"{info.name}-{volume['name']}" for volume in volumes if "ephemeral" in volume}
