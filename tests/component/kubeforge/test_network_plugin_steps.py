"""The steps that change the CNI plugin, with a real control plane and simulated nodes.

The nodes have no machines, so their operations are only recorded; `test_network_plugin_machines` runs those.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import DAEMON_SETS, DEPLOYMENTS, NAMESPACES, NETWORK_POLICIES, NODES, PODS
from kubeforge import errors, progress
from kubeforge.addons import applied_records, reconciliation, sources
from kubeforge.dev import launch
from kubeforge.health import verify
from kubeforge.inventory import model
from kubeforge.inventory.features import network as network_features
from kubeforge.migrations import interface, network_plugin, node_by_node, schedule
from kubeforge.migrations import network_plugin_addons as addons
from kubeforge.migrations import network_plugin_addresses as addresses
from kubeforge.migrations import network_plugin_calico as calico
from kubeforge.migrations import network_plugin_machines as machines
from kubeforge.migrations.record import Record
from tests.component.kubeforge import plugin_manifests, plugin_nodes
from tests.component.kubeforge.addon_site import InventoryDirectory
from tests.support.waiting import eventually

KIND = network_plugin.NetworkPlugin()
POD_CIDR = "10.128.0.0/14"


class Killed(BaseException):
    """Stands for the end of the admin host's process."""


class Site(InventoryDirectory):
    def __init__(self, directory: Path, cluster: launch.RunningCluster) -> None:
        super().__init__(directory, cluster.kubeconfig)
        self.names = sorted(map(meta.name_of, self.items(NODES)))
        hosts = [(name, {"ansible_host": f"192.0.2.{number}"}) for number, name in enumerate(self.names, 11)]
        self.groups = {"control_plane": {"hosts": dict(hosts[:1])}, "workers": {"hosts": dict(hosts[1:])}}
        self.operations: list[str] = []
        self.kill_at = ""

    def call(self, method: str, *arguments: Any, **options: Any) -> Any:
        return node_by_node.call(self.state, lambda api: getattr(api, method)(*arguments, **options))

    def items(self, resource: Any, namespace: str = "") -> list[Object]:
        return self.call("list", resource, namespace).items

    def wanted(self, plugin: str, *other_addons: Object, **network: Any) -> model.Inventory:
        self.settings = {"pod_cidr": POD_CIDR, "network": {"plugin": plugin, "mode": "vxlan", **network}}
        own = plugin_manifests.MANIFESTS.get(plugin)
        entries = [{"name": plugin, "manifests": [self.write(f"{plugin}.yml", *own)]}] if own else []
        return self.inventory(*entries, *other_addons)

    def agents(self) -> dict[str, list[str]]:
        """The plugins that run on each node."""
        pods = [pod for pod in self.items(PODS) if "plugin" in meta.labels_of(pod)]
        return {
            name: sorted(meta.labels_of(pod)["plugin"] for pod in pods if pod["spec"].get("nodeName") == name)
            for name in self.names
        }

    def operate(self, run: Any, machine: model.Machine, operation: str, params: Object) -> None:
        self.operations.append(f"{operation} {machine.name}")
        if operation == "switch":
            assert self.agents()[machine.name] == []
            remaining = [
                pod for pod in self.items(PODS, "default") if pod["spec"].get("nodeName") == machine.name
            ]
            assert remaining == []
        if self.operations[-1] == self.kill_at:
            self.kill_at = ""
            raise Killed

    def apply_addons(self, inventory: model.Inventory) -> None:
        kept = network_features.plugin_addons_in_use(inventory)
        reconciliation.run(sources.read(inventory), self.state, lambda *_: None, kept)

    def run_steps(self, wanted: model.Inventory, steps: list[schedule.ScheduledStep]) -> None:
        """Like `up`, with the add-ons as its only stage."""
        for scheduled in steps:
            self.record, step, inventory = scheduled.record, scheduled.step, scheduled.inventory(wanted)
            plugins = scheduled.change.old[KIND.name], scheduled.change.new[KIND.name]
            run = plugin_nodes.make_run(inventory, self.state, *plugins)
            for action in (
                step.before,
                step.until and (lambda run: self.apply_addons(run.inventory)),
                step.after,
            ):
                if action:
                    action(run)

    def change(self, old: str, new: str) -> None:
        wanted = self.wanted(new)
        self.apply_addons(schedule.with_old_values(wanted, [_change(old, new)]))
        self.run_steps(wanted, schedule.all_steps([_change(old, new)], wanted))

    def resume(self, plugin: str) -> None:
        record: Record = self.record
        self.run_steps(wanted := self.wanted(plugin), schedule.remaining_steps(record, wanted))

    def snapshot(self) -> Object:
        return {
            "nodes": [
                (meta.labels_of(node), meta.annotations_of(node), node["spec"], _condition_types(node))
                for node in self.items(NODES)
            ],
            "daemon sets": [item["spec"] for item in self.items(DAEMON_SETS)],
            "others": [meta.name_of(item) for kind in (addons.CRDS, NAMESPACES) for item in self.items(kind)],
            "add-ons": node_by_node.call(self.state, applied_records.read),
        }


