"""Endpoints and EndpointSlices follow Services and their pods.

Source: test/e2e/network/{service,endpointslice,endpointslicemirroring,endpoints}.go.
"""

import pytest

from tests.conformance.conftest import Namespace, unique_name
from tests.e2e.cluster import Object, container, eventually, pod, service

conformance = pytest.mark.conformance
_SLICES = "discovery.k8s.io/v1"
type Found = set[tuple[str, int]]


def _server_pod(name: str, *ports: int, **labels: str) -> Object:
    """A pod with a container for each port."""
    servers = [
        {
            **container("testserver", "http", str(port), ports=[{"containerPort": port}]),
            "name": f"port-{port}",
        }
        for port in ports
    ]
    return pod(name, *servers, labels=labels)


def _endpoints_addresses(namespace: Namespace, name: str) -> Found | None:
    response = namespace.api.request("GET", namespace.path("v1", "endpoints", name))
    if response.status == 404:
        return None
    return {
        (address["ip"], port["port"])
        for subset in response.json.get("subsets") or ()
        for address in subset.get("addresses") or ()
        for port in subset["ports"]
    }


def _list_endpoint_slices(namespace: Namespace, name: str) -> list[Object]:
    selector = f"kubernetes.io/service-name={name}"
    items: list[Object] = namespace.api.get(
        namespace.path(_SLICES, "endpointslices"), labelSelector=selector
    )["items"]
    return items


def _endpoint_slice_addresses(namespace: Namespace, name: str) -> Found | None:
    slices = _list_endpoint_slices(namespace, name)
    if not slices:
        return None
    return {
        (address, port["port"])
        for endpoint_slice in slices
        for endpoint in endpoint_slice.get("endpoints") or ()
        for address in endpoint["addresses"]
        for port in endpoint_slice.get("ports") or ()
        if endpoint["conditions"]["ready"]
    }


def _wait_for_endpoints(namespace: Namespace, name: str, expected_value: Found | None) -> None:
    for getter in (_endpoints_addresses, _endpoint_slice_addresses):
        eventually(
            lambda getter=getter: getter(namespace, name),
            lambda actual: actual == expected_value,
            what=f"{name}: {expected_value}",
        )


@conformance(
    "[sig-network] Services should serve a basic endpoint from pods",
    "[sig-network] Services should serve multiport endpoints from pods",
    "[sig-network] EndpointSlice should create Endpoints and EndpointSlices for Pods matching a Service",
    "[sig-network] EndpointSlice should create and delete EndpointSlices for a Service with a selector that matches no pods",
    "[sig-network] EndpointsController should create Endpoints for Pods matching a Service",
    "[sig-network] EndpointsController should create and delete Endpoints for a Service with a selector that matches no pods",
)
def test_endpoints_track_ready_pods_matching_service_selector(shared: Namespace) -> None:
    name = unique_name("endpoints")
    ports = [
        {"name": "first", "port": 80, "targetPort": "named"},
        {"name": "second", "port": 81, "targetPort": 8101},
    ]
    shared.make("v1", "services", service(name, ports=ports))
    _wait_for_endpoints(shared, name, set())
    first, second = _server_pod(f"{name}-1", 8100, app=name), _server_pod(f"{name}-2", 8101, app=name)
    first["spec"]["containers"][0]["ports"][0]["name"] = "named"
    first_ip = shared.run(first)["status"]["podIP"]
    _wait_for_endpoints(shared, name, {(first_ip, 8100), (first_ip, 8101)})
    second_ip = shared.run(second)["status"]["podIP"]
    # The second pod has no port "named".
    _wait_for_endpoints(shared, name, {(first_ip, 8100), (first_ip, 8101), (second_ip, 8101)})
    (slice_,) = [
        endpoint_slice
        for endpoint_slice in _list_endpoint_slices(shared, name)
        if len(endpoint_slice["ports"]) == 2
    ]
    (endpoint,) = slice_["endpoints"]
    assert endpoint["targetRef"]["name"] == f"{name}-1"
    assert endpoint["conditions"] == {"ready": True, "serving": True, "terminating": False}
    assert endpoint["nodeName"] == shared.pod(f"{name}-1")["spec"]["nodeName"]
    shared.api.delete(shared.path("v1", "pods", f"{name}-1"))
    _wait_for_endpoints(shared, name, {(second_ip, 8101)})
    shared.api.delete(shared.path("v1", "pods", f"{name}-2"))
    _wait_for_endpoints(shared, name, set())
    shared.api.delete(shared.path("v1", "services", name))
    _wait_for_endpoints(shared, name, None)


