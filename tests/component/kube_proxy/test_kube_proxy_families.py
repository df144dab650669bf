"""A dual-stack Service is reachable over both IP families, a single-stack one only over its own."""

import http.client
import re
import socket
from contextlib import ExitStack, closing

import pytest

from tests.component.kube_proxy.proxy_machine import POD_IPV6, ProxyNode, eventually


def test_dual_stack_service_is_reachable_at_both_cluster_ips_and_node_ports(proxy_node: ProxyNode) -> None:
    servers = [proxy_node.serve(pod, 8080) for pod in ("pod-a", "pod-b")]
    service = proxy_node.create_service("both", type="NodePort", ipFamilyPolicy="RequireDualStack")
    ipv4, ipv6 = service["spec"]["clusterIPs"]
    node_port = service["spec"]["ports"][0]["nodePort"]
    assert ":" not in ipv4 and ":" in ipv6
    proxy_node.set_endpoints("both", "pod-a")
    proxy_node.set_endpoints("both", "pod-b", family="IPv6")
    eventually(
        lambda: proxy_node.request_from("node", ipv6, 80) and proxy_node.request_from("node", ipv4, 80)
    )
    assert proxy_node.request_from("pod-a", ipv4, 80)[0] == "pod-a"
    assert proxy_node.request_from("pod-a", ipv6, 80) == ["pod-b", POD_IPV6["pod-a"]]
    # Through itself a pod is seen as its node, and from outside too.
    assert proxy_node.request_from("pod-b", ipv6, 80) == ["pod-b", "fd00:10:244:1::1"]
    assert proxy_node.request_from("outside", proxy_node.address6, node_port)[0] == "pod-b"
    assert proxy_node.request_from("outside", proxy_node.address, node_port)[0] == "pod-a"
    with pytest.raises(ConnectionRefusedError):
        proxy_node.request_from("pod-a", ipv6, 81)
    for server in servers:
        server.close()


def test_ip_family_table_ignores_changes_to_other_family_table(
    proxy_node: ProxyNode,
) -> None:
    service = proxy_node.create_service("six", ipFamilies=["IPv6"])
    address = service["spec"]["clusterIP"]
    proxy_node.set_endpoints("six", "pod-a", family="IPv6")
    eventually(lambda: f"{address} . tcp . 80 : goto service" in proxy_node.table("ip6"))
    assert address not in proxy_node.table("ip")
    assert "was changed by another process" not in proxy_node.log
    proxy_node.node.exec("nft", "delete", "table", "ip6", "kube-proxy")
    eventually(lambda: f"{address} . tcp . 80 : goto service" in proxy_node.table("ip6"))
    assert "table ip6 kube-proxy was changed by another process" in proxy_node.log
    assert "table ip kube-proxy was changed" not in proxy_node.log


def test_ipv6_service_supports_udp_and_session_affinity(proxy_node: ProxyNode) -> None:
    servers = [proxy_node.serve(pod, port, udp=port == 5353) for pod in POD_IPV6 for port in (8080, 5353)]
    dns = proxy_node.create_service(
        "dns-six", ipFamilies=["IPv6"], ports=[{"port": 53, "targetPort": 5353, "protocol": "UDP"}]
    )
    proxy_node.set_endpoints("dns-six", "pod-a", port=5353, protocol="UDP", family="IPv6")
    web = proxy_node.create_service("sticky-six", ipFamilies=["IPv6"], sessionAffinity="ClientIP")
    proxy_node.set_endpoints("sticky-six", "pod-a", "pod-b", family="IPv6")
    eventually(lambda: proxy_node.request_from("pod-b", dns["spec"]["clusterIP"], 53, udp=True, timeout=0.3))
    address = web["spec"]["clusterIP"]
    eventually(lambda: proxy_node.request_from("node", address, 80))
    assert len({proxy_node.request_from("node", address, 80)[0] for _ in range(15)}) == 1
    proxy_node.set_endpoints("dns-six", "pod-b", port=5353, protocol="UDP", family="IPv6")
    eventually(
        lambda: (
            proxy_node.request_from("node", dns["spec"]["clusterIP"], 53, udp=True, timeout=0.3)[0] == "pod-b"
        )
    )
    for server in servers:
        server.close()