def _condition_types(node: Object) -> list[str]:
    return sorted(condition["type"] for condition in node["status"]["conditions"])


def _change(old: str, new: str) -> interface.Change:
    return interface.Change(kind=KIND.name, old={KIND.name: old}, new={KIND.name: new})


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    with launch.start(launch.Options(nodes=2)) as cluster:
        started = Site(tmp_path, cluster)
        monkeypatch.setattr(machines, "_call", started.operate)
        monkeypatch.setattr(verify, "run", lambda *_, **__: started.operations.append("verify"))
        started.call("create", DEPLOYMENTS, plugin_manifests.WEB, "default")
        eventually(lambda: started.items(DEPLOYMENTS, "default")[0]["status"].get("readyReplicas") == 2)
        yield started


def _leave_traces(site: Site, annotation: str, reason: str) -> None:
    condition = {"type": "NetworkUnavailable", "status": "False", "reason": reason}
    for name in site.names:
        site.call("patch", NODES, name, {"metadata": {"annotations": {annotation: "x"}}})
        patch = {"status": {"conditions": [condition]}}
        strategic = "application/strategic-merge-patch+json"
        site.call("patch", NODES, name, patch, patch_type=strategic, subresource="status")


def test_round_trip_through_all_plugins_leaves_nothing_behind(site: Site) -> None:
    first, second = site.names
    with_built_in = site.snapshot()
    site.change("kubeforge", "flannel")
    assert site.agents() == {first: ["flannel"], second: ["flannel"]}
    assert [text.split()[0] for text in site.operations] == [
        *("pull_images", "pull_images", "prepare_routes", "prepare_routes"),
        *("activate_routes", "activate_routes", "verify"),
        *("prepare_routes", "prepare_routes", "activate_routes", "activate_routes"),
        *("switch", "allow_pod_traffic", "verify") * 2,
        *("deactivate_routes", "deactivate_routes", "verify", "finish", "finish"),
    ]
    _leave_traces(site, "flannel.alpha.coreos.com/public-ip", "FlannelIsUp")
    flannel_pod = next(pod for pod in site.items(PODS, "kube-flannel") if pod["spec"]["nodeName"] == second)

    site.kill_at = f"switch {first}"
    with pytest.raises(Killed):
        site.change("flannel", "calico")
    assert site.agents() == {first: [], second: ["flannel"]}
    assert list(map(meta.uid_of, site.items(PODS, "kube-flannel"))) == [meta.uid_of(flannel_pod)]
    assert len(site.items(calico.AFFINITIES)) == 8
    assert len(site.items(calico.FELIX)[0]["spec"]["externalNodesList"]) == 2
    site.resume("calico")
    assert site.agents() == {first: ["calico"], second: ["calico"]}
    assert site.items(calico.AFFINITIES) == site.items(calico.RESERVATIONS) == []
    assert site.items(calico.FELIX)[0]["spec"] == {}
    assert reconciliation.plan(sources.read(site.wanted("calico")), site.state) == []

    _leave_traces(site, "projectcalico.org/IPv4Address", "CalicoIsDown")
    site.change("calico", "kubeforge")
    assert site.snapshot() == with_built_in


@pytest.mark.parametrize("operation", ["pull_images", "activate_routes", "switch", "finish"])
def test_putting_the_old_plugin_back_restores_the_cluster(site: Site, operation: str) -> None:
    site.apply_addons(site.wanted("flannel"))
    before = site.snapshot()
    site.kill_at = f"{operation} {site.names[1]}"
    with pytest.raises(Killed):
        site.change("flannel", "calico")
    site.resume("flannel")
    assert site.agents() == {name: ["flannel"] for name in site.names}
    assert site.snapshot() == before


