"""The checks of pod traffic and external names, in network namespaces and against real name servers."""

import contextlib
from collections.abc import Iterator

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    external_names,
    feature_checks,
    pod_traffic,
    service_checks,
)

from tests.component.netns import Namespace, Namespaces
from tests.support import name_server
from tests.support.waiting import eventually

NODES = {4: ("192.0.2.1", "192.0.2.2"), 6: ("fd00:9::1", "fd00:9::2")}
PREFIXES = {4: ("10.244.1.", "10.244.2."), 6: ("fd00:244:1::", "fd00:244:2::")}


@pytest.fixture
def spaces() -> Iterator[Namespaces]:
    with contextlib.closing(Namespaces()) as namespaces:
        yield namespaces


def two_nodes(spaces: Namespaces, version: int, mode: str) -> tuple[Namespace, Namespace]:
    """Their bridges have no pods left, and so no carrier."""
    nodes, length = (spaces.add("a"), spaces.add("b")), {4: 24, 6: 64}[version]
    nodes[0].ip(f"link add eth0 type veth peer name eth0 netns {nodes[1].name}")
    for own, node in enumerate(nodes):
        node.exec("sysctl", "-qw", "net.ipv6.conf.all.forwarding=1", "net.ipv6.conf.default.accept_dad=0")
        address, peer = NODES[version][own], NODES[version][1 - own]
        prefix, remote = PREFIXES[version][own], PREFIXES[version][1 - own]
        nodad = " nodad" * (version == 6)
        node.ip(f"address add {address}/{length} dev eth0{nodad}", "link set eth0 up")
        node.ip("link add cni0 type bridge", "link set cni0 up", f"address add {prefix}1/{length} dev cni0")
        if mode == "routes":
            node.ip(f"route add {remote}0/{length} via {peer}")
            continue
        node.ip(
            f"link add kubeforge.1 type vxlan id 1 local {address} remote {peer} dstport 8472",
            f"link set kubeforge.1 address 0a:00:00:00:00:0{own} mtu 1400 up",
            f"address add {prefix}0 dev kubeforge.1{nodad}",
            f"neigh add {remote}0 lladdr 0a:00:00:00:00:0{1 - own} dev kubeforge.1",
            f"route add {remote}0/{length} via {remote}0 dev kubeforge.1 onlink",
        )
    return nodes


def failure(nodes: tuple[Namespace, Namespace], version: int) -> str:
    own, other = (node.call(lambda: pod_traffic.own_interface(NODES[version][0])) for node in nodes)
    peer = {"address": NODES[version][1], "pod_address": other["pod_address"], "mtu": other["pod_mtu"]}
    params = {"source": own["pod_address"], "peers": {"b": peer}, "timeout": 1.0}
    return nodes[0].call(lambda: pod_traffic.run(params, False))["failures"].get("b", "")


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
@pytest.mark.parametrize("version", [4, 6])
def test_working_pod_network_passes(spaces, version, mode):
    nodes = two_nodes(spaces, version, mode)
    eventually(lambda: failure(nodes, version) == "", "the links are up")


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ("meta l4proto icmp drop", ""),
        ("tcp dport 10250 drop", ""),
        ("ip saddr 10.244.0.0/16 drop", "pods"),
        ("ip saddr 10.244.0.0/16 reject with icmp type host-prohibited", "pods"),
        ("ip length > 1400 drop", "size"),
        ("drop", "node"),
    ],
)
def test_failure_says_what_does_not_arrive(spaces, rule, expected):
    nodes = two_nodes(spaces, 4, "routes")
    nodes[1].exec("nft", f"table ip t {{ chain c {{ type filter hook input priority 0; {rule}; }}; }}")
    assert failure(nodes, 4) == expected


def test_only_a_chain_that_forwards_nothing_is_blamed_and_its_remedy_works(spaces, monkeypatch):
    monkeypatch.setattr(feature_checks, "installed_command", lambda name: None)
    node, machine = spaces.add("a"), feature_checks.Machine("192.0.2.1", 1.0)

    def check():
        node.call(lambda: pod_traffic.check_forwarding(machine, {"pod_cidr": "10.244.0.0/16"}))

    chain = "chain c { type filter hook forward priority 0; policy drop; ct state established accept; }"
    node.exec("nft", f"table ip6 other {{ {chain}; }}")
    check()
    node.exec("nft", f"table inet mine {{ {chain}; }}")
    with pytest.raises(service_checks.Problem, match="chain inet mine c drops") as raised:
        check()
    node.exec("sh", "-ec", str(raised.value).rpartition("with: ")[2])
    check()


@pytest.mark.parametrize(
    ("recorded", "cluster_dns", "upstream", "problem"),
    [
        ("", {"*": "SERVFAIL"}, {"*": "SERVFAIL"}, ""),
        ("gone.test", {}, {}, ""),
        ("a.test b.test", {"a.test": "SERVFAIL", "b.test": "192.0.2.1"}, {"*": "SERVFAIL"}, ""),
        ("a.test", {"*": "SERVFAIL"}, {"a.test": "SERVFAIL", "*": "NOERROR"}, ""),
        ("a.test", {"*": "SERVFAIL"}, {"*": "REFUSED"}, "dns.upstream_servers works: .* refuses the query"),
        ("a.test", {"*": "SERVFAIL"}, {"*": "192.0.2.1"}, "cluster-dns returns SERVFAIL for a.test"),
        ("a.test", {"a.test": "SERVFAIL", "*": "NOERROR"}, {"*": "192.0.2.1"}, ""),
        ("a.test", {"*": "SERVFAIL"}, {"*": "SERVFAIL"}, "offline .* add external-names to `upgrade.skip_"),
    ],
    ids=[
        "never-resolved",
        "deleted",
        "one-works",
        "broken-domain",
        "broken-server",
        "broken-cluster-dns",
        "domain-answers-selectively",
        "offline",
    ],
)
def test_external_names_fail_only_if_the_servers_are_at_fault(
    tmp_path, monkeypatch, recorded, cluster_dns, upstream, problem
):
    own, other = name_server.bind("127.0.0.1"), name_server.bind("127.0.0.1")
    flags = [f"--port={own.getsockname()[1]}", f"--upstream-servers=127.0.0.1:{other.getsockname()[1]}"]
    monkeypatch.setattr(feature_checks, "installed_command", lambda name: command.Command(flags, "", {}))
    monkeypatch.setattr(external_names, "RECORD", str(tmp_path / "names"))
    (tmp_path / "names").write_text(recorded)
    with (
        name_server.serve(own, cluster_dns),
        name_server.serve(other, upstream),
        pytest.raises(service_checks.Problem, match=problem) if problem else contextlib.nullcontext(),
    ):
        external_names.check(feature_checks.Machine("127.0.0.1", 20.0), {})
