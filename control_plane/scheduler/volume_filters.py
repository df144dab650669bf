"""Filter plugins for volumes: access conflicts, attach limits, binding and zones.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins (volumerestrictions, nodevolumelimits,
volumebinding, volumezone).
"""

from collections import Counter
from collections.abc import Iterator
from typing import Protocol

import numpy as np

from control_plane.api import pvc_matching
from control_plane.api.meta import Object, labels_of
from control_plane.scheduler import node_matching
from control_plane.scheduler.node_table import Mask, NodeTable, Reasons, pvc_user_predicate
from control_plane.scheduler.pod_info import PodInfo
from control_plane.scheduler.volume_topology import node_affinity_mask
from control_plane.scheduler.volumes import Volumes, is_pvc_bound, plan_for_node

_ZONE, _REGION = "topology.kubernetes.io/zone", "topology.kubernetes.io/region"
#: Maps each topology label to its GA equivalent.
_ZONE_LABELS = {
    _ZONE: _ZONE,
    _REGION: _REGION,
    "failure-domain.beta.kubernetes.io/zone": _ZONE,
    "failure-domain.beta.kubernetes.io/region": _REGION,
}


class VolumeView(Protocol):
    """The part of ``filters.View`` that the volume filters read."""

    table: NodeTable
    volumes: Volumes


def filter_volume_restrictions(view: VolumeView, info: PodInfo) -> Reasons:
    """Allows one pod per ReadWriteOncePod PVC, and one pod per node for a writable inline disk."""
    reasons = {"node(s) had no available disk": _disk_conflicts(view, info)} if info.disks else {}
    return reasons | _read_write_once_pod_conflicts(view, info) if info.claims else reasons


def _disk_conflicts(view: VolumeView, info: PodInfo) -> Mask:
    conflicts = np.zeros(len(view.table.live_rows_mask), dtype=np.bool_)
    for row in view.table.row_by_node_name.values():
        conflicts[row] = any(
            target == disk and not (is_read_only and read_only)
            for resident_pod in view.table.pods_by_row[row].values()
            for target, is_read_only in resident_pod.disks
            for disk, read_only in info.disks
        )
    return conflicts


def _read_write_once_pod_conflicts(view: VolumeView, info: PodInfo) -> Reasons:
    in_use_mask = np.zeros(len(view.table.live_rows_mask), dtype=np.bool_)
    for name in info.claims:
        claim = view.volumes.get_pvc(name, info.namespace)
        if claim is not None and "ReadWriteOncePod" in (claim["spec"].get("accessModes") or ()):
            key = f"claim {info.namespace}/{name}"
            if view.table.pod_counter(key, pvc_user_predicate(info.namespace, name)).counts.any():
                in_use_mask[:] = True
    reason = (
        "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode "
        "already in-use by another pod"
    )
    return {reason: in_use_mask}


def filter_node_volume_limits(view: VolumeView, info: PodInfo) -> Reasons:
    """Enforces the volume limit for each driver in a node's CSINode."""
    pod_volumes = dict(_pod_csi_volumes(view.volumes, info))
    if not pod_volumes:
        return {}
    table = view.table
    full_mask = np.zeros(len(table.live_rows_mask), dtype=np.bool_)
    reasons: Reasons = {"node(s) exceed max volume count": full_mask}
    for name, row in table.row_by_node_name.items():
        by_name = {entry["name"]: entry for entry in _csi_node_drivers(view.volumes.get_csi_node(name))}
        for driver in set(pod_volumes.values()) - set(by_name):
            if ((view.volumes.get_csi_driver(driver) or {}).get("spec") or {}).get(
                "preventPodSchedulingIfMissing"
            ):
                text = f"{driver} CSI driver is not installed on the node"
                reasons.setdefault(text, np.zeros(len(table.live_rows_mask), dtype=np.bool_))[row] = True
        limits = {
            driver: int(entry["allocatable"]["count"])
            for driver, entry in by_name.items()
            if driver in pod_volumes.values() and (entry.get("allocatable") or {}).get("count") is not None
        }
        if limits:
            attached_volumes = dict(_attached_volumes(view, name, row))
            counts_with_pod = Counter((attached_volumes | pod_volumes).values())
            full_mask[row] = any(
                counts_with_pod[driver] > limit
                and counts_with_pod[driver] > Counter(attached_volumes.values())[driver]
                for driver, limit in limits.items()
            )
    return reasons


def _csi_node_drivers(csi_node: Object | None) -> list[Object]:
    return ((csi_node or {}).get("spec") or {}).get("drivers") or []


