"""Which changes of the pod CIDR are migrations, and which ranges and variables they produce."""

import ipaddress
import random
import subprocess

import pytest

from control_plane.api import node_addresses
from control_plane.node.network import bgp, cni_configuration, ipsec, wireguard
from kubeforge.backups import restored_nodes
from kubeforge.converge import http_proxy, pod_networks
from kubeforge.migrations import interface, kinds, pod_cidr, pod_cidr_checks, schedule
from kubeforge.migrations.pod_cidr_ranges import Target
from kubeforge.preflight import facts, host_network, immutable_settings
from kubeforge.ssh import shell
from tests.unit.kubeforge.migrations.sites import load_inventory

KIND = kinds.KINDS["pod_cidr"]
OLD = "10.244.0.0/16"
DUAL = {"pod_cidr": f"{OLD},fd00:10:244::/56", "service_cidr": "10.96.0.0/12,fd00:10:96::/112"}


def members(mask="24", **more):
    flags = {"cluster-cidr": OLD, "node-cidr-mask-size": mask}
    return {"cp1": facts.Facts(flags=flags, pod_ranges=("10.244.1.0/24",), **more)}


def change_to(inventory, running, resizes_nodes=False):
    old, new = (
        pod_cidr.PodCidr(resizes_nodes=resizes_nodes).running(inventory, running),
        KIND.wanted(inventory),
    )
    return interface.Change(kind="pod_cidr", old=old, new=new) if old and old != new else None


def node(name, *cidrs, previous=()):
    labels = node_addresses.previous_pod_cidr_labels(previous)
    return {"metadata": {"name": name, "labels": labels}, "spec": {"podCIDRs": list(cidrs)}}


@pytest.mark.parametrize(
    ("settings", "has_flag", "restarts"),
    [
        pytest.param({}, True, None, id="unchanged"),
        pytest.param(DUAL, True, None, id="second-family"),
        pytest.param({"node_cidr_mask_size": 25}, False, None, id="mask-for-new-nodes"),
        pytest.param({"node_cidr_mask_size_ipv6": 66}, True, None, id="mask-of-unused-family"),
        pytest.param(
            {"node_cidr_mask_size": 25, "network": {"plugin": "calico"}}, True, None, id="calico-mask"
        ),
        pytest.param({"node_cidr_mask_size": 25}, True, [False, True, False], id="mask-for-all-nodes"),
        pytest.param({"pod_cidr": "10.240.0.0/12"}, False, [False], id="growth"),
        pytest.param({"pod_cidr": "10.244.0.0/17"}, False, [False, True, False], id="shrinking"),
        pytest.param({"pod_cidr": "172.20.0.0/16"}, False, [False, True, False], id="move"),
    ],
)
def test_only_new_node_ranges_restart_pods(tmp_path, settings, has_flag, restarts):
    inventory = load_inventory(tmp_path, **settings)
    change = change_to(inventory, members(), resizes_nodes=has_flag)
    assert (change and [step.restarts_pods for step in KIND.steps(change, inventory)]) == restarts


def test_mask_size_that_reached_only_new_nodes_warns_and_can_be_applied_later(tmp_path):
    inventory, running = load_inventory(tmp_path, node_cidr_mask_size=25), members(mask="25")
    [warning] = immutable_settings.mask_size_warnings(inventory, running)
    assert "--allow-pod-restarts" in warning
    change = change_to(inventory, running, resizes_nodes=True)
    assert str(change) == "node_cidr_mask_size from 24 to 25"
    assert not list(immutable_settings.mask_size_warnings(load_inventory(tmp_path), running))


@pytest.mark.parametrize("flag", [{"node-cidr-mask-size": "25"}, {"allocate-node-cidrs": "false"}])
def test_mask_size_that_component_flags_decide_is_left_alone(tmp_path, flag):
    settings = {"component_flags": {"kube-controller-manager": flag}, "node_cidr_mask_size": 26}
    inventory, running = load_inventory(tmp_path, **settings), members(mask="25")
    assert not list(immutable_settings.mask_size_warnings(inventory, running))
    assert not change_to(inventory, running, resizes_nodes=True)


def test_facts_have_the_mask_sizes_and_the_ranges_of_a_node(tmp_path):
    ranges = ("10.244.1.0/24", "fd00:10:244:1::/64")
    (tmp_path / "10-kubeforge.conflist").write_bytes(cni_configuration.cni_config(ranges, 1500))
    (tmp_path / "kube-controller-manager.service").write_text("  --node-cidr-mask-size-ipv6=64 \\\n")
    script = shell.render(facts.SCRIPT)[
        shell.render(facts.SCRIPT).index("fixed=") : shell.render(facts.SCRIPT).index("# Files of other")
    ]
    script += shell.render(facts.SCRIPT)[shell.render(facts.SCRIPT).index("echo pod_ranges") :].partition(
        "\n#"
    )[0]
    for directory in ("/etc/cni/net.d", "/etc/systemd/system", "/var/lib/kubelet"):
        script = script.replace(directory, str(tmp_path))
    found = facts.parse(
        subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stdout
    )
    assert (found.pod_ranges, found.flags) == (ranges, {"node-cidr-mask-size-ipv6": "64"})


