"""Commands for test pods, and readers of their status."""

from typing import Any

import grpc

from tests.component.kubelet.node_machine import Node

SLEEP = ["sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.2; done"]


def call_pod_resources_api(node: Node, method: str, request: Any, response_type: Any) -> Any:
    """Queries the kubelet as a monitoring agent does."""
    with grpc.insecure_channel(f"unix://{node.folder}/kubelet/pod-resources/kubelet.sock") as channel:
        call = channel.unary_unary(
            f"/v1.PodResourcesLister/{method}", type(request).SerializeToString, response_type.FromString
        )
        return call(request, timeout=10)


def pod_condition(pod: dict[str, Any], kind: str) -> dict[str, Any]:
    return next((entry for entry in pod["status"].get("conditions", ()) if entry["type"] == kind), {})


def shell(script: str) -> list[str]:
    return ["sh", "-c", script]


def container_statuses(pod: dict[str, Any], field: str = "containerStatuses") -> list[dict[str, Any]]:
    return pod["status"].get(field, [])  # type: ignore[no-any-return]
