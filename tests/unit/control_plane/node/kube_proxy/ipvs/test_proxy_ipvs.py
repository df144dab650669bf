"""Services become IPVS virtual servers, and existing ones are reconciled with the desired ones."""

from pathlib import Path
from typing import Any

import pytest

from control_plane.component_base import subprocesses
from control_plane.component_base.flags import UsageError
from control_plane.node.kube_proxy.config import IpvsSettings
from control_plane.node.kube_proxy.endpoint_selection import categorize_endpoints
from control_plane.node.kube_proxy.ipvs import kernel, servers
from control_plane.node.kube_proxy.ipvs.ruleset import Compiler, ServiceRules
from control_plane.node.kube_proxy.ipvs.servers import Balancing, DesiredServer, InstalledServer, RealServer
from control_plane.node.kube_proxy.ipvs.table import render_base_table
from control_plane.node.kube_proxy.mode import Node
from control_plane.node.kube_proxy.services import Endpoint, service_ports

WEB = ("tcp", "10.96.0.1", 80)
DNS = ("udp", "10.96.0.1", 53)
ROUND_ROBIN = Balancing("rr")
#: As ipvsadm 1.31 prints it.
LISTING = """\
IP Virtual Server version 1.2.1 (size=4096)
Prot LocalAddress:Port Scheduler Flags
  -> RemoteAddress:Port           Forward Weight ActiveConn InActConn
TCP  10.96.0.1:443 rr persistent 10800
  -> 10.1.1.1:6443                Masq    1      2          1
  -> 10.1.1.2:6443                Masq    0      0          0
UDP  10.96.0.1:53 wrr
SCTP 10.96.0.1:53 rr
FWM  1 rr
  -> 10.1.1.9:0                   Route   1      0          0
TCP  [fd00::1]:443 mh (mh-port) persistent 20
  -> [fd00::2]:6443               Masq    1      0          0
"""


def compile_service(*endpoints: Endpoint, status: str = "", **spec: Any) -> ServiceRules:
    base = {"clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1"], "ports": [{"port": 80, "nodePort": 30080}]}
    service = {"metadata": {"name": "web", "namespace": "default"}, "spec": {**base, **spec}}
    if status:
        service["status"] = {"loadBalancer": {"ingress": [{"ip": status}]}}
    node = Node(ip="192.0.2.1", node_port_addresses=("127.0.0.1", "192.0.2.1"))
    compiler = Compiler(family="ip", node=node, node_name="n1", scheduler="rr")
    return compiler.compile(
        [(port, categorize_endpoints(port, endpoints, "n1", "")) for port in service_ports(service)]
    )


def endpoint(ip: str, node: str = "n1") -> Endpoint:
    return Endpoint(ip=ip, port=8080, node=node)


def test_ipvs_listing_is_parsed_per_ip_family_without_non_address_entries() -> None:
    assert servers.parse_servers(LISTING, ipv6=False) == {
        ("tcp", "10.96.0.1", 443): InstalledServer(
            Balancing("rr", 10800), {"10.1.1.1:6443": RealServer(1, 3), "10.1.1.2:6443": RealServer(0, 0)}
        ),
        ("udp", "10.96.0.1", 53): InstalledServer(Balancing("wrr"), {}),
        ("sctp", "10.96.0.1", 53): InstalledServer(ROUND_ROBIN, {}),
    }
    parsed = servers.parse_servers(LISTING, ipv6=True)
    assert parsed == {
        ("tcp", "fd00::1", 443): InstalledServer(Balancing("mh", 20), {"[fd00::2]:6443": RealServer(1, 0)})
    }


def test_ipvs_adds_missing_servers_before_deleting_stale_ones() -> None:
    installed = {("tcp", "10.96.0.9", 80): InstalledServer(ROUND_ROBIN, {"10.1.1.1:1": RealServer(1, 5)})}
    desired = {
        WEB: DesiredServer(Balancing("mh", 60), ("10.1.1.1:8080",)),
        ("sctp", "fd00::1", 9): DesiredServer(ROUND_ROBIN, ()),
    }
    assert servers.ipvsadm_sync_commands(installed, desired) == [
        "-A -t 10.96.0.1:80 -s mh -b mh-port -p 60",
        "-a -t 10.96.0.1:80 -r 10.1.1.1:8080 -m -w 1",
        "-A --sctp-service [fd00::1]:9 -s rr",
        "-D -t 10.96.0.9:80",
    ]


