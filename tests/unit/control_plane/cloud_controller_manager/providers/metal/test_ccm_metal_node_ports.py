"""Which ports of the nodes belong to Gateways, and what other namespaces learn about a port's owner."""

from control_plane.api import meta
from control_plane.api.meta import ObjectKey
from control_plane.api.node_load_balancers import Port
from control_plane.cloud_controller_manager.providers.metal import node_ports


def test_only_our_gateways_occupy_ports() -> None:
    def item(name: str, *ports: int, **spec: object) -> dict:
        return {"metadata": {"name": name}, "spec": {"listeners": [{"port": port} for port in ports], **spec}}

    classes = [item("own", controllerName="kubeforge.io/gateway"), item("traefik", controllerName="other")]
    gateways = [item("a", 80, 5432, gatewayClassName="own"), item("b", 8000, gatewayClassName="traefik")]
    sets = [item("c", 6379, parentRef={"name": "a"}), item("d", 9000, parentRef={"name": "b"})]
    assert set(node_ports.gateway_ports(classes, gateways, sets)) == {Port(5432, "TCP"), Port(6379, "TCP")}


def test_oldest_service_gets_a_free_port_and_is_not_named_to_other_namespaces() -> None:
    services = [
        {
            "metadata": {"name": "db", "namespace": namespace, "creationTimestamp": time},
            "spec": {"ports": [{"port": 5432}]},
        }
        for namespace, time in (("a", "2"), ("b", "1"))
    ]
    assert node_ports.decide(services, (), {}) == {
        ObjectKey("b", "db"): node_ports.Grant(frozenset({Port(5432, "TCP")})),
        ObjectKey("a", "db"): node_ports.Grant(
            frozenset(), "port 5432/TCP is in use by a Service of another namespace"
        ),
    }


def test_one_kubelet_cannot_fill_the_status_of_services() -> None:
    def node(name: str, *addresses: str) -> dict:
        items = [{"type": "InternalIP", "address": address} for address in addresses]
        return {"metadata": {"name": name}, "status": {"addresses": items}}

    many = [f"198.18.{number >> 8}.{number & 255}" for number in range(28_000)]
    nodes = [node("a", *many), node("b", "::ffff:192.0.2.2", "192.0.2.002", "2001:db8::2")]
    assert node_ports.node_addresses(nodes, {"spec": {}}, ()) == [*many[:8], "192.0.2.2"]
    assert node_ports.node_addresses(nodes, {"spec": {"ipFamilies": ["IPv6"]}}, ()) == ["2001:db8::2"]


def test_service_with_too_many_ports_gets_none_and_leaves_them_to_others() -> None:
    services = [
        {
            "metadata": {"name": name, "namespace": "a", "creationTimestamp": name},
            "spec": {"ports": [{"port": 1000 + number} for number in range(count)]},
        }
        for name, count in (("1", 10_001), ("2", 10_000))
    ]
    refused, granted = node_ports.decide(services, (), {}).values()
    assert not refused.ports and refused.problem == "ports are limited to 10,000 for each Service"
    entries = node_ports.status_entries([f"192.0.2.{number}" for number in range(64)], granted.ports)
    assert [len(entry["ports"]) for entry in entries] == [10_000, 10_000]


def test_summary_of_a_node_is_small_and_gives_the_same_addresses() -> None:
    conditions = [{"type": f"c{number}", "status": "True"} for number in range(9000)]
    addresses = [
        {"type": "ExternalIP", "address": f"{p}{n}"} for p in ("192.0.2.", "fd::") for n in range(1, 99)
    ]
    status = {"conditions": [*conditions, {"type": "Ready", "status": "True"}], "addresses": addresses}
    nodes = [{"metadata": {"name": "a"}, "status": status}, {"metadata": {"name": "b"}}]
    summaries, service = list(map(node_ports.summarize_node, nodes)), {"spec": {"ipFamilies": ["IPv6"]}}
    assert len(str(summaries)) < 2000
    assert node_ports.node_addresses(summaries, service, ()) == [f"fd::{number}" for number in range(1, 9)]
    assert meta.is_condition_true(summaries[0], "Ready") and not meta.is_condition_true(summaries[1], "Ready")
