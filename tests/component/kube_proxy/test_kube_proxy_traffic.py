"""The real kube-proxy with real nft and iptables: every client reaches Services in both modes."""

import json
import re
import signal
import socket
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.api.node_load_balancers import Port, ingress_entry
from tests.component.kube_proxy.proxy_machine import ProxyNode, eventually
from tests.component.netns import run


@pytest.fixture(scope="module", params=["nftables", "iptables"])
def proxy_node(proxy_machine: ProxyNode, request: pytest.FixtureRequest) -> ProxyNode:
    proxy_machine.change_mode(request.param)
    return proxy_machine


#: Where the modes differ, or the rules do not matter.
only_nftables = pytest.mark.parametrize("proxy_node", ["nftables"], indirect=True)


def is_refused(proxy_node: ProxyNode, origin: str, address: str, port: int) -> bool:
    try:
        proxy_node.request_from(origin, address, port)
    except ConnectionRefusedError:
        return True
    return False


def is_dropped(proxy_node: ProxyNode, origin: str, address: str, port: int) -> bool:
    try:
        proxy_node.request_from(origin, address, port, timeout=0.3)
    except TimeoutError:
        return True
    return False


@pytest.fixture
def web(proxy_node: ProxyNode, request: pytest.FixtureRequest) -> Any:
    """A NodePort Service backed by both pods on port 8080, deleted after the test."""
    name = request.node.originalname.replace("_", "-")[:50].strip("-")
    servers = [proxy_node.serve(pod, 8080) for pod in ("pod-a", "pod-b")]
    service = proxy_node.create_service(name, type="NodePort")
    proxy_node.set_endpoints(name, "pod-a", "pod-b")
    ip, node_port = service["spec"]["clusterIP"], service["spec"]["ports"][0]["nodePort"]
    # The first packet may go before the rules are there, and the next one waits for a second.
    eventually(lambda: proxy_node.request_from("node", ip, 80, timeout=0.2))
    yield name, ip, node_port
    for server in servers:
        server.close()
    assert (
        proxy_node.server.admin.request("DELETE", f"/api/v1/namespaces/default/services/{name}").status == 200
    )
    path = f"/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/{name}"
    proxy_node.server.admin.request("DELETE", path)


def test_cluster_ip_reaches_all_endpoints_from_pods_and_node(proxy_node: ProxyNode, web: Any) -> None:
    _, ip, _ = web
    for origin in ("pod-a", "node"):
        responders = {proxy_node.request_from(origin, ip, 80)[0] for _ in range(30)}
        assert responders == {"pod-a", "pod-b"}


def test_cluster_ip_preserves_source_ip_of_calling_pod(proxy_node: ProxyNode, web: Any) -> None:
    _, ip, _ = web
    responses = {tuple(proxy_node.request_from("pod-a", ip, 80)) for _ in range(30)}
    # Through itself (hairpin) a pod is masqueraded as its node, else the answer would not come back this way.
    assert ("pod-b", "10.244.1.2") in responses
    assert dict(responses)["pod-a"] == "10.244.1.1"


def test_node_port_is_reachable_from_outside_and_from_pods(proxy_node: ProxyNode, web: Any) -> None:
    _, _, node_port = web
    for origin in ("outside", "pod-a", "node"):
        assert proxy_node.request_from(origin, proxy_node.address, node_port)[0] in ("pod-a", "pod-b")
    if proxy_node.mode == "iptables":
        assert proxy_node.request_from("node", "127.0.0.1", node_port)[1] == "10.244.1.1"


@only_nftables
def test_network_programming_latency_is_measured(proxy_node: ProxyNode, web: Any) -> None:
    path = f"/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/{web[0]}"
    now = datetime.now(UTC).isoformat()
    change = {"metadata": {"annotations": {"endpoints.kubernetes.io/last-change-trigger-time": now}}}
    assert proxy_node.server.admin.merge_patch(path, change).status == 200

    def has_programming_latency_metric() -> bool:
        with urllib.request.urlopen("http://127.0.0.1:10249/metrics", timeout=5) as response:
            text = response.read().decode()
        return 'kubeproxy_network_programming_duration_seconds_count{ip_family="IPv4"} 1.0' in text

    eventually(lambda: proxy_node.node.call(has_programming_latency_metric))


