"""The Node informer that all parts of kube-network share.

Every node watches all others, so the cost of a change grows with the cluster. Heartbeats are therefore left
out.
"""

from control_plane.api import node_addresses
from control_plane.api.meta import Object, annotations_of
from control_plane.api.resources import NODES
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.node.network import ipsec, wireguard
from control_plane.node.network.vrrp import EXCLUDED


def shared_node_informer(informers: SharedInformerFactory) -> Informer:
    return informers.informer(NODES, transform=_strip_node, skip_routine=True)


def _strip_node(node: Object) -> Object:
    """Strips a Node down to the fields that kube-network reads, because its status is large."""
    meta = node.get("metadata") or {}
    spec, status = node.get("spec") or {}, node.get("status") or {}
    ready_conditions = [
        condition for condition in status.get("conditions") or () if condition.get("type") == "Ready"
    ]
    return {
        "metadata": {
            **{key: meta.get(key) for key in ("name", "uid", "resourceVersion", "deletionTimestamp")},
            "labels": {
                key: value
                for key, value in (meta.get("labels") or {}).items()
                if key == EXCLUDED or key.startswith(node_addresses.PREVIOUS_POD_CIDR)
            },
            "annotations": {
                name: value
                for name, value in annotations_of(node).items()
                if name in (wireguard.ANNOTATION, ipsec.ANNOTATION)
            },
        },
        "spec": {"podCIDRs": list(node_addresses.pod_cidrs(node)), "taints": spec.get("taints") or []},
        "status": {
            "addresses": status.get("addresses") or [],
            "conditions": [
                {"type": "Ready", "status": condition.get("status")} for condition in ready_conditions
            ],
        },
    }
