"""Nodes and Services as a cluster has them, for the tests of every cloud."""

from typing import Any

from control_plane.api.meta import Object
from control_plane.api.resources import NODES
from tests.component.cloud_controller_manager.conftest import Cloud

UNINITIALIZED = {
    "key": "node.cloudprovider.kubernetes.io/uninitialized",
    "value": "true",
    "effect": "NoSchedule",
}
FINALIZER = "service.kubernetes.io/load-balancer-cleanup"


async def register_node(cloud: Cloud, name: str, network: str = "", *, provider_id: str = "") -> Object:
    """A node as a kubelet with ``--cloud-provider=external`` registers it."""
    node: Object = {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name},
        "spec": {"taints": [UNINITIALIZED, {"key": "mine", "effect": "NoSchedule"}]},
        "status": {"addresses": [{"type": "Hostname", "address": name}]},
    }
    if provider_id:
        node["spec"]["providerID"] = provider_id
    if network:
        node["spec"] |= {"podCIDR": network, "podCIDRs": [network]}
    await cloud.client.create(NODES, node)
    status = {"status": {"addresses": [{"type": "Hostname", "address": name}]}}
    return await cloud.client.patch(NODES, name, status, subresource="status")


def node_if_initialized(node: Object | None) -> Object | None:
    """Waits until the node's taint is removed, and returns the node."""
    if node is None or not node["spec"].get("providerID"):
        return None
    return None if UNINITIALIZED in node["spec"].get("taints", ()) else node


async def set_ready(cloud: Cloud, name: str, status: str) -> None:
    condition = {"type": "Ready", "status": status, "reason": "Test", "message": ""}
    await cloud.client.patch(
        NODES,
        name,
        {"status": {"conditions": [condition]}},
        patch_type="application/strategic-merge-patch+json",
        subresource="status",
    )


def service(name: str, annotations: dict[str, str] | None = None, **spec: Any) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "annotations": annotations or {}},
        "spec": {
            "type": "LoadBalancer",
            "selector": {"app": name},
            "ports": [{"name": "http", "port": 80, "targetPort": 8080}],
            **spec,
        },
    }


def load_balancer_address(obj: Object | None) -> str:
    """Waits for a Service's load balancer and returns its address."""
    entries = ((obj or {}).get("status") or {}).get("loadBalancer", {}).get("ingress") or [{}]
    return str(entries[0].get("ip") or "")
