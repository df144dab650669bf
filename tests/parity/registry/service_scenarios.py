"""Services whose type, families and ports change. Each public function is a scenario."""

from tests.parity.registry.session import Object, Session
from tests.support.waiting import eventually

_EXTERNAL = {"type": "ExternalName", "externalName": "example.com"}
_LOCAL = {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}


def _port(number: int, node_port: int = 0, protocol: str = "TCP") -> Object:
    return {
        "name": f"{protocol.lower()}{number}",
        "port": number,
        "nodePort": node_port,
        "protocol": protocol,
    }


def _change(api: Session, first: Object, *changes: Object) -> None:
    """Makes the changes by patch to one Service, and by replacing the whole spec of another."""
    base = {"ports": [_port(80)], "selector": {"app": "a"}}
    for name in ("patched", "replaced"):
        api.create("services", name, spec=base | first)
        for change in changes:
            if name == "patched":
                api.patch(f"services/{name}", spec=change)
            else:
                api.replace(f"services/{name}", spec=base | change)
        api.delete(f"services/{name}")


def service_types(api: Session) -> None:
    node_port, cluster_ip = {"type": "NodePort"}, {"type": "ClusterIP"}
    _change(
        api, {}, node_port, _LOCAL, node_port, _EXTERNAL, _LOCAL, cluster_ip, _EXTERNAL, {"clusterIP": "None"}
    )


def headless_services(api: Session) -> None:
    _change(
        api, {"clusterIP": "None"}, {"selector": None}, {"type": "NodePort"}, {"clusterIP": ""}, _EXTERNAL
    )


def external_name_services(api: Session) -> None:
    _change(
        api,
        _EXTERNAL | {"internalTrafficPolicy": "Local"},
        _EXTERNAL | {"externalTrafficPolicy": "Local"},
        _EXTERNAL | {"clusterIP": "10.96.0.30"},
        {"type": "ClusterIP", "clusterIP": "10.96.0.30"},
        {"clusterIP": "10.96.0.31"},
        {"clusterIP": "None"},
        {"externalTrafficPolicy": "Local"},
    )


def ip_families(api: Session) -> None:
    single, prefer = ({"ipFamilyPolicy": name} for name in ("SingleStack", "PreferDualStack"))
    _change(
        api,
        {},
        prefer,
        prefer | {"ipFamilies": ["IPv4"]},
        prefer | {"ipFamilies": ["IPv6", "IPv4"]},
        single,
        {"ipFamilies": ["IPv6"]},
        {"ipFamilies": ["IPv4", "IPv6"]},
        {"ipFamilyPolicy": "RequireDualStack"},
        single | {"ipFamilies": ["IPv4"]},
    )


def load_balancers_without_node_ports(api: Session) -> None:
    def allocate(value: bool, node_port: int = 0) -> Object:
        return _LOCAL | {"allocateLoadBalancerNodePorts": value, "ports": [_port(80, node_port)]}

    _change(
        api, allocate(True), allocate(False), allocate(False, 30001), allocate(True), {"type": "NodePort"}
    )


def node_ports(api: Session) -> None:
    def create(*ports: Object, **fields: object) -> None:
        api.create("services", "a", spec={"type": "NodePort", "ports": list(ports), **fields})
        api.request("DELETE", "services/a")

    api.given("services", "holder", spec={"type": "NodePort", "ports": [_port(80, 30010)]})
    create(_port(53), _port(53, protocol="UDP"))
    create(_port(53), _port(53, 30011, "UDP"))
    create(_port(53, 30011), _port(53, 30012, "UDP"))
    create(_port(53), _port(53, 30010, "UDP"))
    create(_port(53, 30011), _port(54, 30011, "UDP"))
    create(_port(53, 30011), _port(54, 30011))
    for health_port in (30010, 30011, 80):
        create(_port(80, 30011), **_LOCAL, healthCheckNodePort=health_port)
    api.given("services", "a", spec={"type": "NodePort", "ports": [_port(80, 30011)]})
    for change in (
        {"ports": [_port(81, 30011), _port(80)]},
        {"ports": [_port(81, 30011), _port(82, 30011, "UDP")]},
        {"ports": [_port(81, 30011), _port(81, protocol="UDP")]},
        {"ports": [_port(81, 30011)], **_LOCAL, "healthCheckNodePort": 30011},
        {"ports": [_port(81, 30011)], **_LOCAL, "healthCheckNodePort": 30013},
        {"healthCheckNodePort": 30010},
        {"ports": [_port(81, 30013)]},
        {"type": "ClusterIP", "ports": [_port(81, 30014)]},
    ):
        api.patch("services/a", spec=change)


def service_deletion(api: Session) -> None:
    spec = {"type": "NodePort", "clusterIP": "10.96.0.40", "ports": [_port(80, 30020)]}
    api.given("services", "a", {"finalizers": ["example.com/hold"]}, spec=spec)
    api.delete("services/a")
    api.create("services", "b", spec=spec)
    api.patch("services/a/status", metadata={"finalizers": None})
    api.replace("services/b", spec=spec)


def new_service_cidr(api: Session) -> None:
    spec = {"clusterIP": "10.97.0.5", "ports": [_port(80)]}
    api.given("servicecidrs", "NS", spec={"cidrs": ["10.97.0.0/16"]})
    # Upstream's dry run checks only one of the ranges, so real requests have to wait for its cache.
    body = {"metadata": {"name": "a"}, "spec": spec}
    eventually(lambda: api.request("POST", "services", body).is_success, "the new range", 30)
    api.create("services", "b", spec=spec)