def test_metrics_port_reports_proxy_mode(proxy_node: ProxyNode) -> None:
    def mode() -> bytes:
        with urllib.request.urlopen("http://127.0.0.1:10249/proxyMode", timeout=5) as response:
            return bytes(response.read())

    assert proxy_node.node.call(mode).decode() == proxy_node.mode


@only_nftables
def test_other_ports_of_a_cluster_ip_are_rejected(proxy_node: ProxyNode, web: Any) -> None:
    _, ip, _ = web
    with pytest.raises(ConnectionRefusedError):
        proxy_node.request_from("pod-a", ip, 81)
    with pytest.raises(ConnectionRefusedError):
        proxy_node.request_from("node", ip, 81)


def test_service_without_endpoints_is_rejected_at_once(proxy_node: ProxyNode, web: Any) -> None:
    name, ip, node_port = web
    proxy_node.set_endpoints(name)
    eventually(lambda: is_refused(proxy_node, "pod-a", ip, 80))
    assert is_refused(proxy_node, "node", ip, 80)
    assert is_refused(proxy_node, "outside", proxy_node.address, node_port)


@only_nftables
def test_other_programs_can_redirect_a_service_without_endpoints(proxy_node: ProxyNode, web: Any) -> None:
    name, ip, _ = web
    proxy_node.set_endpoints(name)
    eventually(lambda: is_refused(proxy_node, "node", ip, 80))
    redirect = f"type nat hook output priority -100; ip daddr {ip} tcp dport 80 dnat to 10.244.1.2:8080"
    proxy_node.node.exec("nft", f"table ip redirector {{ chain output {{ {redirect}; }}; }}")
    try:
        assert not is_refused(proxy_node, "node", ip, 80)
    finally:
        proxy_node.node.exec("nft", "delete table ip redirector")


def test_external_ip_cannot_hijack_another_services_cluster_ip(proxy_node: ProxyNode, web: Any) -> None:
    contested_ip = "10.96.255.1" if proxy_node.mode == "nftables" else "10.96.255.2"
    proxy_node.create_service(f"waiting-thief-{proxy_node.mode}", externalIPs=[contested_ip])
    proxy_node.set_endpoints(f"waiting-thief-{proxy_node.mode}", "pod-b")
    eventually(
        lambda: proxy_node.request_from("node", contested_ip, 80, timeout=0.2) == ["pod-b", "10.244.1.1"]
    )
    proxy_node.create_service(f"late-{proxy_node.mode}", clusterIP=contested_ip)
    proxy_node.set_endpoints(f"late-{proxy_node.mode}", "pod-a")
    eventually(lambda: {proxy_node.request_from("node", contested_ip, 80)[0] for _ in range(9)} == {"pod-a"})
    assert "sync failed" not in proxy_node.log

    name, ip, _ = web
    server = proxy_node.serve("pod-b", 9090, answer="thief")
    thief = f"another-thief-{proxy_node.mode}"
    thief_ip = proxy_node.create_service(thief, externalIPs=[ip])["spec"]["clusterIP"]
    proxy_node.set_endpoints(thief, "pod-b", port=9090)
    eventually(lambda: proxy_node.request_from("node", thief_ip, 80, timeout=0.2)[0] == "thief")
    proxy_node.set_endpoints(name)
    eventually(lambda: is_refused(proxy_node, "pod-a", ip, 80))
    proxy_node.set_endpoints(name, "pod-a")
    eventually(lambda: proxy_node.request_from("node", ip, 80)[0] == "pod-a")
    server.close()


def test_session_affinity_keeps_a_client_at_one_endpoint(proxy_node: ProxyNode, web: Any) -> None:
    name, ip, _ = web
    path = f"/api/v1/namespaces/default/services/{name}"
    assert proxy_node.server.admin.merge_patch(path, {"spec": {"sessionAffinity": "ClientIP"}}).status == 200
    eventually(lambda: re.search("affinity-10800|--seconds 10800", proxy_node.table()))
    assert len({proxy_node.request_from("node", ip, 80)[0] for _ in range(15)}) == 1


