"""Service cluster IPs and node ports are unique, and are released and repaired."""

import asyncio

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.registry import registries
from control_plane.apiserver.registry.services import node_ports
from tests.component.apiserver.registry.registry_api import Api, allocated_ips, service


async def allocated_node_ports(api: Api) -> set[int]:
    entry = await api.store.get("ranges", "", "servicenodeports")
    assert entry is not None
    bits = node_ports.decode_port_bitmap(entry.decode().get("data"))
    return {30000 + number for number in range(64) if bits >> number & 1}


async def test_cluster_ip_is_recorded_as_ipaddress_object(api: Api) -> None:
    created = await api.create("services", service("s"))
    address = created["spec"]["clusterIP"]
    assert created["spec"]["clusterIPs"] == [address]
    assert (created["spec"]["ipFamilies"], created["spec"]["ipFamilyPolicy"]) == (["IPv4"], "SingleStack")
    obj = await api.get("ipaddresses", address, "")
    assert obj["spec"]["parentRef"] == {"resource": "services", "namespace": "default", "name": "s"}
    assert obj["metadata"]["labels"]["ipaddress.kubernetes.io/managed-by"] == "ipallocator.k8s.io"
    await api.delete("services", "s")
    assert await allocated_ips(api) == []


async def test_concurrent_services_get_distinct_cluster_ips_and_node_ports(api: Api) -> None:
    created = await asyncio.gather(
        *(api.create("services", service(f"s{number}", type="NodePort")) for number in range(20))
    )
    assert len({item["spec"]["clusterIP"] for item in created}) == 20
    assert len({item["spec"]["ports"][0]["nodePort"] for item in created}) == 20


async def test_requested_cluster_ip_must_be_free_and_in_range(api: Api) -> None:
    await api.create("services", service("s", clusterIP="10.96.0.10"))
    with pytest.raises(
        StatusError, match=r"failed to allocate IP 10.96.0.10: provided IP is already allocated"
    ):
        await api.create("services", service("t", clusterIP="10.96.0.10"))
    with pytest.raises(StatusError, match="the provided network does not match the current range"):
        await api.create("services", service("t", clusterIP="192.168.0.1"))


async def test_requested_node_port_must_be_free_and_in_range(api: Api) -> None:
    def service_with_node_port(name: str, port: int) -> Object:
        return service(name, type="NodePort", ports=[{"port": 80, "nodePort": port}])

    await api.create("services", service_with_node_port("s", 30001))
    message = r"spec.ports\[0\].nodePort: Invalid value: 30001: provided port is already allocated"
    with pytest.raises(StatusError, match=message):
        await api.create("services", service_with_node_port("t", 30001))
    with pytest.raises(StatusError, match="provided port is not in the valid range"):
        await api.create("services", service_with_node_port("t", 80))
    # What the failed ones had taken went back.
    assert len(await allocated_ips(api)) == 1


async def test_invalid_service_allocates_no_ip_or_node_port(api: Api) -> None:
    with pytest.raises(StatusError, match="sessionAffinity"):
        await api.create("services", service("s", type="NodePort", sessionAffinity="Sticky"))
    assert await allocated_ips(api) == []
    assert await allocated_node_ports(api) == set()


async def test_dry_run_allocates_no_ip_or_node_port(api: Api) -> None:
    created = await api.create("services", service("s", type="NodePort"), dry_run=True)
    assert created["spec"]["ports"][0]["nodePort"]
    assert await allocated_ips(api) == []
    assert await allocated_node_ports(api) == set()


async def test_headless_and_external_name_services_get_no_cluster_ip(api: Api) -> None:
    headless = await api.create("services", service("h", clusterIP="None", selector={"a": "b"}))
    assert headless["spec"]["clusterIPs"] == ["None"]
    external: Object = {"metadata": {"name": "e"}, "spec": {"type": "ExternalName", "externalName": "a.b"}}
    created = await api.create("services", external)
    assert "clusterIP" not in created["spec"]
    assert await allocated_ips(api) == []


