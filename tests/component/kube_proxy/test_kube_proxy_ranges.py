"""kube-proxy with the Service CIDRs, and with a Service that is too large."""

import sys

import pytest

from tests.component.kube_proxy.proxy_machine import ProxyNode, eventually

_CIDRS = "/apis/networking.k8s.io/v1/servicecidrs"


def _can_reach(node: ProxyNode, origin: str, address: str, port: int) -> bool:
    try:
        return bool(node.request_from(origin, address, port, timeout=0.3))
    except OSError:
        return False


def test_traffic_to_an_unallocated_cluster_ip_does_not_leave_the_node(proxy_node: ProxyNode) -> None:
    """Another machine has the address, and is reachable until a ServiceCIDR covers it."""
    address = "10.200.0.9"
    other_machine = proxy_node.spaces.add("other")
    proxy_node.node.ip(
        f"link add other type veth peer name eth0 netns {other_machine.name}",
        "address add 10.200.0.1/24 dev other",
        "link set other up",
    )
    other_machine.ip(
        f"address add {address}/24 dev eth0", "link set eth0 up", "route add default via 10.200.0.1"
    )
    proxy_node.spaces.serve(other_machine, 80, "other")

    def callers() -> list[str]:
        return [origin for origin in ("node", "pod-a") if _can_reach(proxy_node, origin, address, 80)]

    eventually(lambda: callers() == ["node", "pod-a"])
    body = {"metadata": {"name": "extra"}, "spec": {"cidrs": ["10.200.0.0/24"]}}
    assert proxy_node.server.admin.post(_CIDRS, body).status == 201
    eventually(lambda: callers() == [])
    assert "fd00:10:96::/112" in proxy_node.table("ip6")


def test_oversized_service_is_skipped_with_event(proxy_node: ProxyNode) -> None:
    ports = [{"name": f"p{number}", "port": number} for number in range(1, 501)]
    proxy_node.create_service("large", ports=ports, externalIPs=[f"198.51.100.{n}" for n in range(1, 251)])
    proxy_node.create_service("small")
    eventually(lambda: proxy_node.server.admin.get("/api/v1/namespaces/default/events").json["items"])
    (event,) = proxy_node.server.admin.get("/api/v1/namespaces/default/events").json["items"]
    assert (event["involvedObject"]["name"], event["reason"]) == ("large", "Refused")
    assert "198.51.100." not in proxy_node.table()


@pytest.mark.parametrize("family", ["IPv4", "IPv6"])
def test_node_without_default_route_reaches_cluster_ips(proxy_node: ProxyNode, family: str) -> None:
    name, option = family.lower(), f"-{family[-1]}"
    gateway = proxy_node.external_address if family == "IPv4" else proxy_node.external_address6
    server = proxy_node.serve("pod-a", 8080)
    address = proxy_node.create_service(name, ipFamilies=[family])["spec"]["clusterIP"]
    proxy_node.set_endpoints(name, "pod-a", family=family)

    def route(*arguments: str) -> str:
        return proxy_node.node.exec("ip", option, "route", *arguments)

    assert route("show", "proto", "158") == ""
    route("del", "default")
    eventually(lambda: _can_reach(proxy_node, "node", address, 80))
    route("add", "default", "via", gateway)
    eventually(lambda: route("show", "proto", "158") == "")
    server.close()


def test_cleanup_removes_service_cidr_route(proxy_node: ProxyNode) -> None:
    node = proxy_node.node
    node.ip("route del default")
    eventually(lambda: node.exec("ip", "route", "show", "proto", "158"))
    proxy_node.stop()
    node.exec(sys.executable, "-m", "control_plane.node.kube_proxy", "--cleanup")
    assert node.exec("ip", "route", "show", "proto", "158") == ""
    node.ip(f"route add default via {proxy_node.external_address}")
    proxy_node.start()
