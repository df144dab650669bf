"""Corner cases of the Endpoints, EndpointSlice and mirroring controllers."""

import pytest

from control_plane.api import errors
from control_plane.api.meta import annotations_of, labels_of
from control_plane.api.resources import ENDPOINT_SLICES, ENDPOINTS, EVENTS, NODES, PODS, SERVICES
from control_plane.controller_manager.service import mirroring, pod_endpoints
from control_plane.controller_manager.service.endpoint_slices import EndpointSliceController
from control_plane.controller_manager.service.endpoints import EndpointsController
from control_plane.controller_manager.service.mirroring import EndpointSliceMirroringController
from tests.unit.control_plane.controller_manager.world import World

MANAGED = {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}


def subset(*ips, port=80, field="addresses"):
    return {field: [{"ip": ip} for ip in ips], "ports": [{"name": f"p{port}", "port": port}]}


def endpoints(*subsets, **metadata):
    return {"metadata": {"name": "s", "namespace": "ns", "uid": "u", **metadata}, "subsets": list(subsets)}


def world_with_service(selector=None, **options):
    world = World(**options)
    spec = {"selector": selector, "clusterIP": "10.96.0.5"}
    world.store(SERVICES, {"metadata": {"name": "s", "namespace": "ns"}, "spec": spec})
    return world


async def test_endpoints_whose_service_was_deleted_during_a_restart_are_removed():
    world = World()
    world.store(ENDPOINTS, endpoints(labels=MANAGED))
    world.store(ENDPOINTS, endpoints(name="custom"))
    world.store(
        ENDPOINTS, endpoints(name="lock", annotations={"control-plane.alpha.kubernetes.io/leader": "{}"})
    )
    async with world.running(EndpointsController):
        assert world.names(ENDPOINTS) == ["lock"]


async def test_a_stale_over_capacity_annotation_is_removed():
    world = world_with_service({"app": "a"})
    key = "endpoints.kubernetes.io/over-capacity"
    world.store(ENDPOINTS, endpoints(labels=MANAGED, annotations={key: "truncated"}))
    async with world.running(EndpointsController):
        assert key not in annotations_of(world.find(ENDPOINTS, "s"))


@pytest.mark.parametrize(
    ("controller", "request_", "reason"),
    [
        (EndpointsController, "create endpoints", "FailedToCreateEndpoint"),
        (EndpointsController, "update endpoints", "FailedToUpdateEndpoint"),
        (EndpointSliceController, "create endpointslices", "FailedToUpdateEndpointSlices"),
    ],
)
async def test_failed_endpoints_write_emits_event(controller, request_, reason):
    def fail(request):
        if request == request_:
            raise errors.forbidden("endpoints", "s", "exceeded quota")

    world = world_with_service({"app": "a"})
    if request_.startswith("update"):
        world.store(ENDPOINTS, endpoints())
    world.fail = fail
    async with world.running(controller):
        assert reason in world.events()


def test_pods_sharing_a_port_are_in_one_endpoints_subset():
    web, metrics = ("web", "TCP", 80, ""), ("metrics", "TCP", 90, "")
    subsets = pod_endpoints.build_subsets(
        pod_endpoints.Address(ip, ports, True, {"ip": ip})
        for ip, ports in (("10.0.0.1", (web, metrics)), ("10.0.0.2", (web,)))
    )
    sizes = {tuple(port["port"] for port in item["ports"]): len(item["addresses"]) for item in subsets}
    assert sizes == {(80,): 2, (90,): 1}


def test_endpoint_slice_mirroring_merges_subsets_and_prefers_not_ready():
    unready = subset("192.0.2.1", field="notReadyAddresses")
    (mirrored,) = mirroring.build_mirrored_slices(
        endpoints(subset("192.0.2.1"), unready, subset("192.0.2.2"))
    )
    ready = [(item["addresses"], item["conditions"]["ready"]) for item in mirrored["endpoints"]]
    assert ready == [(["192.0.2.2"], True), (["192.0.2.1"], False)]


@pytest.mark.parametrize(
    ("ip", "family", "canonical"),
    [
        ("FD00:0::01", "IPv6", "fd00::1"),
        ("::ffff:192.0.2.1", "IPv4", "192.0.2.1"),
        ("192.000.002.010", "IPv4", "192.0.2.10"),
    ],
)
def test_mirrored_addresses_are_canonical(ip, family, canonical):
    (mirrored,) = mirroring.build_mirrored_slices(endpoints(subset(ip)))
    assert (mirrored["addressType"], mirrored["endpoints"][0]["addresses"]) == (family, [canonical])


