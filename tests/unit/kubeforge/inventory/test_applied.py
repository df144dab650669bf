"""The record of the applied inventory takes pending edits back, and never names what the admin host runs."""

import datetime
import json
from pathlib import Path

import msgspec
import pytest

from control_plane.lib.gateway import ingress_classes
from control_plane.lib.tls import certificates
from kubeforge import errors
from kubeforge.commands import pending_edits, rotation
from kubeforge.inventory import applied, load, members
from kubeforge.objects import manifests
from kubeforge.remote_state import archive, revisions
from kubeforge.state import encryption, journal
from kubeforge.state import local as states

SHIPPED = Path(__file__).parents[4] / "inventories"
NOW = datetime.datetime(2030, 1, 1, tzinfo=datetime.UTC)
SETTINGS = {
    "pod_cidr": "10.128.0.0/16",
    "extra_service_cidrs": ["10.200.0.0/24"],
    "api": {"host": "k8s.test", "extra_sans": ["api.test"]},
    "network": {"plugin": "calico", "mode": "vxlan"},
    "pki": {"ca_lifetime": "4000d"},
    "metal_load_balancer": {"addresses": ["10.9.0.200-10.9.0.210"]},
    "registries": {"registry.test": {"username": "me", "password": "secret"}},
    "component_flags": {"kubelet": {"v": "3"}},
    "addons": [{"name": "shop", "manifests": ["shop.yml"]}],
}


@pytest.fixture
def state(tmp_path):
    return states.ClusterState.for_inventory(tmp_path / "inventory.yml", "kubeforge")


@pytest.fixture
def inventory(tmp_path):
    def create(settings=None, workers=("w1",), **variables):
        hosts = {name: {"ansible_host": f"10.9.0.2{name[1]}", **variables} for name in workers}
        children = {"control_plane": {"hosts": {"cp1": {"ansible_host": "10.9.0.11"}}}}
        content = {
            "vars": {"kubeforge": settings or {}},
            "children": children | {"workers": {"hosts": hosts}},
        }
        (tmp_path / "inventory.yml").write_text(json.dumps({"all": content}))
        return load.load(tmp_path / "inventory.yml")

    return create


def up(state, inventory):
    applied.begin(state, inventory)
    members.record_members(state, inventory)
    applied.finish(state, inventory)
    return inventory


def hold_back(state, inventory, **options):
    return pending_edits.hold_back(inventory, state, runs_roles=True, **options)


@pytest.mark.parametrize(("old", "new"), [(SETTINGS, {}), ({}, SETTINGS)], ids=["removed", "added"])
def test_edited_settings_are_taken_back_and_named_without_their_values(state, inventory, old, new):
    before = up(state, inventory(old))
    held_back = hold_back(state, inventory(new))
    assert held_back.inventory.settings == before.settings and held_back.is_exact
    assert "api.host" in held_back.warnings[0] and "secret" not in held_back.warnings[0]


@pytest.mark.parametrize("name", ["aws.yml", "local.yml"])
def test_settings_of_providers_can_be_read_back(state, name):
    before = up(state, load.load(SHIPPED / name))
    edited = msgspec.structs.replace(before, settings=type(before.settings)())
    assert hold_back(state, edited).inventory.settings == before.settings


def test_machines_keep_what_was_applied_and_connect_as_the_inventory_says(state, inventory):
    (_, old) = up(state, inventory(kubelet={"max_pods": 50}, ansible_password="first")).machines
    edits = {"kubeforge_node_taints": ["a=b:NoExecute"], "kubeforge_node_labels": {"a": "b"}}
    held_back = hold_back(state, inventory(workers=("w1", "w2"), ansible_password="second", **edits))
    (_, new) = held_back.inventory.machines
    assert (new.taints, new.labels, new.kubelet) == ((), {}, old.kubelet)
    assert new.variables["ansible_password"] == "second" and not held_back.fixed_edits
    assert "the new machine w2" in held_back.warnings[0]
    assert "first" not in (state.journal_dir / "applied.json").read_text()


def test_pending_first_worker_does_not_taint_the_control_plane(state, inventory):
    up(state, inventory(workers=()))
    result = hold_back(state, inventory(), current_machines=True).inventory
    assert [result.node_taints(machine) for machine in result.machines] == [(), ()]


def test_new_machines_get_the_current_settings_if_the_recorded_ones_do_not_fit(state, inventory):
    up(state, inventory({"upstream": {"version": "1.37.0", "machines": {"w1": ["kubelet"]}}}))
    held_back = hold_back(state, inventory(workers=("w2",)), current_machines=True)
    assert not held_back.inventory.settings.upstream.machines and "do not fit" in held_back.warnings[0]


