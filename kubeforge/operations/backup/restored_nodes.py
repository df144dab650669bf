"""The Node objects after a restore: the backup's metadata, on the machines as they are now; pure.

A machine's pod network is set up for its present podCIDR, and its taints come from the present inventory. The
backup may be of other machines with the same names.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping, Sequence

from control_plane.api.meta import Object
from kubeforge.config import families

_CIDRS = ("podCIDR", "podCIDRs")
_CONDITIONS = "node.kubernetes.io/"
_ROLES = "node-role.kubernetes.io/"
_OF_MACHINES = (_CONDITIONS, _ROLES, "node.cloudprovider.kubernetes.io/")
"""Taints that Kubernetes or KubeForge put on the old machine."""


def stored(live: Object) -> Object:
    """Return a Node from the API as the datastore holds it."""
    metadata = {key: value for key, value in live["metadata"].items() if key != "resourceVersion"}
    return {"apiVersion": "v1", "kind": "Node", **live, "metadata": metadata}


def of_same_cluster(saved: Object, live: Object | None) -> Object:
    """Return the saved Node, with another podCIDR if the machine has joined again since."""
    now = {name: live["spec"][name] for name in _CIDRS if name in live["spec"]} if live else {}
    spec = saved.get("spec") or {}
    return saved if now.items() <= spec.items() else {**saved, "spec": spec | now}


def of_other_cluster(
    saved: Object, live: Object | None, taints: Sequence[Mapping[str, str]] | None, pod_cidr: families.Network
) -> Object | None:
    """Return the Node for the new machine, or None if it has to register again.

    `live` is its Node before the restore and `taints` are the inventory's; either is None if unknown.
    """
    metadata, spec = dict(saved["metadata"]), saved.get("spec") or {}
    if labels := metadata.get("labels"):
        metadata["labels"] = {key: value for key, value in labels.items() if not key.startswith(_ROLES)}
    if live is not None:
        for part in ("labels", "annotations"):
            metadata[part] = (metadata.get(part) or {}) | (live["metadata"].get(part) or {})
        return stored(live) | {"metadata": metadata}
    if spec.get("providerID"):
        return None  # the cloud controller initializes only newly registered nodes
    kept = {name: value for name, value in spec.items() if name not in (*_CIDRS, "taints", "unschedulable")}
    if spec.get("podCIDR") and _is_within(spec["podCIDR"], pod_cidr):
        kept |= {name: spec[name] for name in _CIDRS if name in spec}
    if wanted := list(_custom_taints(saved) if taints is None else map(dict, taints)):
        kept["taints"] = wanted
    return {**saved, "metadata": metadata, "spec": kept, "status": {}}


def dropped(saved: Object, new: Object | None) -> Iterator[str]:
    """Yield what users had set on the saved Node and may want on the new one."""
    name, now = saved["metadata"]["name"], (new or {}).get("spec") or {}
    kept = {_shown(taint) for taint in now.get("taints") or ()}
    if lost := [text for taint in _custom_taints(saved) if (text := _shown(taint)) not in kept]:
        yield f"{name} lacks the old node's taints; to set them: kubectl taint node {name} {' '.join(lost)}"
    if (saved.get("spec") or {}).get("unschedulable") and not now.get("unschedulable"):
        yield f"{name} was cordoned in the old cluster, and is not here"


def _custom_taints(node: Object) -> Iterator[Object]:
    taints = (node.get("spec") or {}).get("taints") or ()
    return (taint for taint in taints if not taint["key"].startswith(_OF_MACHINES))


def _shown(taint: Object) -> str:
    value = f"={taint['value']}" if taint.get("value") else ""
    return f"{taint['key']}{value}:{taint.get('effect', '')}"


def _is_within(text: str, network: families.Network) -> bool:
    found = ipaddress.ip_network(text)
    return found.version == network.version and found.network_address in network