@conformance(
    "[sig-network] EndpointSliceMirroring should mirror a custom Endpoints resource through create update and delete"
)
def test_custom_endpoints_are_mirrored_to_endpoint_slices(shared: Namespace) -> None:
    name = unique_name("mirrored")
    body = service(name)
    del body["spec"]["selector"]
    shared.make("v1", "services", body)
    path = shared.path("v1", "endpoints", name)

    def subsets(address: str) -> list[Object]:
        return [{"addresses": [{"ip": address}], "ports": [{"port": 80}]}]

    shared.make("v1", "endpoints", {"metadata": {"name": name}, "subsets": subsets("10.1.2.3")})
    eventually(
        lambda: _endpoint_slice_addresses(shared, name),
        lambda actual: actual == {("10.1.2.3", 80)},
        what="a mirror",
    )
    (mirror,) = _list_endpoint_slices(shared, name)
    assert mirror["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"] == (
        "endpointslicemirroring-controller.k8s.io"
    )
    shared.api.patch(path, {"subsets": subsets("10.2.3.4")})
    eventually(
        lambda: _endpoint_slice_addresses(shared, name),
        lambda actual: actual == {("10.2.3.4", 80)},
        what="its update",
    )
    shared.api.delete(path)
    eventually(
        lambda: _list_endpoint_slices(shared, name), lambda actual: not actual, what="the mirror's end"
    )


@conformance(
    "[sig-network] EndpointSlice should support a Service with multiple endpoint IPs specified in multiple EndpointSlices",
    "[sig-network] EndpointSlice should support a Service with multiple ports specified in multiple EndpointSlices",
)
def test_custom_endpoint_slices_route_service_traffic(shared: Namespace) -> None:
    name = unique_name("slices")
    first_ip = shared.run(_server_pod(f"{name}-1", 8090, 9090))["status"]["podIP"]
    second_ip = shared.run(_server_pod(f"{name}-2", 9090))["status"]["podIP"]
    for kind, targets in (
        ("ports", ((first_ip, 8090), (first_ip, 9090))),
        ("addresses", ((first_ip, 8090), (second_ip, 9090))),
    ):
        service_name = f"{name}-{kind}"
        ports = [{"name": f"port{port}", "port": port} for _, port in targets]
        body = service(service_name, ports=ports)
        del body["spec"]["selector"]
        address = shared.make("v1", "services", body)["spec"]["clusterIP"]
        for target, port in targets:
            metadata = {
                "name": f"{service_name}-{port}",
                "labels": {"kubernetes.io/service-name": service_name},
            }
            endpoints = [{"addresses": [target], "conditions": {"ready": True}}]
            slice_base = {"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}
            slice_base["ports"] = [{"name": f"port{port}", "port": port, "protocol": "TCP"}]
            shared.make(_SLICES, "endpointslices", slice_base)
        for target, port in targets:
            expected = f"{name}-1" if target == first_ip else f"{name}-2"
            command = f"httpget -T 2 -qO- http://{address}:{port}/ || true"
            eventually(
                lambda command=command: shared.execute(f"{name}-2", "sh", "-c", command).strip(),
                lambda actual, expected=expected: actual == expected,
                what=f"{service_name}:{port} from {expected}",
            )
