"""API operations on sig-network kinds, and Service operations.

Source: test/e2e/network/{ingress,ingressclass,endpointslice,endpoints,service_cidrs,service,apiserver}.go.
"""

from urllib.parse import urlsplit

import pytest

from tests.conformance.api import Api, api_path
from tests.conformance.conftest import Namespace, unique_name
from tests.conformance.lifecycle import assert_discoverable, check_api_operations
from tests.e2e.cluster import eventually, service

conformance = pytest.mark.conformance
_NETWORKING = "networking.k8s.io/v1"


@conformance("[sig-network] Ingress API should support creating Ingress API operations")
def test_ingress_api_supports_crud(shared: Namespace) -> None:
    assert_discoverable(shared.api, _NETWORKING, "ingresses", "ingresses/status")
    backend = {"service": {"name": "default-backend", "port": {"number": 80}}}
    body = {"apiVersion": _NETWORKING, "kind": "Ingress", "spec": {"defaultBackend": backend}}
    check_api_operations(
        shared.api,
        shared.path(_NETWORKING, "ingresses"),
        body,
        status={"loadBalancer": {"ingress": [{"ip": "169.1.1.1"}]}},
        everywhere=api_path(_NETWORKING, "ingresses"),
    )


@conformance("[sig-network] IngressClass API should support creating IngressClass API operations")
def test_ingress_class_api_supports_crud(api: Api) -> None:
    assert_discoverable(api, _NETWORKING, "ingressclasses")
    body = {
        "apiVersion": _NETWORKING,
        "kind": "IngressClass",
        "spec": {"controller": "example.com/controller"},
    }
    check_api_operations(api, api_path(_NETWORKING, "ingressclasses"), body)


@conformance("[sig-network] EndpointSlice should support creating EndpointSlice API operations")
def test_endpoint_slice_api_supports_crud(shared: Namespace) -> None:
    group = "discovery.k8s.io/v1"
    assert_discoverable(shared.api, group, "endpointslices")
    body = {
        "apiVersion": group,
        "kind": "EndpointSlice",
        "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.1.2.3", "10.4.5.6"]}],
    }
    check_api_operations(
        shared.api, shared.path(group, "endpointslices"), body, everywhere=api_path(group, "endpointslices")
    )


