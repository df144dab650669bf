"""Which inventories, addresses and refusals a change of the CNI plugin has."""

from pathlib import Path

import msgspec
import pytest

from kubeforge import errors
from kubeforge.config import network_plugins
from kubeforge.consent import Consent
from kubeforge.converge import firewall
from kubeforge.inventory import model
from kubeforge.inventory.features import network as network_features
from kubeforge.inventory.features import table
from kubeforge.migrations import interface, kinds, network_plugin, schedule
from kubeforge.migrations import network_plugin_addresses as addresses
from kubeforge.migrations import network_plugin_checks as checks
from kubeforge.preflight import facts, immutable_settings
from tests.unit.kubeforge.migrations.sites import load_inventory

KIND = kinds.KINDS["network.plugin"]


def _facts(plugin: str) -> facts.Facts:
    return msgspec.structs.replace(facts.parse(""), network_plugin=plugin)


def _inventories(wanted: model.Inventory, old: str) -> list[model.Inventory]:
    change = interface.Change(kind=KIND.name, old={KIND.name: old}, new=KIND.wanted(wanted))
    return [scheduled.inventory(wanted) for scheduled in schedule.all_steps([change], wanted)]


def _node(number: int, **annotations: str) -> dict:
    return {
        "metadata": {"name": f"n{number}", "annotations": annotations},
        "spec": {"podCIDR": f"10.244.{number}.0/24"},
        "status": {"addresses": [{"type": "InternalIP", "address": f"192.0.2.{number}"}]},
    }


@pytest.mark.parametrize(
    ("runs", "wanted", "is_migration"),
    [
        (["kubeforge", ""], "calico", True),
        (["calico"], "flannel", True),
        (["flannel"], "kubeforge", True),
        (["cilium"], "calico", False),
        (["calico"], "cilium", False),
        (["none"], "flannel", False),
        (["flannel"], "none", False),
        (["flannel", "calico"], "kubeforge", False),
    ],
)
def test_only_three_plugins_take_part(
    tmp_path: Path, runs: list[str], wanted: str, is_migration: bool
) -> None:
    inventory = load_inventory(tmp_path, network={"plugin": wanted})
    running = KIND.running(inventory, {str(number): _facts(name) for number, name in enumerate(runs)})
    assert running == ({KIND.name: runs[0]} if is_migration else None)


def test_refusal_names_the_possible_changes(tmp_path: Path) -> None:
    settings = load_inventory(tmp_path, network={"plugin": "cilium"}).settings
    assert "only between kubeforge, flannel and calico" in network_plugins.plugin_change_error(
        settings, "calico", ""
    )


def test_nodes_may_have_either_plugin_only_during_the_change(tmp_path: Path) -> None:
    wanted = load_inventory(tmp_path, network={"plugin": "calico"})
    assert list(immutable_settings.find_problems(wanted, _facts("flannel")))
    for inventory in _inventories(wanted, "flannel"):
        assert not list(immutable_settings.find_problems(inventory, _facts("flannel")))


def test_old_addon_is_neither_applied_nor_uninstalled_before_the_last_step(tmp_path: Path) -> None:
    others = [{"name": "shop", "manifests": ["shop.yml"]}]
    first, *_, last = _inventories(
        load_inventory(tmp_path, network={"plugin": "calico"}, addons=others), "flannel"
    )
    assert [addon.name for addon in first.settings.addons] == ["shop"]
    assert network_features.plugin_addons_in_use(first) == {"flannel", "calico"}
    assert [addon.name for addon in last.settings.addons] == ["calico", "shop"]
    assert network_features.plugin_addons_in_use(last) == {"calico"}


def test_old_addon_must_leave_the_inventory(tmp_path: Path) -> None:
    wanted = load_inventory(tmp_path, addons=[{"name": "flannel", "manifests": ["kube-flannel.yml"]}])
    with pytest.raises(errors.ConfigError, match="addons still lists flannel"):
        _inventories(wanted, "flannel")