def test_machines_accept_both_cidrs_until_the_last_step(tmp_path):
    wanted = load_inventory(tmp_path, pod_cidr="172.20.0.0/16")
    steps = schedule.all_steps([change_to(wanted, members())], wanted)
    add, move, remove = (step.inventory(wanted) for step in steps)
    assert pod_networks.migration_variables(add) == pod_networks.migration_variables(move) != {}
    assert {OLD, "172.20.0.0/16"} <= set(http_proxy.no_proxy(add, add.cluster[0]))
    assert pod_networks.migration_variables(remove) == pod_networks.migration_variables(wanted) == {}
    assert not list(immutable_settings.find_problems(remove, members()["cp1"]))
    assert "--allow-pod-restarts" in "".join(immutable_settings.find_problems(wanted, members()["cp1"]))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"network": {"plugin": "cilium"}}, "cannot be changed with network.plugin cilium"),
        ({"network": {"plugin": "none"}}, "cannot be changed with network.plugin none"),
        ({"proxy_config": {"clusterCIDR": OLD}}, "proxy_config sets clusterCIDR"),
        ({"pod_cidr": "172.17.0.0/16"}, "overlaps the network 172.17.4.0/24 of eth1"),
        ({}, ""),
    ],
)
def test_unsafe_change_is_refused_with_its_reason(tmp_path, settings, message):
    inventory = load_inventory(tmp_path, **{"pod_cidr": "172.20.0.0/16", **settings})
    running = members(host=host_network.HostNetwork(addresses=(("eth1", "172.17.4.1/24"),)))
    problems = list(pod_cidr_checks.setting_problems(change_to(inventory, running), inventory, running))
    assert len(problems) == bool(message) and message in "".join(problems)


def target(cidr, mask):
    cidrs = tuple(map(ipaddress.ip_network, cidr.split(",")))
    return Target(cidrs=cidrs, masks={4: mask, 6: 64}, resizes=True)


@pytest.mark.parametrize("mask", [22, 23, 25, 27])
def test_new_ranges_never_overlap_ranges_in_use(mask):
    subnets = random.Random(mask).sample(
        list(ipaddress.ip_network("10.244.0.0/19").subnets(new_prefix=24)), 12
    )
    nodes = [node(f"n{number}", str(subnet)) for number, subnet in enumerate(subnets)]
    for index, current in enumerate(nodes):
        [text] = target(OLD, mask).choose_ranges(current, nodes)
        chosen = ipaddress.ip_network(text)
        used = [
            ipaddress.ip_network(cidr) for other in nodes for cidr in node_addresses.routed_pod_cidrs(other)
        ]
        assert chosen.prefixlen == mask and not any(map(chosen.overlaps, used))
        nodes[index] = node(f"n{index}", text, previous=current["spec"]["podCIDRs"][: index % 2])


def test_node_keeps_the_range_of_a_family_that_does_not_change():
    current = node("n", "10.244.7.0/24", "fd00:1:0:7::/64")
    assert target(f"{OLD},fd00:2::/48", 24).choose_ranges(current, [current]) == [
        "10.244.7.0/24",
        "fd00:2::/64",
    ]


def test_full_cidr_has_no_room_for_another_mask_size():
    nodes = [node("a", "10.244.0.0/24"), node("b", "10.244.1.0/24")]
    assert "no free /25 for a" in "".join(target("10.244.0.0/23", 25).capacity_problems(nodes))
    assert target("10.244.0.0/23", 25).capacity_problems(nodes[:1]) == []


def test_encryption_and_bgp_cover_a_nodes_previous_range():
    moved = node("n", "172.20.0.0/24", previous=["10.244.1.0/24"])
    moved["metadata"]["labels"][f"{node_addresses.PREVIOUS_POD_CIDR}9"] = "nonsense"
    moved["metadata"]["annotations"] = {wireguard.ANNOTATION: "A" * 43 + "=", ipsec.ANNOTATION: "true"}
    moved["status"] = {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}
    both = ("172.20.0.0/24", "10.244.1.0/24")
    peers = (*wireguard.peers_from_nodes([moved], "other"), *ipsec.ipsec_peers([moved], "other"))
    assert [peer.pod_cidrs for peer in peers] == [both, both]
    settings = bgp.decode(b'{"asn": 64512, "peers": [], "announce": ["pods"]}')
    assert tuple(bgp.announced_prefixes(bgp.render_config(settings, moved, (), proxy_works=True))) == both


def test_restore_brings_back_no_range_of_the_old_cidr():
    cidrs = [ipaddress.ip_network("172.20.0.0/16")]
    live = node("n", "172.20.3.0/24")
    for saved in (node("n", "10.244.1.0/24"), node("n", "172.20.3.0/24", previous=["10.244.1.0/24"])):
        assert restored_nodes.restore_for_same_cluster(saved, live, cidrs) == live
    assert restored_nodes.restore_for_same_cluster(node("n", "10.244.1.0/24"), None, cidrs)["spec"] == {}
    assert restored_nodes.restore_for_same_cluster(live, None, cidrs) == live