@conformance("[sig-network] Endpoints should test the lifecycle of an Endpoint")
def test_endpoints_api_supports_crud(shared: Namespace) -> None:
    subset = {"addresses": [{"ip": "10.0.0.24"}], "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]}
    body = {"apiVersion": "v1", "kind": "Endpoints", "subsets": [subset]}
    check_api_operations(
        shared.api, shared.path("v1", "endpoints"), body, everywhere=api_path("v1", "endpoints")
    )
    name = unique_name("endpoints")
    shared.make("v1", "endpoints", {**body, "metadata": {"name": name}})
    changed_subset = {**subset, "addresses": [{"ip": "10.0.0.25"}]}
    patched = shared.api.patch(shared.path("v1", "endpoints", name), {"subsets": [changed_subset]})
    assert patched["subsets"] == [changed_subset]


@conformance("[sig-network] ServiceCIDR and IPAddress API should support ServiceCIDR API operations")
def test_service_cidr_api_supports_crud(api: Api) -> None:
    assert_discoverable(api, _NETWORKING, "servicecidrs", "servicecidrs/status")
    default = api.get(api_path(_NETWORKING, "servicecidrs", name="kubernetes"))
    assert {"type": "Ready", "status": "True"}.items() <= default["status"]["conditions"][0].items()
    body = {"apiVersion": _NETWORKING, "kind": "ServiceCIDR", "spec": {"cidrs": ["10.1.0.0/24"]}}
    condition = {
        "type": "StatusPatched",
        "status": "True",
        "reason": "Test",
        "message": "Set by a test",
        "lastTransitionTime": "2026-01-02T03:04:05Z",
    }
    check_api_operations(api, api_path(_NETWORKING, "servicecidrs"), body, status={"conditions": [condition]})


@conformance("[sig-network] ServiceCIDR and IPAddress API should support IPAddress API operations")
def test_ip_address_api_supports_crud(api: Api) -> None:
    assert_discoverable(api, _NETWORKING, "ipaddresses")
    collection = api_path(_NETWORKING, "ipaddresses")
    label = unique_name("address")
    parent = {"group": "", "resource": "services", "namespace": "default", "name": "does-not-exist"}
    # The name is the address: these lie outside of the Services' network, so no controller minds them.
    addresses = ["192.168.200.5", "192.168.200.6"]
    for address in addresses:
        metadata = {"name": address, "labels": {"test": label}}
        api.create(collection, {"metadata": metadata, "spec": {"parentRef": parent}})
    items = api.get(collection, labelSelector=f"test={label}")["items"]
    assert [item["metadata"]["name"] for item in items] == addresses
    url = f"{collection}/{addresses[0]}"
    assert api.patch(url, {"metadata": {"annotations": {"patched": "true"}}})["metadata"]["annotations"]
    api.update_with_retry(url, lambda obj: obj["metadata"]["annotations"].update(updated="true"))
    assert api.get(url)["metadata"]["annotations"] == {"patched": "true", "updated": "true"}
    api.delete(url)
    api.delete(collection, labelSelector=f"test={label}")
    assert api.get(collection, labelSelector=f"test={label}")["items"] == []


@conformance(
    "[sig-network] Services should delete a collection of services",
    "[sig-network] Services should complete a service status lifecycle",
)
def test_service_api_supports_crud(shared: Namespace) -> None:
    check_api_operations(
        shared.api,
        shared.path("v1", "services"),
        service("any", type="LoadBalancer"),
        status={"loadBalancer": {"ingress": [{"ip": "203.0.113.1", "ipMode": "VIP"}]}},
        everywhere=api_path("v1", "services"),
    )


@conformance(
    "[sig-network] Services should find a service from listing all namespaces",
    "[sig-network] API Server should provide secure master service",
    "[sig-network] API Server should have Endpoints and EndpointSlices pointing to API Server",
)
def test_kubernetes_service_endpoints_point_to_api_servers(api: Api) -> None:
    across_namespaces = {
        (item["metadata"]["namespace"], item["metadata"]["name"]): item
        for item in api.get("/api/v1/services")["items"]
    }
    api_service = across_namespaces["default", "kubernetes"]
    assert ("https", 443) in [(port["name"], port["port"]) for port in api_service["spec"]["ports"]]
    (subset,) = api.get(api_path("v1", "endpoints", "default", "kubernetes"))["subsets"]
    slices = api.get(
        api_path("discovery.k8s.io/v1", "endpointslices", "default"),
        labelSelector="kubernetes.io/service-name=kubernetes",
    )["items"]
    addresses = sorted(item["ip"] for item in subset["addresses"])
    assert addresses == sorted(
        a for endpoint_slice in slices for end in endpoint_slice["endpoints"] for a in end["addresses"]
    )
    assert {port["port"] for endpoint_slice in slices for port in endpoint_slice["ports"]} == {
        port["port"] for port in subset["ports"]
    }
    assert addresses
    assert urlsplit(api.server).scheme == "https"


@conformance("[sig-network] Service endpoints latency should not be very high")
def test_service_endpoints_latency_is_low(shared: Namespace) -> None:
    # Upstream's limit, 50 seconds for nine of ten, is far above what any cluster needs: what counts is that all come.
    prefix = unique_name("latency")
    for number in range(20):
        shared.make("v1", "services", service(f"{prefix}-{number}", selector={"app": prefix}))

    def endpoints_count() -> int:
        items = shared.api.get(shared.path("v1", "endpoints"))["items"]
        return sum(item["metadata"]["name"].startswith(prefix) for item in items)

    eventually(endpoints_count, lambda count: count == 20, seconds=20, what="endpoints of 20 Services")
