"""What nodes do during a change of the CNI plugin, with real packets, rules and files."""

import itertools
import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kubeforge import errors, resources
from kubeforge.inventory import load
from kubeforge.migrations import interface
from kubeforge.migrations import network_plugin_addresses as addresses
from kubeforge.migrations import network_plugin_machines as machines
from kubeforge.state import local as states
from tests.component.kubeforge import plugin_nodes
from tests.component.kubeforge.plugin_nodes import Nodes, source_seen_by

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
NUMBERS = {"a": 1, "b": 2}
PLAN = addresses.AddressPlan(
    nodes={
        name: addresses.NodeRanges(
            (f"192.0.2.{n}", f"2001:db8::{n}"),
            cidrs := (f"10.244.{n}.0/24", f"fd00:244:0:{n}::/64"),
            (*cidrs, f"10.244.20{n}.64/26"),
        )
        for name, n in NUMBERS.items()
    }
)
LEFTOVERS = {
    "kubeforge": """
        mkdir -p /run/cni-ipam-state/kubeforge
        touch /etc/cni/net.d/10-kubeforge.conflist /var/lib/cni/results/kubeforge-1-eth0
        ip link add cni0 type bridge; ip link add kubeforge.1 type vxlan id 1 dstport 8472
        nft add table inet kubeforge-network; nft add table inet kubeforge-policy
        ip route add 10.244.2.0/24 via 192.0.2.2 proto 157""",
    "flannel": """
        mkdir -p /run/flannel /var/lib/cni/flannel /var/lib/cni/networks/cbr0
        touch /etc/cni/net.d/10-flannel.conflist /opt/cni/bin/flannel /var/lib/cni/results/cbr0-1-eth0
        ip link add cni0 type bridge; ip link add flannel.1 type vxlan id 1 dstport 8472
        iptables-nft -N FLANNEL-FWD; iptables-nft -A FORWARD -j FLANNEL-FWD
        ip route add 10.244.2.0/24 via 192.0.2.2; ip route add fd00:244:0:2::/64 via 2001:db8::2""",
    "calico": """
        mkdir -p /run/calico/cgroup /run/nodeagent /var/lib/calico /var/log/calico/cni /var/lib/cni/networks
        mount -t tmpfs none /run/calico/cgroup
        touch /etc/cni/net.d/10-calico.conflist /etc/cni/net.d/calico-kubeconfig /opt/cni/bin/calico-ipam
        touch /opt/cni/bin/flannel
        ip link add vxlan.calico type vxlan id 4096 dstport 8472
        nft add table ip calico; nft add table arp calico-arp
        ip route add blackhole 10.244.201.64/26 proto 80
        ip route add 10.244.2.0/26 via 192.0.2.2 proto 12""",
}


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    cidrs = {name: [f"192.0.2.{n}/24", f"2001:db8::{n}/64"] for name, n in NUMBERS.items()}
    with plugin_nodes.started(tmp_path, cidrs) as started:
        yield started


def _run(directory: Path, nodes: Nodes, mode: str = "vxlan") -> interface.Run:
    settings = {
        "network": {"mode": mode},
        "pod_cidr": "10.244.0.0/16,fd00:244::/56",
        "service_cidr": "10.96.0.0/12,fd00:96::/112",
    }
    path = directory / "inventory.yml"
    path.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}, "children": nodes.groups()}}))
    state = states.ClusterState(directory / "state")
    state.root.mkdir()
    return plugin_nodes.make_run(load.load(path), state, "kubeforge", "calico")


def _connect_like_a_plugin(nodes: Nodes, link: str, vni: int) -> None:
    """Give both nodes a tunnel on the usual port, with routes in the main table."""
    for (name, n), (_, peer) in itertools.permutations(NUMBERS.items()):
        nodes[name].space.ip(
            f"link add {link} up type vxlan id {vni} remote 192.0.2.{peer} dstport 8472",
            f"address add 10.244.{n}.0/32 dev {link}",
            f"address add fd00:244:0:{n}::/128 dev {link} nodad",
            f"route add 10.244.{peer}.0/24 via 10.244.{peer}.0 dev {link} onlink",
            f"route add 10.244.20{peer}.64/26 via 10.244.{peer}.0 dev {link} onlink",
            f"route add fd00:244:0:{peer}::/128 dev {link}",
            f"route add fd00:244:0:{peer}::/64 via fd00:244:0:{peer}:: dev {link}",
        )


def _switch(run: interface.Run, old: str, new: str) -> None:
    parameters = machines.switch_parameters(run.inventory, old, new, ["kube-system/agent"])
    machines.call_all(run, ["a"], "switch", lambda _: parameters)


@pytest.mark.parametrize("mode", ["routes", "vxlan"])
def test_pods_reach_each_other_after_every_single_change(tmp_path: Path, nodes: Nodes, mode: str) -> None:
    run = _run(tmp_path, nodes, mode)
    pods = {}
    for name, n in NUMBERS.items():
        own = (f"10.244.{n}.5", f"fd00:244:0:{n}::5")
        pods |= dict.fromkeys(own, nodes.add_pod(name, f"pod{n}", *own))
        pods[f"10.244.20{n}.65"] = nodes.add_pod(name, f"block{n}", f"10.244.20{n}.65")
    before = {name: node.state() for name, node in nodes.items()}

    def check() -> None:
        for source, target in itertools.permutations(pods, 2):
            if (":" in source) == (":" in target):
                assert source_seen_by(target, pods[source]) == source
        for node, target in itertools.product(nodes.values(), ("10.244.1.5", "10.244.202.65")):
            assert source_seen_by(target, node.space)

    def one_at_a_time(operation: str) -> None:
        for name in nodes:
            configuration = machines.routes_configuration(run.inventory, PLAN, name)
            machines.call_all(run, [name], operation, lambda _, c=configuration: {"configuration": c})
            check()

    _connect_like_a_plugin(nodes, "old", 1)
    check()
    one_at_a_time("prepare_routes")
    one_at_a_time("activate_routes")
    for node in nodes.values():
        node.space.ip("link delete old")
        check()
    machines.route(run, PLAN)
    check()
    _connect_like_a_plugin(nodes, "new", 4096)
    one_at_a_time("deactivate_routes")
    one_at_a_time("finish")
    machines.call_all(run, nodes, "finish")
    for name, node in nodes.items():
        node.space.ip("link delete new")
        assert node.state() == before[name]