def test_ipvs_transition_is_empty_when_up_to_date() -> None:
    installed = {WEB: InstalledServer(ROUND_ROBIN, {"10.1.1.1:8080": RealServer(1, 5)})}
    assert (
        servers.ipvsadm_sync_commands(installed, {WEB: DesiredServer(ROUND_ROBIN, ("10.1.1.1:8080",))}) == []
    )


@pytest.mark.parametrize(
    ("frontend", "state", "expected"),
    [
        pytest.param(WEB, RealServer(1, 2), "-e -t 10.96.0.1:80 -r 10.1.1.1:1 -m -w 0", id="connections"),
        pytest.param(WEB, RealServer(0, 1), "", id="still-connections"),
        pytest.param(WEB, RealServer(0, 0), "-d -t 10.96.0.1:80 -r 10.1.1.1:1", id="all-over"),
        pytest.param(WEB, RealServer(1, 0), "-d -t 10.96.0.1:80 -r 10.1.1.1:1", id="none-at-all"),
        pytest.param(DNS, RealServer(1, 2), "-d -u 10.96.0.1:53 -r 10.1.1.1:1", id="datagrams"),
    ],
)
def test_ipvs_real_server_is_removed_after_its_last_connection(
    frontend: servers.Frontend, state: RealServer, expected: str
) -> None:
    installed = {frontend: InstalledServer(ROUND_ROBIN, {"10.1.1.1:1": state})}
    lines = servers.ipvsadm_sync_commands(installed, {frontend: DesiredServer(ROUND_ROBIN, ())})
    assert lines == ([expected] if expected else [])


def test_ipvs_reenables_returning_real_server_and_updates_affinity() -> None:
    installed = {WEB: InstalledServer(ROUND_ROBIN, {"10.1.1.1:1": RealServer(0, 2)})}
    assert servers.ipvsadm_sync_commands(
        installed, {WEB: DesiredServer(Balancing("rr", 5), ("10.1.1.1:1",))}
    ) == [
        "-E -t 10.96.0.1:80 -s rr -p 5",
        "-e -t 10.96.0.1:80 -r 10.1.1.1:1 -m -w 1",
    ]


def test_each_service_address_and_node_port_is_ipvs_virtual_server() -> None:
    spec = {"type": "LoadBalancer", "externalIPs": ["198.51.100.7"], "healthCheckNodePort": 32000}
    part = compile_service(endpoint("10.244.0.2"), status="203.0.113.9", **spec)
    assert list(part.servers) == [
        WEB,
        ("tcp", "198.51.100.7", 80),
        ("tcp", "203.0.113.9", 80),
        ("tcp", "192.0.2.1", 30080),
    ]
    assert {server.real for server in part.servers.values()} == {("10.244.0.2:8080",)}
    assert part.addresses == {"10.96.0.1", "198.51.100.7", "203.0.113.9"}
    # Load balancers ask for a Service's health at its address.
    assert part.rules.elements["services"]["203.0.113.9 . tcp . 32000"] == "accept"


@pytest.mark.parametrize(
    ("endpoints", "spec", "internal", "external"),
    [
        pytest.param((), {}, ((), "reject-chain"), ((), "reject-chain"), id="no-endpoints"),
        pytest.param(
            ("n1", "n2"),
            {},
            (("n1", "n2"), "cluster-ip"),
            (("n1", "n2"), "mark-for-masquerade"),
            id="cluster",
        ),
        pytest.param(
            ("n1", "n2"),
            {"externalTrafficPolicy": "Local"},
            (("n1", "n2"), "cluster-ip"),
            (("n1",), "external-local"),
            id="external-local",
        ),
        pytest.param(
            ("n2",),
            {"externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local"},
            ((), "drop"),
            (("n2",), "external-elsewhere"),
            id="none-here",
        ),
    ],
)
def test_traffic_policies_select_ipvs_real_servers_and_rules(
    endpoints: tuple[str, ...],
    spec: dict[str, str],
    internal: tuple[tuple[str, ...], str],
    external: tuple[tuple[str, ...], str],
) -> None:
    part = compile_service(
        *(endpoint(f"10.244.0.{node[1:]}", node) for node in endpoints), type="NodePort", **spec
    )
    for ip, number, (nodes, rules) in (("10.96.0.1", 80, internal), ("192.0.2.1", 30080, external)):
        assert part.servers["tcp", ip, number].real == tuple(f"10.244.0.{node[1:]}:8080" for node in nodes)
        assert part.rules.elements["services"][f"{ip} . tcp . {number}"].removeprefix("goto ") == rules


