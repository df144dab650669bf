"""A backup from before a migration is adapted to the cluster, or rejected before anything changes."""

import json

import pytest

from control_plane.api import address_reassignment
from control_plane.apiserver.storage import sqlite_table
from kubeforge.backups import restore_preparation
from kubeforge.inventory import model
from kubeforge.migrations import node_by_node
from kubeforge.state.local import ClusterState
from tests.unit.kubeforge.backups.stored_objects import fake_ca_pem, root_ca, stored_entry
from tests.unit.kubeforge.migrations.sites import load_inventory

OLD, NEW = "10.96.0.0/12", "172.20.0.0/20"
SPECS = "/registry/services/specs/"


def service(key, address, labels=None, **spec):
    namespace, name = key.split("/")
    metadata = {"namespace": namespace, "name": name, "labels": labels or {}}
    spec |= {"clusterIP": address, "clusterIPs": [address], "ports": [{"port": 80}]}
    return stored_entry(f"services/specs/{key}", metadata=metadata, spec=spec)


SERVICES = (
    stored_entry("servicecidrs/kubernetes", spec={"cidrs": [OLD]}),
    service("default/kubernetes", "10.96.0.1"),
    service("kube-system/kube-dns", "10.96.0.10"),
    service("default/web", "10.96.0.77", selector={"app": "web"}),
    service("default/headless", "None"),
    stored_entry("ipaddresses/10.96.0.77"),
    stored_entry(
        "endpointslices/default/kubernetes",
        metadata={"labels": {"kubernetes.io/service-name": "kubernetes"}},
        endpoints=[{"addresses": ["192.0.2.11"]}],
    ),
)


def plan(directory, stored, migration=None, ca="same", **settings):
    table = sqlite_table.Table(directory / "state.db")
    for entry in (root_ca(ca), *stored):
        table.create(*entry, 0)
    table.commit()
    table.close()
    state = ClusterState(directory / "state")
    state.pki_dir.mkdir(parents=True)
    (state.pki_dir / "ca.crt").write_text(fake_ca_pem("same"))
    inventory = load_inventory(directory, control_planes=1, datastore="sqlite", api={}, **settings)
    with restore_preparation.open_backup(directory / "state.db") as contents:
        inventory = inventory.derive(migration=migration)
        return restore_preparation.plan_adaptation(contents, inventory, state)


def adapt(*arguments, **settings):
    return {key: value and json.loads(value) for key, value in plan(*arguments, **settings).changes.items()}


def addresses(changes):
    return {
        key.removeprefix(SPECS): obj and obj["spec"]["clusterIP"]
        for key, obj in changes.items()
        if SPECS in key
    }


def test_services_of_an_earlier_backup_get_addresses_in_the_present_range(tmp_path) -> None:
    alias = service("default/kubeforge-moved-0", "10.96.0.5", {"kubeforge.io/old-cluster-ip": "gone"})
    changes = adapt(tmp_path, (*SERVICES, alias), service_cidr=NEW)
    assert addresses(changes) == {
        "default/kubernetes": "172.20.0.1",
        "kube-system/kube-dns": "172.20.0.10",
        "default/web": "172.20.0.77",
        "default/kubeforge-moved-0": None,
    }
    assert changes["/registry/servicecidrs/kubernetes"] is changes["/registry/ipaddresses/10.96.0.77"] is None


def test_services_beyond_a_smaller_range_are_moved_in_the_order_of_their_names(tmp_path) -> None:
    beyond = (service("default/b", "10.96.200.1"), service("default/a", "10.96.200.2"))
    moved = addresses(adapt(tmp_path, (*SERVICES, *beyond), service_cidr=NEW))
    assert (moved["default/a"], moved["default/b"]) == ("172.20.15.254", "172.20.15.253")


def test_backup_with_the_present_range_is_not_changed(tmp_path) -> None:
    assert adapt(tmp_path, SERVICES) == {}


def test_other_clusters_backup_still_needs_its_own_range(tmp_path) -> None:
    with pytest.raises(restore_preparation.InvalidBackup, match=r"addresses like 10\.96\.0\.1"):
        adapt(tmp_path, SERVICES, ca="other", service_cidr=NEW)


