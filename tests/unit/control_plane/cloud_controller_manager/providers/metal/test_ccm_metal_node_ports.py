"""Which ports of the nodes belong to Gateways, and what other namespaces learn about a port's owner."""

from __future__ import annotations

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