def test_local_traffic_policy_keeps_client_ip_and_drops_without_local_endpoints(
    proxy_node: ProxyNode, web: Any
) -> None:
    name, _ip, node_port = web
    path = f"/api/v1/namespaces/default/services/{name}"
    patch = {"spec": {"externalTrafficPolicy": "Local"}}
    assert proxy_node.server.admin.merge_patch(path, patch).status == 200
    eventually(
        lambda: (
            proxy_node.request_from("outside", proxy_node.address, node_port)[1]
            == proxy_node.external_address
        )
    )
    proxy_node.set_endpoints(name, "pod-a", "pod-b", nodeName="another")
    eventually(lambda: is_dropped(proxy_node, "outside", proxy_node.address, node_port))
    # Pods and the node itself are no outside traffic.
    assert proxy_node.request_from("pod-a", proxy_node.address, node_port)
    assert proxy_node.request_from("node", proxy_node.address, node_port)


@only_nftables
def test_terminating_endpoints_serve_when_there_are_no_others(proxy_node: ProxyNode, web: Any) -> None:
    name, ip, _ = web
    proxy_node.set_endpoints(name, "pod-a", conditions={"ready": False, "serving": True, "terminating": True})
    eventually(lambda: {proxy_node.request_from("node", ip, 80)[0] for _ in range(10)} == {"pod-a"})


@pytest.fixture(params=["cluster-ip", "node-port"])
def dns(proxy_node: ProxyNode, request: pytest.FixtureRequest) -> Iterator[tuple[str, Callable[..., str]]]:
    """A UDP Service, and the response that one flow to it gets: the server's name."""
    name = f"dns-{request.param}-{proxy_node.mode}"
    servers = [
        proxy_node.serve(pod, port, udp=True, answer=f"{pod}:{port}")
        for pod in ("pod-a", "pod-b")
        for port in (5353, 5354)
    ]
    service = proxy_node.create_service(
        name, type="NodePort", ports=[{"port": 53, "targetPort": 5353, "protocol": "UDP"}]
    )
    origin, address, port = "node", service["spec"]["clusterIP"], 53
    if request.param == "node-port":
        origin, address, port = "outside", proxy_node.address, service["spec"]["ports"][0]["nodePort"]

    def query(source: int = 20053) -> str:
        return str(proxy_node.request_from(origin, address, port, udp=True, source=source, timeout=0.2)[0])

    # An earlier Service can have had the same random node port, and its flow outlives a stopped kube-proxy.
    proxy_node.node.exec("conntrack", "--flush")
    yield name, query
    path = f"/api/v1/namespaces/default/services/{name}"
    assert proxy_node.server.admin.request("DELETE", path).status == 200
    for server in servers:
        server.close()


def test_udp_flow_follows_endpoint_changes(
    proxy_node: ProxyNode, dns: tuple[str, Callable[..., str]]
) -> None:
    name, request = dns
    with pytest.raises(OSError):
        pytest.fail(f"{request()} has answered for a Service without endpoints")
    proxy_node.set_endpoints(name, "pod-a", port=5353, protocol="UDP", conditions={"ready": False})
    with pytest.raises(OSError):
        request()
    for pod, port in (("pod-a", 5353), ("pod-b", 5353), ("pod-b", 5354)):
        proxy_node.set_endpoints(name, pod, port=port, protocol="UDP")
        eventually(lambda expected=f"{pod}:{port}": request() == expected)


def insert_untranslated_udp_flow(proxy_node: ProxyNode, service: str, source_port: int) -> None:
    """Adds the conntrack entry that a packet to a node port creates while the Service has no rules."""
    spec = proxy_node.server.admin.get(f"/api/v1/namespaces/default/services/{service}").json["spec"]
    proxy_node.node.exec(
        *("conntrack", "-I", "-p", "udp", "--timeout", "600"),
        *("--src", proxy_node.external_address, "--sport", str(source_port)),
        *("--dst", proxy_node.address, "--dport", str(spec["ports"][0]["nodePort"])),
    )


