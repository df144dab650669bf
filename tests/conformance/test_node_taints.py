"""Pods are evicted from nodes that get a NoExecute taint. Source: test/e2e/node/taints.go."""

import contextlib
from collections.abc import Iterator

import pytest

from tests.conformance.conftest import Cluster, Namespace, unique_name
from tests.e2e.cluster import Object, idle_pod

pytestmark = pytest.mark.serial
_MANAGER = "[sig-node] NoExecuteTaintManager"
_KEY = "kubernetes.io/e2e-evict-taint-key"


def _tolerating_pod(name: str, node: str, seconds: int) -> Object:
    tolerated = {"key": _KEY, "value": "evictTaintVal", "effect": "NoExecute", "tolerationSeconds": seconds}
    return idle_pod(name, nodeName=node, tolerations=[tolerated])


@contextlib.contextmanager
def _tainted_node(cluster: Cluster, node: str) -> Iterator[None]:
    path = f"/api/v1/nodes/{node}"
    taint = {"key": _KEY, "value": "evictTaintVal", "effect": "NoExecute"}
    cluster.api.update_with_retry(path, lambda obj: obj["spec"].setdefault("taints", []).append(taint))
    try:
        yield
    finally:
        cluster.api.update_with_retry(
            path,
            lambda obj: obj["spec"].update(taints=[t for t in obj["spec"]["taints"] if t["key"] != _KEY]),
        )


@pytest.mark.conformance(
    f"{_MANAGER} Single Pod removing taint cancels eviction",
    f"{_MANAGER} Multiple Pods evicts pods with minTolerationSeconds",
)
def test_pods_are_evicted_after_toleration_seconds_unless_taint_is_removed(
    shared: Namespace, cluster: Cluster
) -> None:
    node = cluster.nodes()[0]["metadata"]["name"]
    short_lived, long_lived, saved = (unique_name(name) for name in ("soon", "later", "saved"))
    for name, seconds in ((short_lived, 1), (long_lived, 2), (saved, 6)):
        shared.make("v1", "pods", _tolerating_pod(name, node, seconds))
    for name in (short_lived, long_lived, saved):
        shared.wait_for_pod_phase(name)
    with _tainted_node(cluster, node):
        shared.wait_for_deletion(shared.path("v1", "pods", short_lived))
        shared.wait_for_deletion(shared.path("v1", "pods", long_lived))
        assert "deletionTimestamp" not in shared.pod(saved)["metadata"]
    # A deadline of a pod is the clock: when it is over, so would be the toleration.
    shared.run(idle_pod(unique_name("clock"), activeDeadlineSeconds=6), "Failed")
    assert "deletionTimestamp" not in shared.pod(saved)["metadata"]
    assert shared.pod(saved)["status"]["phase"] == "Running"
