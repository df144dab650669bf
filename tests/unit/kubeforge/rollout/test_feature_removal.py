"""A feature that is turned off stays whole until its own rollout, which also watches its last machine."""

from pathlib import Path

import msgspec
import pytest

from kubeforge.converge import firewall, selection
from kubeforge.inventory import load
from kubeforge.preflight import checks, facts
from kubeforge.rollout import config_rollout, feature_removal, rollout

SIX = load.load(Path(__file__).parents[4] / "inventories/local.yml")
CONTROL_PLANE = ("cp1", "cp2", "cp3")


def with_coredns(*units):
    dns = msgspec.structs.replace(SIX.settings.dns, provider="coredns")
    inventory = msgspec.structs.replace(SIX, settings=msgspec.structs.replace(SIX.settings, dns=dns))
    line = "own_units=" + " ".join(f"/etc/systemd/system/{unit}.service" for unit in units)
    found = {
        machine.name: facts.parse(line if machine.name in CONTROL_PLANE else "") for machine in SIX.machines
    }
    return feature_removal.with_leaving_features(inventory, found)


def test_only_installed_features_that_are_turned_off_are_leaving():
    inventory = with_coredns("cluster-dns", "kube-proxy", "kubelet", "haproxy")
    due = feature_removal.due(inventory, "after_objects")
    assert {name: [feature.name for feature in items] for name, items in due.items()} == {
        name: ["cluster-dns"] for name in CONTROL_PLANE
    }
    assert not feature_removal.due(inventory, "after_addons")
    assert list(
        feature_removal.due(inventory, "after_objects", selection.Scope(limit=frozenset({"cp2"})))
    ) == ["cp2"]


@pytest.mark.parametrize("is_installed", [True, False])
def test_firewall_stays_open_for_a_leaving_feature(is_installed):
    inventory = with_coredns(*(["cluster-dns"] if is_installed else []))
    rules = firewall.machine_firewall_rules(inventory, inventory.find_machine("cp1"))
    assert any(rule.ports == "53" for rule in rules) == is_installed


@pytest.mark.parametrize(("is_removal", "watched"), [(False, ["cp1"]), (True, ["cp1", "cp3"])])
def test_removal_watches_the_last_machine_too(is_removal, watched):
    units = dict.fromkeys(CONTROL_PLANE, ("cluster-dns",))
    gate = rollout.Checks(inventory=SIX, changed=units, is_removal=is_removal)
    planned = rollout._with_new_units(config_rollout.plan_waves(SIX, units), gate)
    assert [name for wave, new_units in planned if new_units for name in wave.machines] == watched


def test_preflight_refuses_to_replace_another_unit_with_a_name_of_ours():
    found = facts.parse(
        "other_units=/etc/systemd/system/gateway.service /etc/systemd/system/log-shipper.service"
    )
    problems = [line for line in checks.problems(SIX, {"w1": found}) if "not written by KubeForge" in line]
    assert len(problems) == 1 and "w1: /etc/systemd/system/gateway.service" in problems[0]