def test_unchanged_inventory_is_neither_written_nor_published(state, inventory):
    up(state, inventory(SETTINGS))
    state.publish = pytest.fail
    assert hold_back(state, up(state, inventory(SETTINGS))).warnings == ()


@pytest.mark.parametrize("recorded", [{"scheduler.plugins": ["/x"]}, {"scheduler": {"plugins": ["/x"]}}])
def test_record_cannot_name_a_program_for_the_admin_host(state, inventory, recorded):
    up(state, inventory())
    record = msgspec.structs.replace(applied.read(state), settings=recorded)
    assert applied.hold_back(record, inventory(), state).settings.scheduler.plugins == ()


@pytest.mark.parametrize("recorded", [{"log_verbosity": "loud"}, {"gone": 1}, {"pod_cidr": "10.96.0.0/16"}])
def test_invalid_record_is_refused(state, inventory, recorded):
    up(state, inventory())
    with pytest.raises(errors.StateError, match="cannot be held back"):
        applied.hold_back(msgspec.structs.replace(applied.read(state), settings=recorded), inventory(), state)


def test_rotation_refuses_edits_that_it_cannot_hold_back(state, inventory, tmp_path):
    settings = {"scheduler": {"plugins": ["plugin.whl"]}}
    (tmp_path / "plugin.whl").write_text("1")
    up(state, inventory(settings))
    (tmp_path / "plugin.whl").write_text("2")
    with pytest.raises(errors.ConfigError, match=r"scheduler\.plugins, the variables of w1"):
        rotation.plan("ca", inventory(settings, kubelet_role_variable=1), state, NOW)


def test_rotation_uses_the_new_key_algorithm_and_no_other_edit(state, inventory):
    up(state, inventory())
    edited = inventory({"pki": {"algorithm": "rsa-2048"}, "log_verbosity": 9})
    settings = rotation.plan("ca", edited, state, NOW).inventory.settings
    assert (settings.pki.algorithm, settings.log_verbosity) == ("rsa-2048", 2)


def test_rotation_does_not_begin_without_the_passphrase_of_the_shared_state(state, inventory, monkeypatch):
    up(state, inventory())
    revisions.write(state, revisions.LastSync(archive.Revision(1, "digest", sealed=True), "digest"))
    with pytest.raises(errors.StateError, match="no passphrase is set"):
        rotation.plan("ca", inventory(), state, NOW)
    monkeypatch.setenv(encryption.PASSPHRASE_VARIABLE, "correct horse")
    assert rotation.plan("ca", inventory(), state, NOW).rotations


def test_expired_ca_can_be_rotated_although_other_work_is_unfinished(state, inventory):
    applied.begin(state, inventory())
    journal.record_removal(state, ["w1"])
    ca = certificates.create_ca("ca", "ecdsa-p256", datetime.timedelta(days=1), NOW)
    states.write_atomic(state.pki_dir / "ca.crt", ca.pair.certificate)
    with pytest.raises(errors.StateError, match="not finished"):
        rotation.plan("ca", inventory(), state, NOW)
    assert rotation.plan("ca", inventory(), state, NOW + datetime.timedelta(days=2)).is_urgent


def gateway_rules(inventory):
    metadata = {"name": "kubeforge-nginx", "annotations": manifests._class_annotations(inventory)}
    return ingress_classes.read([{"metadata": metadata, "spec": {"controller": ingress_classes.CONTROLLER}}])


def test_restore_does_not_bring_the_protections_that_up_has_yet_to_check(state, inventory):
    """The record is that of release 0.7.0, and the inventory has an exception that `up` has asked for."""
    gateway = {"enabled": True, "nginx_class": True}
    wanted = up(state, inventory({"gateway": gateway | {"host_namespaces": {"a.test": ["blog", "shop"]}}}))
    assert hold_back(state, wanted).inventory == wanted.derive(is_held_back=True)
    file = state.journal_dir / "applied.json"
    record = {key: json.loads(file.read_text())[key] for key in ("machines", "digests", "is_finished")}
    recorded = {"gateway.enabled": True, "gateway.nginx_class": True, "gateway.restrict_auth_urls": True}
    file.write_text(json.dumps(record | {"settings": recorded}))
    for _ in range(2):
        running = hold_back(state, wanted).inventory
        rules = gateway_rules(running)
        assert not (rules.exclusive_hosts or rules.are_protections_checked)
        assert rules.external_names == {"nginx"} and rules.auth_url_hosts is not None
        assert running.settings.container_runtime.detect_nvidia and not running.settings.deny_external_ips
        applied.amend(state, running)
    rules = gateway_rules(hold_back(state, up(state, wanted)).inventory)
    assert rules.exclusive_hosts and rules.are_protections_checked and not rules.external_names