def test_calicos_block_in_another_nodes_range_is_vacated(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.apply_addons(site.wanted("calico"))
    first, second = site.names
    own, other = (
        site.call("get", NODES, name)["spec"]["podCIDR"].removesuffix(".0/24") for name in site.names
    )
    block = plugin_manifests.custom("IPAMBlock", "block", cidr=f"{other}.64/26", affinity=f"host:{first}")
    site.call("create", calico.BLOCKS, block)
    tunnel = "projectcalico.org/IPv4VXLANTunnelAddr"
    site.call("patch", NODES, first, {"metadata": {"annotations": {tunnel: f"{other}.64"}}})
    pods = site.items(PODS)
    web = next(pod for pod in pods if "app" in meta.labels_of(pod) and pod["spec"]["nodeName"] == first)
    # A simulated pod cannot have an address outside its node's range.
    monkeypatch.setattr(
        addresses.AddressPlan,
        "misplaced_pods",
        lambda _, pods: [pod for pod in pods if meta.uid_of(pod) == meta.uid_of(web)],
    )

    node_by_node.call(site.state, lambda api: calico.follow_plan(api, 26, progress.SilentReporter()))
    assert f"{other}.64/26" in site.items(calico.RESERVATIONS)[0]["spec"]["reservedCIDRs"]
    assert [item["spec"]["node"] for item in site.items(calico.AFFINITIES)].count(second) == 3
    assert meta.annotations_of(site.call("get", NODES, first))[tunnel] == f"{own}.0"
    # Calico allocates a tunnel address only when it starts.
    remaining = set(map(meta.uid_of, site.items(PODS)))
    assert [meta.uid_of(pod) not in remaining for pod in pods] == [
        pod["spec"]["nodeName"] == first and (pod is web or "plugin" in meta.labels_of(pod)) for pod in pods
    ]


def test_temporary_routes_take_the_traffic_back_if_the_new_plugin_fails(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any) -> None:
        raise errors.VerifyError("a pod does not reach a pod")

    monkeypatch.setattr(verify, "run", fail)
    with pytest.raises(errors.VerifyError):
        run = plugin_nodes.make_run(site.wanted("flannel"), site.state, "kubeforge", "flannel")
        KIND.steps(run.change, run.inventory)[-1].after(run)
    assert [text.split()[0] for text in site.operations] == ["deactivate_routes"] * 2 + [
        "activate_routes"
    ] * 2


def test_plan_names_what_blocks_the_change_and_what_is_lost(site: Site) -> None:
    def found(wanted: model.Inventory) -> tuple[str, str]:
        change = _change("calico", wanted.settings.network.plugin)
        problems = KIND.problems(change, wanted, site.state, {})
        return "\n".join(problems), "\n".join(KIND.risks(change, wanted, site.state))

    assert "the add-on calico is not installed" in found(site.wanted("flannel"))[0]
    site.apply_addons(site.wanted("calico"))
    site.call("create", calico.POOLS, plugin_manifests.custom("IPPool", "default", cidr=POD_CIDR))
    site.call(
        "create", NETWORK_POLICIES, {"metadata": {"name": "deny"}, "spec": {"podSelector": {}}}, "default"
    )
    policy = plugin_manifests.custom("GlobalNetworkPolicy", "lockdown")
    policies = {"name": "policies", "manifests": [site.write("policies.yml", policy)]}
    site.apply_addons(site.wanted("calico", policies))
    problems, risks = found(site.wanted("flannel"))
    assert problems == ""
    assert "will allow all traffic, on each node as it changes: default/deny" in risks
    assert (
        "GlobalNetworkPolicy objects stop applying" in risks and "lockdown" in risks and "IPPool" not in risks
    )
    assert "allow all" not in found(site.wanted("kubeforge"))[1]

    site.call("create", calico.POOLS, plugin_manifests.custom("IPPool", "other", cidr="10.9.0.0/16"))
    site.call(
        "create", calico.FELIX, plugin_manifests.custom("FelixConfiguration", "default", bpfEnabled=True)
    )
    bare = {
        "metadata": {"name": "bare"},
        "spec": {"nodeName": site.names[0], "containers": plugin_manifests.CONTAINERS},
    }
    bare["metadata"]["annotations"] = {"cni.projectcalico.org/ipAddrs": '["10.128.9.9"]'}
    site.call("create", PODS, bare, "default")
    del site.groups["workers"]
    problems = found(site.wanted("kubeforge", policies, vxlan_port=4790))[0]
    for text in (
        f"not in the inventory, so their plugin cannot be changed: {site.names[1]}",
        "fixed addresses, which cannot be kept: default/bare",
        "10.9.0.0/16",
        "bpfEnabled",
        "default/bare",
        "uses port 8472",
        "lockdown needs a CRD of calico",
    ):
        assert text in problems