def test_nodes_are_prepared_for_the_new_plugin_first(tmp_path: Path) -> None:
    first = _inventories(load_inventory(tmp_path), "flannel")[0]
    assert "kube-network" in table.units_on(first, first.workers[0])
    first, *_, last = _inventories(load_inventory(tmp_path, network={"plugin": "calico"}), "kubeforge")
    assert "179" in [rule.ports for rule in firewall.machine_firewall_rules(first, first.workers[0])]
    assert "kube-network" not in table.units_on(last, last.workers[0])


def test_encryption_waits_until_all_nodes_have_the_built_in_network(tmp_path: Path) -> None:
    for inventory in _inventories(load_inventory(tmp_path, network={"encryption": "wireguard"}), "calico"):
        assert inventory.settings.network.encryption == "none"


def test_dns_pods_come_before_calico_and_go_after_it(tmp_path: Path) -> None:
    to_calico = _inventories(load_inventory(tmp_path, network={"plugin": "calico"}), "kubeforge")
    assert all(inventory.prefers_dns_pods for inventory in to_calico)
    first, *_, last = _inventories(load_inventory(tmp_path), "calico")
    assert (first.prefers_dns_pods, last.prefers_dns_pods) == (True, False)


def test_calicos_blocks_are_routed_to_their_nodes_unless_another_node_needs_them() -> None:
    blocks = {"10.244.9.0/26": "n1", "10.244.2.64/26": "n1", "10.244.2.0/26": "n2", "10.244.8.0/26": ""}
    nodes = [_node(1, **{"projectcalico.org/IPv4VXLANTunnelAddr": "10.244.2.64"})]
    nodes += [_node(2, **{"projectcalico.org/IPv4VXLANTunnelAddr": "10.244.2.0"})]
    plan = addresses.plan_with_calico(nodes, blocks, 26)
    assert [node.ranges for node in plan.nodes.values()] == [
        ("10.244.1.0/24", "10.244.9.0/26"),
        ("10.244.2.0/24",),
    ]
    assert [block for block, node in plan.new_blocks.items() if node == "n2"] == [
        "10.244.2.128/26",
        "10.244.2.192/26",
    ]
    assert plan.reserved == ("10.244.1.0/32", "10.244.2.0/32", "10.244.2.64/26")
    assert [bool(plan.misplaced_tunnels(node)) for node in nodes] == [True, False]

    misplaced = ["10.244.2.65", "10.244.2.1", "10.244.8.1", "10.244.1.0"]
    pods = [
        {"spec": {"nodeName": "n1"}, "status": {"podIP": ip}}
        for ip in (*misplaced, "10.244.9.0", "10.244.1.7")
    ]
    pods += [{"spec": {"nodeName": "n1", "hostNetwork": True}, "status": {"podIP": "192.0.2.1"}}]
    assert [pod["status"]["podIP"] for pod in plan.misplaced_pods(pods)] == misplaced


def test_node_needs_a_block_of_its_own() -> None:
    nodes = [_node(1), _node(2)]
    assert addresses.plan_with_calico(nodes, {}, 22).nodes_without_blocks == ("n1", "n2")
    # The first block contains both nodes' pod CIDRs, so n2's pods could not keep their addresses apart.
    large_blocks = {"10.244.0.0/22": "n1", "10.244.4.0/22": "n2"}
    assert addresses.plan_with_calico(nodes, large_blocks, 22).nodes_without_blocks == ("n1", "n2")
    assert addresses.plan_with_calico(nodes, {"10.244.2.0/24": "n1"}, 24).nodes_without_blocks == ("n2",)