def test_old_addresses_keep_working_if_the_change_is_unfinished(tmp_path) -> None:
    step = model.Migration(kind="service_cidr", phase="move", step="restart", other={"service_cidr": OLD})
    changes = adapt(tmp_path, SERVICES, step, service_cidr=NEW)
    alias = address_reassignment.alias_names("kubernetes")[0]
    assert addresses(changes)[f"default/{alias}"] == "10.96.0.1" and len(addresses(changes)) == 6
    (copy,) = (
        obj for key, obj in changes.items() if key.startswith(f"/registry/endpointslices/default/{alias}")
    )
    assert copy["endpoints"] == [{"addresses": ["192.0.2.11"]}]


@pytest.mark.parametrize(
    ("installed", "label", "plugin", "phase", "problem"),
    [
        (["flannel"], None, "flannel", "", ""),
        (["flannel"], None, "kubeforge", "", "it has network.plugin flannel, but the nodes run kubeforge"),
        ([], None, "calico", "", "before the change of network.plugin to calico"),
        (["calico"], "kubeforge", "calico", "", "another step"),
        (["flannel"], None, "calico", "move", "before the change"),
        (["flannel", "calico"], "flannel", "calico", "move", ""),
        (["flannel", "calico"], "flannel", "calico", "remove", "another step"),
        (["flannel", "calico"], "calico", "calico", "remove", ""),
    ],
)
def test_backup_must_have_the_plugin_that_the_nodes_run(
    tmp_path, installed, label, plugin, phase, problem
) -> None:
    labels = {"kubeforge.io/network-plugin": label} if label else {}
    stored = [stored_entry("minions/cp1", metadata={"name": "cp1", "labels": labels}, spec={})] + [
        stored_entry(f"daemonsets/x/{name}", metadata={"name": name, "labels": {"kubeforge.io/addon": name}})
        for name in installed
    ]
    step = model.Migration(kind="network.plugin", phase=phase, step="", other={"network.plugin": "flannel"})
    try:
        adapt(tmp_path, stored, step if phase else None, network={"plugin": plugin})
    except restore_preparation.InvalidBackup as error:
        assert problem and problem in error.message and "use a later backup" in error.hint
    else:
        assert not problem


@pytest.mark.parametrize(("ending", "spec"), [("uncordon", {}), ("keep-cordon", {"unschedulable": True})])
def test_node_that_a_finished_change_had_cordoned_is_schedulable_again(tmp_path, ending, spec) -> None:
    metadata = {"name": "cp1", "annotations": {node_by_node.ANNOTATION: ending}}
    stored = [stored_entry("minions/cp1", metadata=metadata, spec={"unschedulable": True})]
    node = adapt(tmp_path, stored)["/registry/minions/cp1"]
    assert (node["metadata"]["annotations"], node["spec"]) == ({}, spec)
    (tmp_path / "unfinished").mkdir()
    step = model.Migration(kind="pod_cidr", phase="move", step="", other={"pod_cidr": "172.21.0.0/16"})
    assert adapt(tmp_path / "unfinished", stored, step) == {}


def test_restore_says_if_no_service_has_the_address_of_an_external_dns(tmp_path) -> None:
    def notes(name, address):
        (tmp_path / name).mkdir()
        dns = {"provider": "external", "address": address}
        return "".join(plan(tmp_path / name, SERVICES, service_cidr=NEW, dns=dns).notes)

    assert "no Service has dns.address 172.20.0.53" in notes("other", "172.20.0.53")
    assert "dns.address" not in notes("same", "172.20.0.10") + notes("cache", "169.254.25.10")


def test_calico_pools_from_before_a_change_of_pod_cidr_are_rejected(tmp_path) -> None:
    stored = (
        stored_entry("minions/cp1", spec={"podCIDR": "10.244.0.0/24"}),
        stored_entry("daemonsets/kube-system/calico-node"),
        stored_entry("crd.projectcalico.org/ippools/default", spec={"cidr": "10.244.0.0/16"}),
    )
    with pytest.raises(restore_preparation.InvalidBackup, match="before a change of pod_cidr"):
        adapt(tmp_path, stored, network={"plugin": "calico"}, pod_cidr="172.21.0.0/16")