async def test_same_port_for_tcp_and_udp_shares_node_port(api: Api) -> None:
    ports = [
        {"name": "t", "port": 53, "protocol": "TCP"},
        {"name": "u", "port": 53, "protocol": "UDP"},
    ]
    created = await api.create("services", service("s", type="NodePort", ports=ports))
    first, second = created["spec"]["ports"]
    assert first["nodePort"] == second["nodePort"]


async def test_service_type_change_allocates_and_releases_ip_and_node_port(api: Api) -> None:
    created = await api.create("services", service("s"))
    address = created["spec"]["clusterIP"]
    node_port_service = await api.patch("services", "s", {"spec": {"type": "NodePort"}})
    port = node_port_service["spec"]["ports"][0]["nodePort"]
    assert node_port_service["spec"]["clusterIP"] == address
    assert await allocated_node_ports(api) == {port}
    closed = await api.patch("services", "s", {"spec": {"type": "ClusterIP"}})
    assert "nodePort" not in closed["spec"]["ports"][0]
    assert "externalTrafficPolicy" not in closed["spec"]
    assert await allocated_node_ports(api) == set()
    external = await api.patch("services", "s", {"spec": {"type": "ExternalName", "externalName": "a.b"}})
    assert "clusterIP" not in external["spec"]
    assert await allocated_ips(api) == []


async def test_put_without_cluster_ip_or_node_port_keeps_allocations(api: Api) -> None:
    created = await api.create("services", service("s", type="NodePort"))
    updated = await api.put("services", service("s", type="NodePort"))
    assert updated["spec"] == created["spec"]


@pytest.mark.parametrize(
    "gone", [("clusterIPs",), ("clusterIP",), ("clusterIP", "clusterIPs"), ("ipFamilies", "ipFamilyPolicy")]
)
@pytest.mark.parametrize(
    "spec",
    [
        pytest.param({"clusterIP": "None", "selector": {"a": "b"}}, id="headless"),
        pytest.param({"clusterIP": "None"}, id="headless without selector"),
        pytest.param({}, id="with an address"),
        pytest.param({"type": "NodePort"}, id="with node ports"),
        pytest.param({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}, id="with a health check"),
        pytest.param({"type": "ExternalName", "externalName": "a.b"}, id="external"),
    ],
)
async def test_service_update_omitting_allocated_fields_is_noop(
    api: Api, spec: Object, gone: tuple[str, ...]
) -> None:
    created = await api.create("services", service("s", **spec))
    partial_spec = {
        key: value for key, value in created["spec"].items() if key not in (*gone, "healthCheckNodePort")
    }
    partial_spec["ports"] = [
        {key: value for key, value in port.items() if key != "nodePort"} for port in partial_spec["ports"]
    ]
    written = await api.put("services", {**created, "spec": partial_spec})
    assert written["spec"] == created["spec"]
    assert written["metadata"]["resourceVersion"] == created["metadata"]["resourceVersion"]


async def test_node_ports_are_preserved_by_port_name(api: Api) -> None:
    """Everything else about a port may change."""
    ports = [{"name": "a", "port": 80}, {"name": "b", "port": 81}]
    created = await api.create("services", service("s", type="NodePort", ports=ports))
    first, second = (port["nodePort"] for port in created["spec"]["ports"])
    swapped_ports = [{"name": "b", "port": 80}, {"name": "a", "port": 8080}]
    written = await api.put("services", service("s", type="NodePort", ports=swapped_ports))
    assert [port["nodePort"] for port in written["spec"]["ports"]] == [second, first]


async def test_service_changed_back_from_external_name_gets_cluster_ip(api: Api) -> None:
    await api.create("services", service("s", type="NodePort"))
    external = service("s", type="ExternalName", externalName="a.b")
    await api.put("services", external)
    assert (await allocated_ips(api), await allocated_node_ports(api)) == ([], set())
    restored = await api.put("services", service("s"))
    assert await allocated_ips(api) == restored["spec"]["clusterIPs"]


async def test_cluster_ip_is_immutable(api: Api) -> None:
    await api.create("services", service("s"))
    with pytest.raises(
        StatusError, match=r"spec.clusterIPs\[0\]: Invalid value: .*: may not change once set"
    ):
        await api.patch("services", "s", {"spec": {"clusterIP": "10.96.0.77"}})
    assert len(await allocated_ips(api)) == 1