def test_one_node_cannot_put_commands_or_the_others_addresses_into_the_routes() -> None:
    nodes = [_node(1, **{"projectcalico.org/IPv4VXLANTunnelAddr": "none"}), _node(2), _node(3)]
    nodes[2]["status"]["addresses"][0]["address"] = "192.0.2.3\nlink delete eth0"
    blocks = dict.fromkeys(("10.244.9.0/26\nlink delete eth0", "10.244.2.7/32", "10.244.0.0/22"), "n1")
    plan = addresses.plan_with_calico(nodes, blocks, 26)
    assert {name: node.ranges for name, node in plan.nodes.items()} == {
        "n1": ("10.244.1.0/24",),
        "n2": ("10.244.2.0/24",),
    }
    assert list(plan.misplaced_tunnels(nodes[0]).values()) == ["10.244.1.0"]


def test_down_also_removes_a_plugin_that_the_inventory_no_longer_names(tmp_path: Path) -> None:
    wanted = load_inventory(tmp_path, network={"plugin": "calico"})
    (feature,) = (item for item in network_features.TUNNELS if item.name == "network-migration")
    for installed, is_cleaned in (("flannel", True), ("calico", False)):
        inventory = network_plugin.with_both_plugins(wanted, {"w1": _facts(installed)})
        assert feature.runs(inventory, inventory.workers[0]) == is_cleaned


def test_chained_plugin_of_a_service_mesh_blocks_the_change() -> None:
    plain, meshed = (
        facts.parse(f"cni_types=bridge host-local kubeforge-ipam portmap {more}")
        for more in ("", "istio-cni")
    )
    assert not list(checks.chained_plugin_problems({"w1": plain}))
    (problem,) = checks.chained_plugin_problems({"w1": plain, "w2": meshed})
    assert "plugins istio-cni on w2;" in problem


@pytest.mark.parametrize(
    ("node_count", "pod_fields", "allowed", "is_blocked"),
    [
        pytest.param(1, {}, 1, True, id="single-node"),
        pytest.param(1, {}, 2, False, id="lenient-pdb"),
        pytest.param(1, {"tolerations": [{"operator": "Exists"}]}, 1, False, id="tolerates-the-cordon"),
        pytest.param(2, {}, 1, False, id="other-node"),
        pytest.param(2, {"overhead": {"cpu": "1500m"}}, 0, True, id="room-for-one-pod-only"),
        pytest.param(
            2, {"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]}, 1, True, id="local-volume"
        ),
    ],
)
def test_pdb_of_pods_that_cannot_move_blocks_the_change(
    tmp_path: Path, node_count: int, pod_fields: dict, allowed: int, is_blocked: bool
) -> None:
    nodes, metadata = [_node(number) for number in range(node_count)], {"namespace": "shop", "name": "web"}
    for node in nodes:
        node["status"]["allocatable"] = {"cpu": "2", "memory": "1Gi", "pods": "110"}
    pod = {
        "spec": {"nodeName": "n0", "containers": [{"name": "main"}], **pod_fields},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    }
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n0"]}]}
    claim = {"namespace": "shop", "name": "data", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}}
    volume = {
        "claimRef": {"namespace": "shop", "name": "data"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    }
    cluster = checks.Cluster(
        nodes=nodes,
        pods=[pod | {"metadata": metadata | {"name": uid, "uid": uid}} for uid in "ab"],
        policies=[],
        old_objects=[],
        custom_objects=[],
        plan=addresses.plan_without_calico(nodes),
        budgets=[{"metadata": metadata, "spec": {"selector": {}}, "status": {"disruptionsAllowed": allowed}}],
        volumes=[{"metadata": {"name": "local"}, "spec": volume}],
        claims=[{"metadata": claim, "spec": {"volumeName": "local"}, "status": {"phase": "Bound"}}],
    )
    inventory = load_inventory(tmp_path, network={"plugin": "flannel"})
    problems = "".join(checks.problems("kubeforge", inventory, cluster, []))
    assert ("PodDisruptionBudget shop/web" in problems) == ("--allow-downtime" in problems) == is_blocked
    given = Consent(downtime=True)
    assert "PodDisruptionBudget" not in "".join(checks.problems("kubeforge", inventory, cluster, [], given))