def test_reset_in_the_middle_removes_the_routes(tmp_path: Path, nodes: Nodes) -> None:
    node, play = nodes["a"], yaml.safe_load(resources.path("playbooks/reset.yml").read_text())[-1]
    before = node.state()
    machines.route(_run(tmp_path, nodes, "routes"), PLAN)
    for command in play["tasks"][0]["kubeforge.machine.reset"]["cleanups"]:
        node.shell(f"{command} || :")
    assert [line for line in node.state() if not line.startswith("/")] == [
        line for line in before if not line.startswith("/")
    ]


def test_routes_come_back_at_boot_and_follow_the_plan(tmp_path: Path, nodes: Nodes) -> None:
    run = _run(tmp_path, nodes)
    client, _ = nodes.add_pod("a", "pod1", "10.244.1.5"), nodes.add_pod("b", "pod2", "10.244.202.65")
    machines.route(run, PLAN)
    assert "enable --now kubeforge-network-migration" in nodes["a"].take_calls()
    nodes["a"].shell("ip link delete cni0-migration; ip rule delete lookup 4244")
    nodes["a"].shell("$(sed -n 's/^ExecStart=//p' /etc/systemd/system/kubeforge-network-migration.service)")
    assert source_seen_by("10.244.202.65", client) == "10.244.1.5"

    smaller = {
        name: addresses.NodeRanges(n.addresses, n.pod_cidrs, n.pod_cidrs) for name, n in PLAN.nodes.items()
    }
    machines.route(run, addresses.AddressPlan(nodes=smaller))
    routes = nodes["a"].shell("ip route show table 4244")
    assert "10.244.2.0/24" in routes and ".64/26" not in routes


@pytest.mark.parametrize(
    ("old", "new"), [("kubeforge", "calico"), ("calico", "flannel"), ("flannel", "kubeforge")]
)
def test_nothing_of_the_old_plugin_is_left(tmp_path: Path, nodes: Nodes, old: str, new: str) -> None:
    run, node = _run(tmp_path, nodes, "routes"), nodes["a"]
    before = node.state()
    node.shell(LEFTOVERS[old])
    _switch(run, old, new)
    calls = node.take_calls()
    assert calls[:2] == ["stop kubelet", "pods stop kube-system/agent"] and calls[-1] == "start kubelet"
    if "kubeforge" in (old, new):
        mode = "routes" if new == "kubeforge" else "none"
        assert node.shell("cat /etc/systemd/system/kube-network.service.d/*").endswith(
            f"ExecStart=\nExecStart=/bin/kube-network \\\n  --mode=routes \\\n  --mode={mode}\n"
        )
    assert ("restart kube-network" in calls) == ("kubeforge" in (old, new))
    _switch(run, old, new)
    machines.call_all(run, ["a"], "finish")
    assert node.state() == before


def test_calicos_pods_are_isolated_until_its_agent_is_ready(tmp_path: Path, nodes: Nodes) -> None:
    run = _run(tmp_path, nodes)
    machines.route(run, PLAN)
    _switch(run, "kubeforge", "calico")
    pods = {"10.244.1.5": nodes.add_pod("a", "cali1", "10.244.1.5")}
    pods["10.244.2.5"] = nodes.add_pod("b", "pod2", "10.244.2.5")
    for source, target in itertools.permutations(pods):
        with pytest.raises(TimeoutError):
            source_seen_by(target, pods[source], timeout=0.3)
    machines.call_all(run, ["a"], "allow_pod_traffic")
    for source, target in itertools.permutations(pods):
        assert source_seen_by(target, pods[source]) == source


def test_plugin_stays_and_kubelet_returns_if_pods_cannot_be_stopped(tmp_path: Path, nodes: Nodes) -> None:
    run, node = _run(tmp_path, nodes), nodes["a"]
    node.shell(f"{LEFTOVERS['flannel']}; touch /var/broken")
    before = node.state()
    with pytest.raises(errors.MachineError, match="a: cannot stop the pods"):
        _switch(run, "flannel", "calico")
    assert (node.take_calls()[-1], node.state()) == ("start kubelet", before)


def test_reference_plugins_that_calico_overwrote_count_as_ours_again(tmp_path: Path, nodes: Nodes) -> None:
    record = {f"/opt/cni/bin/{name}": ["1:1"] for name in ("portmap", "bridge")}
    nodes["a"].shell(
        f"echo '{json.dumps(record)}' >/var/lib/kubeforge/cni-plugins.json; touch -d @7 {' '.join(record)}"
    )
    _switch(_run(tmp_path, nodes), "calico", "flannel")
    assert json.loads(nodes["a"].shell("cat /var/lib/kubeforge/cni-plugins.json")) == record | {
        "/opt/cni/bin/portmap": ["0:7"]
    }
