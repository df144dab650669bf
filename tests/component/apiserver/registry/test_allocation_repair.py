"""The repair loop corrects IPAddresses, and reports what it finds in Events."""

import pytest

from control_plane.api import address_reassignment
from control_plane.api.meta import Object
from control_plane.apiserver.registry.services import cluster_ips, node_ports
from tests.component.apiserver.registry.registry_api import Api, allocated_ips, service

pytestmark = pytest.mark.parametrize("api", ["sqlite"], indirect=True)
ADDRESS = "10.96.0.9"
PARENT = {"resource": "services", "namespace": "default", "name": "a"}


def events(api: Api) -> list[tuple[str, str, str]]:
    stored_events = [entry.decode() for entry in api.store.scan("events", "default")]
    return sorted((item["involvedObject"]["name"], item["reason"], item["message"]) for item in stored_events)


async def replace_ip_address(api: Api, parent: Object) -> None:
    await api.store.delete("ipaddresses", "", ADDRESS)
    await api.create("ipaddresses", {"metadata": {"name": ADDRESS}, "spec": {"parentRef": parent}}, "")


async def store_copy(api: Api, original: Object, name: str, **spec: object) -> None:
    """Stores a Service without allocations, as a partial restore of the datastore does."""
    metadata = {**original["metadata"], "name": name, "uid": name}
    copy = {**original, "metadata": metadata, "spec": {**original["spec"], **spec}}
    await api.store.create("services/specs", "default", name, copy)


@pytest.mark.parametrize(
    "change", [{"name": "gone"}, {"name": "other"}, {"namespace": "other"}, {"resource": "gateways"}], ids=str
)
async def test_wrong_parent_reference_is_corrected(api: Api, change: Object) -> None:
    await api.create("services", service("other", clusterIP="None"))
    await api.create("services", service("a", clusterIP=ADDRESS))
    await replace_ip_address(api, PARENT | change)
    await api.registries.start()
    assert (await api.get("ipaddresses", ADDRESS, ""))["spec"]["parentRef"] == PARENT
    text = f"the ClusterIP [IPv4]: {ADDRESS} for Service default/a has a wrong reference; repairing"
    assert events(api) == [("a", "ClusterIPNotAllocated", text)]
    await api.delete("services", "a")
    assert await allocated_ips(api) == []


async def test_missing_labels_are_restored_without_an_event(api: Api) -> None:
    await api.create("services", service("a", clusterIP=ADDRESS, type="NodePort"))
    await replace_ip_address(api, PARENT)
    await api.registries.start()
    labels = (await api.get("ipaddresses", ADDRESS, ""))["metadata"]["labels"]
    assert labels == {cluster_ips.FAMILY: "IPv4", cluster_ips.MANAGED_BY: cluster_ips.CONTROLLER}
    assert events(api) == []


async def test_lost_and_leaked_allocations_are_reported(api: Api) -> None:
    ports = [{"port": 80, "nodePort": 30001}]
    await api.create("services", service("a", clusterIP=ADDRESS, type="NodePort", ports=ports))
    await api.create("services", service("b", clusterIP="10.96.0.8"))
    await api.store.delete("ipaddresses", "", ADDRESS)
    await api.store.delete("services/specs", "default", "b")
    await node_ports.PortAllocator(api.store, 30000, 30063).update(lambda bits: 0)
    for _ in range(2):
        await api.registries.start()
    leak = "IPAddress: 10.96.0.8 for Service default/b appears to have leaked: cleaning up"
    assert events(api) == [
        ("10.96.0.8", "IPAddressNotAllocated", leak),
        ("a", "ClusterIPNotAllocated", f"Cluster IP [IPv4]: {ADDRESS} is not allocated; repairing"),
        ("a", "PortNotAllocated", "Port 30001 is not allocated; repairing"),
    ]


async def test_conflicts_and_values_out_of_range_are_reported_once(api: Api) -> None:
    original = await api.create("services", service("b", clusterIP=ADDRESS, type="NodePort"))
    await store_copy(api, original, "a")
    ports = [{"port": 80, "nodePort": 31000}]
    await store_copy(api, original, "c", clusterIP="192.0.2.1", clusterIPs=["192.0.2.1"], ports=ports)
    for _ in range(2):
        await api.registries.start()
    assert (await api.get("ipaddresses", ADDRESS, ""))["spec"]["parentRef"]["name"] == "b"
    assert [event[:2] for event in events(api)] == [
        ("a", "ClusterIPAlreadyAllocated"),
        ("b", "PortAlreadyAllocated"),
        ("c", "ClusterIPNotAllocated"),
        ("c", "ClusterIPOutOfRange"),
        ("c", "PortOutOfRange"),
    ]


async def test_restored_address_stays_shared_with_an_alias(api: Api) -> None:
    original = await api.create("services", service("a", clusterIP=ADDRESS))
    await store_copy(api, original, address_reassignment.alias_names("a")[0])
    await api.store.delete("ipaddresses", "", ADDRESS)
    await api.registries.start()
    assert [event[1] for event in events(api)] == ["ClusterIPNotAllocated"]
    await api.delete("services", "a")
    assert await allocated_ips(api) == [ADDRESS]


async def test_default_service_cidr_that_differs_from_the_flag_is_reported(api: Api) -> None:
    async def widen(cidr: Object, revision: int) -> Object:
        return {**cidr, "spec": {"cidrs": ["10.96.0.0/11"]}}

    await api.store.update("servicecidrs", "", "kubernetes", widen)
    for _ in range(2):
        await api.registries.start()
    ((name, reason, message),) = events(api)
    assert (name, reason) == ("kubernetes", "KubernetesDefaultServiceCIDRInconsistent")
    assert message.startswith("The default ServiceCIDR [10.96.0.0/11] does not match")
