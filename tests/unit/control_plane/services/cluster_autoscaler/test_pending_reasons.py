"""Why pods are pending, for each node, with the scheduler's own messages."""

from typing import Any

from control_plane.services.cluster_autoscaler import reasons
from control_plane.services.cluster_autoscaler.simulation import Cluster


def node(name: str, cpu: str, **spec: Any) -> dict[str, Any]:
    allocatable = {"cpu": cpu, "memory": "8Gi", "pods": "110"}
    return {"metadata": {"name": name}, "spec": spec, "status": {"allocatable": allocatable}}


def pod(name: str, cpu: str, created: str = "2026-12-21T08:00:00Z", **spec: Any) -> dict[str, Any]:
    metadata = {"name": name, "namespace": "shop", "uid": name, "creationTimestamp": created}
    containers = [{"name": "c", "image": "c", "resources": {"requests": {"cpu": cpu}}}]
    return {"metadata": metadata, "spec": {"containers": containers, **spec}, "status": {"phase": "Pending"}}


def test_all_filter_failures_are_reported_per_node() -> None:
    taint = {"key": "dedicated", "value": "batch", "effect": "NoSchedule"}
    nodes = [node("small", "2", taints=[taint]), node("full", "4"), node("free", "4")]
    pods = [pod("there", "3", nodeName="full"), pod("waits", "3")]
    explanations = reasons.explain_pending_pods(Cluster(nodes=nodes, pods=pods))
    assert explanations.everywhere == {}
    assert explanations.nodes == {
        "waits": {
            "small": ("node(s) had untolerated taint(s)", "Insufficient cpu"),
            "full": ("Insufficient cpu",),
            "free": (),
        }
    }


def test_pending_pods_are_listed_oldest_first_without_terminating_or_finished() -> None:
    terminating = pod("leaves", "1")
    terminating["metadata"]["deletionTimestamp"] = "2026-12-21T08:00:00Z"
    finished = pod("ended", "1")
    finished["status"]["phase"] = "Failed"
    pending = reasons.unschedulable_pods(
        [pod("new", "1", "2026-12-21T09:00:00Z"), terminating, finished, pod("old", "1")]
    )
    assert [item["metadata"]["name"] for item in pending] == ["old", "new"]
