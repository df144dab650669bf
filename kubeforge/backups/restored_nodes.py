"""The Node objects after a restore: the backup's metadata, on the machines as they are now; pure.

A machine's pod network is set up for its present podCIDR, and its taints come from the present inventory. The
backup may be of other machines with the same names.
"""

import ipaddress
from collections.abc import Iterator, Mapping, Sequence

from control_plane.api import node_addresses
from control_plane.api.meta import Object
from kubeforge.config import families, network_plugins
from kubeforge.workloads import drain

_CIDRS = ("podCIDR", "podCIDRs")
_CONDITION_TAINT_PREFIX = "node.kubernetes.io/"
_ROLE_TAINT_PREFIX = "node-role.kubernetes.io/"
_SYSTEM_TAINT_PREFIXES = (_CONDITION_TAINT_PREFIX, _ROLE_TAINT_PREFIX, "node.cloudprovider.kubernetes.io/")
"""Taints that Kubernetes or KubeForge put on the old machine."""


def to_stored_form(live: Object) -> Object:
    """Return a Node from the API as the datastore holds it."""
    metadata = {key: value for key, value in live["metadata"].items() if key != "resourceVersion"}
    return {"apiVersion": "v1", "kind": "Node", **live, "metadata": metadata}


def restore_for_same_cluster(
    saved: Object, live: Object | None, pod_cidrs: Sequence[families.Network] = ()
) -> Object:
    """Return the saved Node, with another podCIDR if the machine has been given one since.

    If only the backup is known, ranges outside `pod_cidrs` are dropped, so that the node gets new ones.
    """
    saved = _with_present_plugin(_without_previous_ranges(saved), live)
    if pod_cidrs and not all(
        any(_is_cidr_within(text, cidr) for cidr in pod_cidrs) for text in node_addresses.pod_cidrs(saved)
    ):
        saved = {
            **saved,
            "spec": {name: value for name, value in saved["spec"].items() if name not in _CIDRS},
        }
    live_cidrs = {name: live["spec"][name] for name in _CIDRS if name in live["spec"]} if live else {}
    spec = saved.get("spec") or {}
    return saved if live_cidrs.items() <= spec.items() else {**saved, "spec": spec | live_cidrs}


def without_migration_cordon(saved: Object) -> Object:
    """Undo the cordon of a migration that has finished since the backup, because no later run would."""
    annotations = dict(saved["metadata"].get("annotations") or {})
    if (ending := annotations.pop(drain.MIGRATION_ANNOTATION, None)) is None:
        return saved
    spec = dict(saved.get("spec") or {})
    if ending == drain.UNCORDON:
        spec.pop("unschedulable", None)
    return {**saved, "metadata": {**saved["metadata"], "annotations": annotations}, "spec": spec}


def _with_present_plugin(saved: Object, live: Object | None) -> Object:
    """During a change of the CNI plugin, a node that has been switched since the backup stays switched."""
    label, labels = network_plugins.NODE_LABEL, saved["metadata"].get("labels") or {}
    present = (live["metadata"].get("labels") or {}).get(label) if live else None
    if not present or labels.get(label, present) == present:
        return saved
    return {**saved, "metadata": {**saved["metadata"], "labels": labels | {label: present}}}


def _without_previous_ranges(saved: Object) -> Object:
    """A backup from the middle of a change of the pod CIDR lists ranges that other nodes may have by now."""
    labels = saved["metadata"].get("labels") or {}
    kept = {
        key: value for key, value in labels.items() if not key.startswith(node_addresses.PREVIOUS_POD_CIDR)
    }
    return saved if kept == labels else {**saved, "metadata": {**saved["metadata"], "labels": kept}}


def restore_for_other_cluster(
    saved: Object, live: Object | None, taints: Sequence[Mapping[str, str]] | None, pod_cidr: families.Network
) -> Object | None:
    """Return the Node for the new machine, or None if it has to register again.

    `live` is its Node before the restore and `taints` are the inventory's; either is None if unknown.
    """
    metadata, spec = dict(_without_previous_ranges(saved)["metadata"]), saved.get("spec") or {}
    if labels := metadata.get("labels"):
        metadata["labels"] = {
            key: value for key, value in labels.items() if not key.startswith(_ROLE_TAINT_PREFIX)
        }
    if live is not None:
        for metadata_field in ("labels", "annotations"):
            metadata[metadata_field] = (metadata.get(metadata_field) or {}) | (
                live["metadata"].get(metadata_field) or {}
            )
        return to_stored_form(live) | {"metadata": metadata}
    if spec.get("providerID"):
        return None  # the cloud controller initializes only newly registered nodes
    portable_spec = {
        name: value for name, value in spec.items() if name not in (*_CIDRS, "taints", "unschedulable")
    }
    if spec.get("podCIDR") and _is_cidr_within(spec["podCIDR"], pod_cidr):
        portable_spec |= {name: spec[name] for name in _CIDRS if name in spec}
    if custom_taints := list(_custom_taints(saved) if taints is None else map(dict, taints)):
        portable_spec["taints"] = custom_taints
    return {**saved, "metadata": metadata, "spec": portable_spec, "status": {}}


def dropped_node_settings(saved: Object, new: Object | None) -> Iterator[str]:
    """Yield what users had set on the saved Node and may want on the new one."""
    name, new_spec = saved["metadata"]["name"], (new or {}).get("spec") or {}
    current_taints = {_format_taint(taint) for taint in new_spec.get("taints") or ()}
    if lost_taints := [
        text for taint in _custom_taints(saved) if (text := _format_taint(taint)) not in current_taints
    ]:
        yield (
            f"{name} lacks the old node's taints; "
            f"to set them: kubectl taint node {name} {' '.join(lost_taints)}"
        )
    if (saved.get("spec") or {}).get("unschedulable") and not new_spec.get("unschedulable"):
        yield f"{name} was cordoned in the old cluster, and is not here"


def _custom_taints(node: Object) -> Iterator[Object]:
    taints = (node.get("spec") or {}).get("taints") or ()
    return (taint for taint in taints if not taint["key"].startswith(_SYSTEM_TAINT_PREFIXES))


def _format_taint(taint: Object) -> str:
    value = f"={taint['value']}" if taint.get("value") else ""
    return f"{taint['key']}{value}:{taint.get('effect', '')}"


def _is_cidr_within(text: str, network: families.Network) -> bool:
    cidr = ipaddress.ip_network(text)
    return cidr.version == network.version and cidr.network_address in network