def test_only_local_endpoints_get_hairpin_masquerade() -> None:
    part = compile_service(endpoint("10.244.0.2"), endpoint("10.244.1.2", "n2"))
    assert part.rules.elements["hairpins"] == {"10.244.0.2 . tcp . 8080 . 10.244.0.2": ""}


@pytest.mark.parametrize(
    ("node", "masquerade_all", "expected"),
    [
        (Node(pods="10.244.0.0/16"), False, "ip saddr != 10.244.0.0/16 goto mark-for-masquerade"),
        (Node(pods="veth*", by_interface=True), False, 'iifname != "veth*" goto mark-for-masquerade'),
        # The node's own packets to a Service come from the Service's address, which leads nowhere else.
        (Node(), False, "fib saddr type local goto mark-for-masquerade"),
        (Node(pods="10.244.0.0/16"), True, "goto mark-for-masquerade"),
    ],
)
def test_non_pod_traffic_to_cluster_ip_is_masqueraded(
    node: Node, masquerade_all: bool, expected: str
) -> None:
    text = render_base_table(family="ip", mark=1 << 14, node=node, masquerade_all=masquerade_all)
    assert f"chain cluster-ip {{\n    {expected}\n" in text


@pytest.mark.parametrize(
    ("code", "said", "expected"),
    [
        pytest.param(127, "", "the program ipvsadm", id="no-program"),
        pytest.param(255, "Scheduler or persistence engine not found", "module ip_vs_odd", id="scheduler"),
        pytest.param(2, "Can't initialize ipvs: Protocol not available", "module ip_vs: Can't", id="kernel"),
    ],
)
async def test_missing_kernel_ipvs_support_is_reported_with_cause(
    monkeypatch: pytest.MonkeyPatch, code: int, said: str, expected: str
) -> None:
    async def run(*arguments: str) -> bytes:
        raise subprocesses.CommandError(arguments, code, said)

    monkeypatch.setattr(subprocesses, "run", run)
    with pytest.raises(UsageError, match=expected):
        await kernel.prepare_kernel(IpvsSettings(scheduler="odd"))


async def test_ipvs_mode_sets_sysctls_and_timeouts(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    commands: list[str] = []

    async def run(*arguments: str) -> bytes:
        commands.append(" ".join(arguments[1:]))
        return b""

    monkeypatch.setattr(subprocesses, "run", run)
    for directory in ("ipv4/vs", "ipv4/conf/all"):
        (tmp_path / directory).mkdir(parents=True)
    files = ["vs/conntrack", "vs/expire_nodest_conn", "vs/expire_quiescent_template", "ip_forward"]
    for name in (*files, "conf/all/arp_ignore", "conf/all/arp_announce"):
        (tmp_path / "ipv4" / name).write_text("0\n")
    await kernel.prepare_kernel(IpvsSettings(), tmp_path)
    assert [(tmp_path / "ipv4" / name).read_text() for name in files] == ["1"] * 4
    assert (tmp_path / "ipv4/conf/all/arp_ignore").read_text() == "0\n"
    assert commands == ["-A -t 198.51.100.0:20000 -s rr", "-D -t 198.51.100.0:20000"]
    await kernel.prepare_kernel(IpvsSettings(strict_arp=True, timeouts=(900.0, 0.0, 1.5)), tmp_path)
    assert (tmp_path / "ipv4/conf/all/arp_announce").read_text() == "2"
    assert commands[-1] == "--set 900 0 2"
