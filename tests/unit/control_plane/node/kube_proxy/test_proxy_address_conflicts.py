"""Several Services that use the same address."""

from control_plane.api import address_reassignment
from control_plane.api.meta import ObjectKey
from control_plane.node.kube_proxy.address_conflicts import FrontendOwners
from control_plane.node.kube_proxy.services import ServicePort

A, B, C = (ObjectKey("ns", name) for name in "abc")


def service_ports_with(*external: str, ip: str = "", node_port: int = 0) -> tuple[ServicePort, ...]:
    port = ServicePort(
        namespace="ns",
        name="web",
        port_name="",
        protocol="tcp",
        cluster_ip=ip or f"own-of-{external}",
        port=80,
        external_ips=external,
        node_port=node_port,
    )
    return (port,)


def external_ips(ports: tuple[ServicePort, ...]) -> tuple[str, ...]:
    return ports[0].external_ips


def test_oldest_service_keeps_conflicting_address_until_it_releases_it() -> None:
    claims = FrontendOwners()
    assert claims.resolve_conflicts(A, service_ports_with("x", "y")) == (service_ports_with("x", "y"), set())
    for key in (B, C, B):
        # Whoever is refused wakes nobody else who was, or the two would go on for ever.
        ports, to_resync = claims.resolve_conflicts(key, service_ports_with("x", "z" + key.name))
        assert (external_ips(ports), to_resync) == (("z" + key.name,), set())
    assert claims.resolve_conflicts(A, service_ports_with("y")) == (service_ports_with("y"), {B, C})
    assert external_ips(claims.resolve_conflicts(C, service_ports_with("x"))[0]) == ("x",)
    assert claims.resolve_conflicts(A, ()) == ((), set())


def test_cluster_ip_takes_precedence_over_other_services_external_ip() -> None:
    claims = FrontendOwners()
    claims.resolve_conflicts(A, service_ports_with("x"))
    assert claims.resolve_conflicts(B, service_ports_with(ip="x")) == (service_ports_with(ip="x"), {A})
    ports, to_resync = claims.resolve_conflicts(A, service_ports_with("x"))
    assert (external_ips(ports), to_resync) == ((), set())
    assert claims.resolve_conflicts(B, ()) == ((), {A})


def test_conflicting_node_port_has_one_owner() -> None:
    claims = FrontendOwners()
    claims.resolve_conflicts(A, service_ports_with(ip="a", node_port=30080))
    assert claims.resolve_conflicts(B, service_ports_with(ip="b", node_port=30080))[0] == service_ports_with(
        ip="b"
    )


def test_alias_gets_a_shared_cluster_ip_only_once_its_service_has_moved() -> None:
    alias, shared = ObjectKey("ns", address_reassignment.alias_names(A.name)[0]), service_ports_with(ip="x")
    claims = FrontendOwners()
    assert claims.resolve_conflicts(alias, shared) == (shared, set())
    assert claims.resolve_conflicts(A, shared) == (shared, {alias})
    assert claims.resolve_conflicts(alias, shared) == ((), set())
    assert claims.resolve_conflicts(A, service_ports_with(ip="y"))[1] == {alias}
    assert claims.resolve_conflicts(alias, shared) == (shared, set())