def test_the_headless_label_is_mirrored():
    source = endpoints(subset("192.0.2.1"), labels={pod_endpoints.HEADLESS_LABEL: ""})
    assert pod_endpoints.HEADLESS_LABEL in labels_of(mirroring.build_mirrored_slices(source)[0])


async def test_mirroring_address_limit_spans_ip_families_and_emits_event():
    world = world_with_service(mirroring_max_endpoints_per_subset=1)
    world.store(ENDPOINTS, endpoints(subset("192.0.2.1", "fd00::1")))
    async with world.running(EndpointSliceMirroringController):
        assert len(world.all(ENDPOINT_SLICES)) == 1
        assert "TooManyAddressesToMirror" in world.events()


@pytest.mark.parametrize(
    "change",
    [
        pytest.param({"metadata": {"uid": "recreated"}}, id="recreated"),
        pytest.param({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}, id="terminating"),
        pytest.param({"subsets": [subset("192.0.2.1", port=81)]}, id="new port"),
    ],
)
async def test_mirrored_endpoint_slice_is_updated_in_place(change):
    world = world_with_service()
    world.store(ENDPOINTS, endpoints(subset("192.0.2.1")))
    async with world.running(EndpointSliceMirroringController):
        (name,) = world.names(ENDPOINT_SLICES)
        await world.change(ENDPOINTS, "s", change)
        assert world.names(ENDPOINT_SLICES) == [name]
        mirrored, source = world.find(ENDPOINT_SLICES, name), world.find(ENDPOINTS, "s")
        assert mirrored["metadata"]["ownerReferences"][0]["uid"] == source["metadata"]["uid"]
        assert mirrored["ports"][0]["port"] == source["subsets"][0]["ports"][0]["port"]


async def test_a_mirrored_slice_that_is_relabeled_is_replaced():
    world = world_with_service()
    world.store(ENDPOINTS, endpoints(subset("192.0.2.1")))
    async with world.running(EndpointSliceMirroringController):
        (name,) = world.names(ENDPOINT_SLICES)
        await world.change(ENDPOINT_SLICES, name, {"metadata": {"labels": {pod_endpoints.MANAGED_BY: "x"}}})
        assert len(world.all(ENDPOINT_SLICES)) == 2


async def test_endpoint_slices_survive_orphan_deletion_of_service():
    world = world_with_service({"app": "web"})
    async with world.running(EndpointSliceController):
        (name,) = world.names(ENDPOINT_SLICES)
        terminating = {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["orphan"]}
        await world.change(SERVICES, "s", {"metadata": terminating})
        await world.change(ENDPOINT_SLICES, name, {"metadata": {"ownerReferences": None}})
        assert world.names(ENDPOINT_SLICES) == [name]


async def test_endpoints_that_need_too_many_slices_get_an_event_instead():
    world = world_with_service()
    subsets = [subset(f"192.0.2.{number}", port=number) for number in range(1, 202)]
    world.store(ENDPOINTS, endpoints(*subsets))
    async with world.running(EndpointSliceMirroringController):
        assert not world.all(ENDPOINT_SLICES)
        assert "TooManyAddressesToMirror" in world.events()
        await world.change(ENDPOINTS, "s", {"subsets": subsets[:200]})
        assert len(world.all(ENDPOINT_SLICES)) == 200


async def test_pod_whose_node_is_missing_is_reported_in_an_event():
    world = world_with_service({"app": "a"})
    status = {"phase": "Running", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]}
    metadata = {"name": "p", "namespace": "ns", "labels": {"app": "a"}}
    world.store(PODS, {"metadata": metadata, "spec": {"nodeName": "n", "containers": []}, "status": status})
    async with world.running(EndpointSliceController):
        assert not world.all(ENDPOINT_SLICES)[0]["endpoints"]
        world.store(NODES, {"metadata": {"name": "n"}})
        await world.clock.advance(1)
        assert world.all(ENDPOINT_SLICES)[0]["endpoints"]
    assert {event["message"] for event in world.all(EVENTS)} == {
        "Error updating Endpoint Slices for Service ns/s: skipping Pod p for Service ns/s: Node n Not Found"
    }