def test_proxy_mode_change_keeps_connections_and_removes_old_rules(
    proxy_node: ProxyNode,
) -> None:
    servers = [proxy_node.serve(pod, 8080) for pod in POD_IPV6]
    service = proxy_node.create_service("steady", type="NodePort", ipFamilyPolicy="RequireDualStack")
    addresses = service["spec"]["clusterIPs"]
    proxy_node.set_endpoints("steady", *POD_IPV6)
    proxy_node.set_endpoints("steady", *POD_IPV6, family="IPv6")
    for address in addresses:
        eventually(lambda ip=address: proxy_node.request_from("pod-a", ip, 80, timeout=0.2))

    def connect(address: str, port: int) -> socket.socket:
        return socket.create_connection((address, port), timeout=10)

    with ExitStack() as stack:
        # Those from outside are masqueraded.
        open_ones = [proxy_node.pods["pod-a"].call(lambda ip=ip: connect(ip, 80)) for ip in addresses]
        node_port = service["spec"]["ports"][0]["nodePort"]
        open_ones += [connect(ip, node_port) for ip in (proxy_node.address, proxy_node.address6)]
        for connection in open_ones:
            stack.enter_context(connection)

        def read_responses() -> list[bytes]:
            for connection in open_ones:
                connection.sendall(b"?")
            return [connection.recv(100) for connection in open_ones]

        before = read_responses()
        for mode in ("iptables", "nftables"):
            proxy_node.change_mode(mode)
            assert read_responses() == before
            for address in addresses:
                assert proxy_node.request_from("pod-a", address, 80)

            def are_old_rules_removed(mode: str = mode) -> bool:
                """KUBE-FIREWALL stays, as the kernel still routes 127.0.0.1."""
                if mode == "iptables":
                    return "kube-proxy" not in proxy_node.node.exec("nft", "list", "tables")
                saved = [proxy_node.node.exec(program) for program in ("iptables-save", "ip6tables-save")]
                return set(re.findall("KUBE-[A-Z-]+", "".join(saved))) <= {"KUBE-FIREWALL"}

            eventually(are_old_rules_removed)
            assert read_responses() == before
    for server in servers:
        server.close()


def test_health_check_counts_only_the_endpoints_of_its_ip_family(proxy_node: ProxyNode) -> None:
    spec = {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ipFamilyPolicy": "RequireDualStack"}
    port = proxy_node.create_service("half", **spec)["spec"]["healthCheckNodePort"]
    proxy_node.set_endpoints("half", "pod-a")
    eventually(lambda: proxy_node.healthz(port) == 200)

    def ipv6_status() -> int:
        with closing(http.client.HTTPConnection(proxy_node.address6, port, timeout=30)) as connection:
            connection.request("GET", "/")
            return connection.getresponse().status

    assert ipv6_status() == 503
    proxy_node.set_endpoints("half", "pod-a", family="IPv6")
    eventually(lambda: ipv6_status() == 200)


def test_both_ip_families_are_proxied_without_a_cluster_cidr(proxy_node: ProxyNode) -> None:
    proxy_node.stop()
    proxy_node.node.exec("nft", "flush", "ruleset")
    try:
        proxy_node.start(clusterCIDR="")
        service = proxy_node.create_service("unlisted", ipFamilies=["IPv6"])
        proxy_node.set_endpoints("unlisted", "pod-a", family="IPv6")
        with closing(proxy_node.serve("pod-a", 8080)):
            eventually(
                lambda: proxy_node.request_from("pod-b", service["spec"]["clusterIP"], 80, timeout=0.3)
            )
        eventually(lambda: '"IPv6"' in proxy_node.http(10256, "/healthz")[1])
    finally:
        proxy_node.stop()
        proxy_node.start()
