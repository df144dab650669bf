"""Resolving Services to addresses."""

from typing import Any, cast

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.storage.interface import Store
from control_plane.apiserver.webhook import resolver
from tests.unit.control_plane.apiserver.fake_store import FakeStore

PORTS = [{"name": "https", "port": 443}, {"name": "other", "port": 8443}]


def endpoint_slice(
    name: str, service: str, port: str, number: int, *addresses: str, ready: bool = True
) -> dict[str, Any]:
    return {
        "metadata": {"name": name, "namespace": "ns", "labels": {"kubernetes.io/service-name": service}},
        "ports": [{"name": port, "port": number}],
        "endpoints": [{"addresses": list(addresses), "conditions": {"ready": ready}}],
    }


@pytest.fixture
def store() -> Store:
    fake = FakeStore()

    def service(name: str, **spec: Any) -> None:
        fake.put("services/specs", {"metadata": {"name": name, "namespace": "ns"}, "spec": spec})

    service("plain", type="ClusterIP", clusterIP="10.0.0.1", ports=PORTS)
    service("headless", type="ClusterIP", clusterIP="None", ports=PORTS)
    service("outside", type="ExternalName", externalName="example.com")
    service("balanced", type="LoadBalancer", clusterIP="fd00::1", ports=PORTS)
    fake.put("endpointslices", endpoint_slice("a", "plain", "https", 9443, "10.1.0.1"))
    fake.put("endpointslices", endpoint_slice("b", "plain", "https", 9443, "10.1.0.2", ready=False))
    fake.put("endpointslices", endpoint_slice("c", "plain", "other", 1, "10.1.0.3"))
    fake.put("endpointslices", endpoint_slice("d", "elsewhere", "https", 1, "10.1.0.4"))
    return cast(Store, fake)


@pytest.mark.parametrize(
    ("endpoints", "name", "port", "place"),
    [
        pytest.param(False, "plain", 443, ("10.0.0.1", 443), id="cluster-ip"),
        pytest.param(False, "balanced", 8443, ("fd00::1", 8443), id="load-balancer"),
        pytest.param(False, "outside", 7, ("example.com", 7), id="external-name"),
        pytest.param(True, "plain", 443, ("10.1.0.1", 9443), id="ready-endpoint"),
        pytest.param(True, "plain", 8443, ("10.1.0.3", 1), id="endpoint-of-the-port"),
    ],
)
def test_service_resolves_to_expected_address(
    store: Store, endpoints: bool, name: str, port: int, place: tuple[str, int]
) -> None:
    assert resolver.StoreResolver(store, endpoints=endpoints).resolve("ns", name, port) == place


@pytest.mark.parametrize(
    ("endpoints", "name", "port", "code", "message"),
    [
        pytest.param(False, "lost", 443, 404, 'service "lost" not found', id="none"),
        pytest.param(False, "plain", 1, 503, 'no service port 1 found for service "plain"', id="port"),
        pytest.param(
            False, "headless", 443, 500, 'cannot route to service with ClusterIP "None"', id="headless"
        ),
        pytest.param(True, "outside", 443, 500, 'unsupported service type "ExternalName"', id="type"),
        pytest.param(
            True, "balanced", 443, 503, 'no endpoints available for service "balanced"', id="no-endpoints"
        ),
    ],
)
def test_unresolvable_service_gives_status_error(
    store: Store, endpoints: bool, name: str, port: int, code: int, message: str
) -> None:
    with pytest.raises(StatusError) as raised:
        resolver.StoreResolver(store, endpoints=endpoints).resolve("ns", name, port)
    assert (raised.value.code, raised.value.message) == (code, message)


def test_kubernetes_service_resolves_to_loopback(store: Store) -> None:
    loopback_resolver = resolver.StoreResolver(store, loopback=("127.0.0.1", 6443))
    assert loopback_resolver.resolve("default", "kubernetes", 443) == ("127.0.0.1", 6443)


def test_an_endpoint_port_without_a_number_is_skipped(store: Store) -> None:
    unnumbered = endpoint_slice("0", "plain", "https", 0, "10.1.0.5") | {"ports": [{"name": "https"}]}
    cast(FakeStore, store).put("endpointslices", unnumbered)
    assert resolver.StoreResolver(store, endpoints=True).resolve("ns", "plain", 443) == ("10.1.0.1", 9443)
    assert resolver.has_ready_endpoint(store, "ns", "plain", "https")