def serve_udp_and_wait_for_cleanup(proxy_node: ProxyNode, dns: tuple[str, Callable[..., str]]) -> None:
    """Moves a flow from pod-b to pod-a. Once it has moved, kube-proxy has no cleanup left to do."""
    name, request = dns
    for pod in ("pod-b", "pod-a"):
        proxy_node.set_endpoints(name, pod, port=5353, protocol="UDP")
        eventually(lambda expected=f"{pod}:5353": request() == expected)


@pytest.mark.parametrize("dns", ["node-port"], indirect=True)
def test_untranslated_udp_flow_is_deleted_when_a_serving_endpoint_changes_its_state(
    proxy_node: ProxyNode, dns: tuple[str, Callable[..., str]]
) -> None:
    name, request = dns
    serve_udp_and_wait_for_cleanup(proxy_node, dns)
    insert_untranslated_udp_flow(proxy_node, name, 20057)
    terminating = {"ready": False, "serving": True, "terminating": True}
    proxy_node.set_endpoints(name, "pod-a", port=5353, protocol="UDP", conditions=terminating)
    eventually(lambda: request(20057) == "pod-a:5353")


@pytest.mark.parametrize("dns", ["node-port"], indirect=True)
def test_untranslated_udp_flow_is_deleted_when_flushed_rules_are_restored(
    proxy_node: ProxyNode, dns: tuple[str, Callable[..., str]]
) -> None:
    name, request = dns
    serve_udp_and_wait_for_cleanup(proxy_node, dns)
    insert_untranslated_udp_flow(proxy_node, name, 20058)
    proxy_node.node.exec("nft", "flush", "ruleset")
    eventually(lambda: request(20058) == "pod-a:5353")


@only_nftables
@pytest.mark.parametrize("dns", ["cluster-ip"], indirect=True)
def test_udp_flow_with_local_traffic_policy_waits_for_local_endpoint(
    proxy_node: ProxyNode, dns: tuple[str, Callable[..., str]]
) -> None:
    name, request = dns
    local = {"spec": {"internalTrafficPolicy": "Local"}}
    path = f"/api/v1/namespaces/default/services/{name}"
    assert proxy_node.server.admin.merge_patch(path, local).status == 200
    proxy_node.set_endpoints(name, "pod-a", port=5353, protocol="UDP")
    eventually(lambda: request() == "pod-a:5353")
    proxy_node.set_endpoints(name, "pod-a", port=5353, protocol="UDP", nodeName="another")
    eventually(lambda: "udp . 53 : drop" in proxy_node.table())
    with pytest.raises(OSError):
        request(20055)
    proxy_node.set_endpoints(name, "pod-b", port=5353, protocol="UDP")
    eventually(lambda: request(20055) == request() == "pod-b:5353")


@pytest.mark.parametrize("dns", ["node-port"], indirect=True)
def test_kube_proxy_restart_keeps_session_affinity_and_udp_flows(
    proxy_node: ProxyNode, web: Any, dns: tuple[str, Callable[..., str]]
) -> None:
    path = f"/api/v1/namespaces/default/services/{web[0]}"
    assert proxy_node.server.admin.merge_patch(path, {"spec": {"sessionAffinity": "ClientIP"}}).status == 200
    eventually(lambda: re.search("affinity-10800|--seconds 10800", proxy_node.table()))
    proxy_node.request_from("node", web[1], 80)
    proxy_node.set_endpoints(dns[0], "pod-a", "pod-b", port=5353, protocol="UDP")
    # The kernel forgets a flow after half a minute, which a restart takes on a busy computer.
    proxy_node.node.exec("sysctl", "-qw", "net.netfilter.nf_conntrack_udp_timeout=600")
    source = {"nftables": 20054, "iptables": 20056}[proxy_node.mode]
    # The endpoint of an earlier test has another port.
    eventually(lambda: dns[1](source).endswith(":5353"))

    def affinity_and_udp_flows() -> tuple[list[str], list[str]]:
        """Clients in affinity sets, and the ids of UDP flows."""
        flows = proxy_node.node.exec("conntrack", "-L", "-p", "udp", "-o", "id")
        return proxy_node.affinity_clients(), re.findall(rf"sport={source}.* (id=\d+)", flows)

    before = affinity_and_udp_flows()
    assert len(before[0]) == len(before[1]) == 1
    proxy_node.stop()
    thief = f"{proxy_node.mode}-thief"
    proxy_node.create_service(thief, externalIPs=["10.96.0.1"], ports=[{"port": 443}])
    proxy_node.set_endpoints(thief, "pod-a")
    proxy_node.start()
    assert affinity_and_udp_flows() == before
    eventually(lambda: thief in proxy_node.table())
    assert not re.search(r"10\.96\.0\.1 \. tcp . 443 : goto external|thief external IP", proxy_node.table())