def _pod_csi_volumes(volumes: Volumes, info: PodInfo) -> Iterator[tuple[str, str]]:
    """Yields a volume ID and driver for each PVC. An unprovisioned volume is identified by its PVC."""
    for claim in volumes.pvcs_of(info):
        volume = volumes.get_pv(str(claim["spec"].get("volumeName") or "")) if is_pvc_bound(claim) else None
        if volume is not None:
            source = volume["spec"].get("csi")
            if source:
                yield f"{source['driver']}/{source['volumeHandle']}", source["driver"]
        else:
            storage_class = volumes.get_storage_class(pvc_matching.storage_class_of(claim)) or {}
            driver = storage_class.get("provisioner")
            if driver and driver != pvc_matching.NO_PROVISIONER:
                yield f"{driver}/{info.namespace}/{claim['metadata']['name']}", driver


def _attached_volumes(view: VolumeView, node: str, row: int) -> Iterator[tuple[str, str]]:
    """Yields the volumes that a node's pods use or that are still attached to it."""
    for resident_pod in view.table.pods_by_row[row].values():
        if resident_pod.claims:
            yield from _pod_csi_volumes(view.volumes, resident_pod)
    for attachment in view.volumes.list_volume_attachments(node):
        name = (attachment["spec"].get("source") or {}).get("persistentVolumeName") or ""
        source = ((view.volumes.get_pv(name) or {}).get("spec") or {}).get("csi")
        if source:
            yield f"{source['driver']}/{source['volumeHandle']}", source["driver"]


def filter_volume_binding(view: VolumeView, info: PodInfo) -> Reasons:
    """Requires that bound PVs are accessible and unbound PVCs can be matched or provisioned."""
    table, volumes = view.table, view.volumes
    if not info.claims:
        return {}
    size = len(table.live_rows_mask)
    affinity_conflict, missing_pv = np.zeros(size, dtype=np.bool_), np.zeros(size, dtype=np.bool_)
    for claim in volumes.pvcs_of(info):
        if is_pvc_bound(claim):
            volume = volumes.get_pv(str(claim["spec"]["volumeName"]))
            if volume is None:
                missing_pv[:] = True
            else:
                affinity_conflict |= ~node_affinity_mask(volume, table)
    reasons: Reasons = {
        "node(s) didn't match PersistentVolume's node affinity": affinity_conflict,
        "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)": missing_pv,
    }
    pvc_options = volumes.unbound_claim_options(info, table)
    if pvc_options:
        no_volume_mask, no_capacity_mask = np.zeros(size, dtype=np.bool_), np.zeros(size, dtype=np.bool_)
        if any(pvc_option.free for pvc_option in pvc_options):
            for row in table.row_by_node_name.values():
                no_volume_mask[row] = plan_for_node(row, pvc_options) is None
        else:
            for pvc_option in pvc_options:
                no_volume_mask |= ~(pvc_option.makeable & pvc_option.roomy)
        for pvc_option in pvc_options:
            no_capacity_mask |= pvc_option.makeable & ~pvc_option.roomy
        reasons["node(s) didn't find available persistent volumes to bind"] = (
            no_volume_mask & ~no_capacity_mask
        )
        reasons["node(s) did not have enough free storage"] = no_volume_mask & no_capacity_mask
    return reasons


def filter_volume_zone(view: VolumeView, info: PodInfo) -> Reasons:
    """Restricts a pod to the zones and regions in the labels of its PVs.

    A node without any topology label passes, because single-zone clusters often have none. A node without
    a PV's beta label is matched by its GA label.
    """
    if not info.claims:
        return {}
    table = view.table
    conflict: Mask = np.zeros(len(table.live_rows_mask), dtype=np.bool_)
    for claim in view.volumes.pvcs_of(info):
        volume = view.volumes.get_pv(str(claim["spec"].get("volumeName") or ""))
        labels = labels_of(volume or {})
        for key, ga_key in _ZONE_LABELS.items():
            zones = labels.get(key, "").split("__")
            if all(zones):  # As upstream, a label with an empty entry is ignored.
                conflict |= ~np.where(
                    table.label_column(key).codes >= 0,
                    _label_in_mask(table, key, zones),
                    _label_in_mask(table, ga_key, zones),
                )
    if conflict.any():
        conflict &= np.any([table.label_column(key).codes >= 0 for key in _ZONE_LABELS], axis=0)
    return {"node(s) had no available volume zone": conflict}


def _label_in_mask(table: NodeTable, key: str, values: list[str]) -> Mask:
    return node_matching.match_expression_mask({"key": key, "operator": "In", "values": values}, table)