async def test_local_traffic_load_balancer_gets_health_check_node_port(api: Api) -> None:
    created = await api.create("services", service("s", type="LoadBalancer", externalTrafficPolicy="Local"))
    spec = created["spec"]
    assert await allocated_node_ports(api) == {spec["healthCheckNodePort"], spec["ports"][0]["nodePort"]}
    await api.delete("services", "s")
    assert await allocated_node_ports(api) == set()


async def test_service_ip_and_node_port_repair_fixes_lost_and_leaked_allocations(api: Api) -> None:
    created = await api.create("services", service("s", type="NodePort"))
    address, port = created["spec"]["clusterIP"], created["spec"]["ports"][0]["nodePort"]
    await api.store.delete("ipaddresses", "", address)
    allocator = node_ports.PortAllocator(api.store, 30000, 30063)
    await allocator.update(lambda bits: 1 << 63)
    await api.registries.start()
    assert await allocated_ips(api) == [address]
    assert await allocated_node_ports(api) == {port, 30063}
    await api.registries.start()
    assert await allocated_node_ports(api) == {port}


async def test_the_default_service_cidr_exists(api: Api) -> None:
    cidr = await api.get("servicecidrs", "kubernetes", "")
    assert cidr["spec"] == {"cidrs": ["10.96.0.0/16"]}
    assert cidr["status"]["conditions"][0]["status"] == "True"


async def test_additional_service_cidr_is_used_while_ready(api: Api) -> None:
    async def set_ready_condition(name: str, status: str) -> None:
        condition = {"type": "Ready", "status": status}
        await api.patch(
            "servicecidrs", name, {"status": {"conditions": [condition]}}, "", subresource="status"
        )

    extra_cidr = {"metadata": {"name": "more"}, "spec": {"cidrs": ["203.0.113.0/24"]}}
    await api.create("servicecidrs", extra_cidr, "")
    await set_ready_condition("more", "False")
    with pytest.raises(StatusError, match="does not match the current range"):
        await api.create("services", service("early", clusterIP="203.0.113.10"))
    await set_ready_condition("more", "True")
    await api.create("services", service("there", clusterIP="203.0.113.10"))
    await set_ready_condition("kubernetes", "False")
    created = await api.create("services", service("anywhere"))
    assert created["spec"]["clusterIP"].startswith("203.0.113.")


async def test_service_allocation_repair_runs_periodically(api: Api) -> None:
    created = await api.create("services", service("a"))
    address = created["spec"]["clusterIP"]
    await api.store.delete("ipaddresses", "", address)
    running = asyncio.create_task(api.registries.run())
    try:
        async with asyncio.timeout(10):
            while api.store.peek("ipaddresses", "", address) is None:
                await api.clock.advance(registries.REPAIR_SECONDS * (1 + registries.REPAIR_JITTER))
                await asyncio.sleep(0.01)
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


@pytest.mark.parametrize(
    ("spec", "wanted"),
    [
        pytest.param(
            {"clusterIPs": [""]},
            '[spec.clusterIPs: Invalid value: [""]: must be empty when `clusterIP` is not specified, '
            'spec.clusterIPs[0]: Invalid value: "": must be a valid IP address, ',
            id="a list alone",
        ),
        pytest.param(
            {"ipFamilies": ["IPv5"]},
            'spec.ipFamilies[0]: Unsupported value: "IPv5": supported values: "IPv4", "IPv6"',
            id="no family",
        ),
    ],
)
async def test_invalid_cluster_ips_are_rejected_before_allocation(
    api: Api, spec: Object, wanted: str
) -> None:
    with pytest.raises(StatusError) as raised:
        await api.create("services", service("s", **spec))
    assert f'Service "s" is invalid: {wanted}' in raised.value.message


async def test_a_service_name_may_start_with_a_digit(api: Api) -> None:
    await api.create("services", {"metadata": {"name": "1st"}, "spec": {"ports": [{"port": 80}]}})
    assert await api.exists("services", "1st")