def test_load_balancer_source_ranges_are_enforced(proxy_node: ProxyNode, web: Any) -> None:
    name, _, _ = web
    path = f"/api/v1/namespaces/default/services/{name}"
    admin = proxy_node.server.admin
    spec = {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.99.0.0/16"]}
    assert admin.merge_patch(path, {"spec": spec}).status == 200
    # The route is in this computer's namespace, so tests that run at the same time need different addresses.
    address = f"{proxy_node.subnet.ipv4_prefix}.200"
    status = {"loadBalancer": {"ingress": [{"ip": address}]}}
    assert admin.merge_patch(f"{path}/status", {"status": status}).status == 200
    eventually(lambda: address in proxy_node.table())
    run("ip", "route", "replace", f"{address}/32", "via", proxy_node.address)
    try:
        with pytest.raises(TimeoutError):
            proxy_node.request_from("outside", address, 80, timeout=0.3)
        assert admin.merge_patch(path, {"spec": {"loadBalancerSourceRanges": None}}).status == 200
        eventually(lambda: proxy_node.request_from("outside", address, 80, timeout=0.3))
    finally:
        run("ip", "route", "del", f"{address}/32")


def test_own_address_serves_only_granted_ports_that_no_program_has(proxy_node: ProxyNode, web: Any) -> None:
    name, address, admin = web[0], proxy_node.address, proxy_node.server.admin
    path = f"/api/v1/namespaces/default/services/{name}"

    def set_port(port: int, granted: int) -> None:
        spec = {"type": "LoadBalancer", "ports": [{"port": port, "targetPort": 8080}]}
        assert admin.merge_patch(path, {"spec": spec}).status == 200
        entries = [ingress_entry(ip, [Port(granted, "TCP")]) for ip in (address, "192.0.2.77")]
        status = {"status": {"loadBalancer": {"ingress": entries}}}
        assert admin.merge_patch(f"{path}/status", status).status == 200
        eventually(lambda: proxy_node.request_from("node", web[1], port, timeout=0.3))

    def has_event() -> bool:
        events = admin.get("/api/v1/namespaces/default/events").json["items"]
        return any(item["reason"] == "PortInUse" and "2222/TCP" in item["message"] for item in events)

    set_port(8000, granted=8000)
    for origin in ("outside", "node", "pod-a"):
        eventually(lambda origin=origin: proxy_node.request_from(origin, address, 8000, timeout=0.3))
    assert "192.0.2.77" not in proxy_node.table()
    set_port(8001, granted=8000)
    assert is_refused(proxy_node, "outside", address, 8001)
    with proxy_node.node.call(lambda: socket.create_server(("", 2222))) as sshd:
        set_port(2222, granted=2222)
        sshd.settimeout(30)
        with socket.create_connection((address, 2222), 30):
            sshd.accept()[0].close()
        eventually(has_event)


def test_flushed_rules_are_restored_immediately(proxy_node: ProxyNode, web: Any) -> None:
    _, ip, _ = web
    proxy_node.node.exec("nft", "flush", "ruleset")
    eventually(lambda: proxy_node.request_from("pod-a", ip, 80, timeout=0.2))
    assert "was changed by another process" in proxy_node.log


def test_connections_survive_kube_proxy_restart(proxy_node: ProxyNode, web: Any) -> None:
    _, ip, _ = web

    def connect() -> socket.socket:
        sock = socket.socket()
        sock.settimeout(3)
        sock.connect((ip, 80))
        return sock

    with proxy_node.pods["pod-a"].call(connect) as connection:
        connection.sendall(b"?")
        before = connection.recv(100)
        proxy_node.stop()
        assert proxy_node.request_from("pod-a", ip, 80), "rules stay while kube-proxy is down"
        api = proxy_node.server.process
        api.send_signal(signal.SIGSTOP)
        try:
            proxy_node.start()  # Healthy without the API: the node stays in its load balancers.
            assert proxy_node.request_from("pod-a", ip, 80)
        finally:
            api.send_signal(signal.SIGCONT)
        connection.sendall(b"?")
        assert connection.recv(100) == before
    assert proxy_node.request_from("pod-a", ip, 80)


@only_nftables
def test_health_check_node_port_counts_local_endpoints(proxy_node: ProxyNode, web: Any) -> None:
    name, _, _ = web
    path = f"/api/v1/namespaces/default/services/{name}"
    spec = {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}
    response = proxy_node.server.admin.merge_patch(path, {"spec": spec})
    port = response.json["spec"]["healthCheckNodePort"]
    status, body = eventually(lambda: proxy_node.http(port, "/"))
    assert status == "HTTP 200" and '"localEndpoints":2' in body.replace(" ", "")
    terminating = {"ready": False, "serving": True, "terminating": True}
    proxy_node.set_endpoints(name, "pod-a", "pod-b", conditions=terminating)
    eventually(lambda: proxy_node.healthz(port, "/") == 503)
    proxy_node.set_endpoints(name, "pod-a")
    eventually(lambda: proxy_node.healthz(port, "/") == 200)
    proxy_node.set_endpoints(name, "pod-a", nodeName="another")
    eventually(lambda: proxy_node.healthz(port, "/") == 503)


@only_nftables
def test_rule_sync_writes_only_changed_services(proxy_node: ProxyNode, web: Any) -> None:
    name, _ip, _ = web
    counter = "kubeproxy_sync_proxy_rules_duration_seconds_count"
    other_service = proxy_node.create_service("other")
    proxy_node.set_endpoints("other", "pod-b")
    eventually(lambda: other_service["spec"]["clusterIP"] in proxy_node.table())
    handle = [
        line
        for line in proxy_node.node.exec("nft", "-a", "list", "table", "ip", "kube-proxy").splitlines()
        if name in line and line.strip().startswith("chain service-")
    ]
    started = time.perf_counter()
    proxy_node.set_endpoints("other", "pod-a")
    eventually(lambda: "10.244.1.2:8080" in proxy_node.node.exec("nft", "list", "table", "ip", "kube-proxy"))
    print(f"changed after {1000 * (time.perf_counter() - started):.0f} ms", counter)
    after = [
        line
        for line in proxy_node.node.exec("nft", "-a", "list", "table", "ip", "kube-proxy").splitlines()
        if name in line and line.strip().startswith("chain service-")
    ]
    assert handle == after


@only_nftables
def test_healthz_reports_each_ip_family_and_is_counted(proxy_node: ProxyNode) -> None:
    body = json.loads(proxy_node.http(10256, "/healthz")[1])
    assert body["healthy"] and body["nodeEligible"]
    assert {family: status["healthy"] for family, status in body["status"].items()} == {
        "IPv4": True,
        "IPv6": True,
    }

    def metrics() -> bytes:
        with urllib.request.urlopen("http://127.0.0.1:10249/metrics", timeout=30) as response:
            return response.read()

    assert b'kubeproxy_proxy_healthz_total{code="200"}' in proxy_node.node.call(metrics)


def test_cleanup_flag_removes_all_rules(proxy_node: ProxyNode) -> None:
    proxy_node.stop()

    def remaining_rules() -> list[str]:
        """KUBE-FIREWALL stays, as the kernel still routes 127.0.0.1."""
        chains = re.findall("^:(KUBE-.*) -", proxy_node.node.exec("iptables-save"), re.MULTILINE)
        tables = re.findall("kube-proxy", proxy_node.node.exec("nft", "list", "tables"))
        return [name for name in (*chains, *tables) if name != "KUBE-FIREWALL"]

    assert remaining_rules()
    proxy_node.node.exec(sys.executable, "-m", "control_plane.node.kube_proxy", "--cleanup")
    assert not remaining_rules()
