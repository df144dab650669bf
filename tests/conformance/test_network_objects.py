"""Source: test/e2e/network/endpointslicemirroring.go, test/e2e/architecture/conformance.go."""

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Cluster, Namespace
from tests.e2e.cluster import eventually


def _make_endpoints(name: str, address: str, port: int) -> Object:
    subset = {"addresses": [{"ip": address}], "ports": [{"name": "http", "port": port, "protocol": "TCP"}]}
    return {"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": name}, "subsets": [subset]}


@pytest.mark.conformance(
    "[sig-network] EndpointSliceMirroring should mirror a custom Endpoints resource through create update "
    "and delete"
)
def test_custom_endpoints_get_mirrored_endpoint_slice(namespace: Namespace) -> None:
    spec = {"ports": [{"name": "http", "port": 80}]}
    namespace.create({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "by-hand"}, "spec": spec})
    slices = namespace.path("discovery.k8s.io/v1", "endpointslices")

    def mirrored_endpoints() -> list[tuple[str, int]]:
        items = namespace.api.get(slices, labelSelector="kubernetes.io/service-name=by-hand")["items"]
        return [(item["endpoints"][0]["addresses"][0], item["ports"][0]["port"]) for item in items]

    endpoints = _make_endpoints("by-hand", "10.1.2.3", 80)
    namespace.create(endpoints)
    eventually(mirrored_endpoints, lambda actual: actual == [("10.1.2.3", 80)], what="the slice")

    def edit(obj: Object) -> None:
        obj["subsets"] = _make_endpoints("by-hand", "10.2.3.4", 9090)["subsets"]

    namespace.api.update_with_retry(namespace.path_of(endpoints), edit)
    eventually(mirrored_endpoints, lambda actual: actual == [("10.2.3.4", 9090)], what="the slice changed")
    namespace.api.delete(namespace.path_of(endpoints))
    eventually(lambda: mirrored_endpoints() == [], what="the slice gone")


@pytest.mark.conformance("[sig-architecture] Conformance Tests should have at least two untainted nodes")
def test_cluster_has_at_least_two_untainted_nodes(cluster: Cluster) -> None:
    assert len(cluster.nodes()) >= 2
