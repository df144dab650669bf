"""Each feature names its checks, and only what is the cluster's own failure stops `up`."""

from pathlib import Path
from typing import Any

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import feature_checks, function_checks

from kubeforge import resources
from kubeforge.commands.steps import verify as verify_step
from kubeforge.health import features, functions, reports, service_addresses
from kubeforge.inventory import load, model
from kubeforge.inventory.features import description, table
from kubeforge.state import local as states

ADDRESS = "10.77.0.100"


@pytest.fixture(scope="module")
def inventory() -> model.Inventory:
    return load.load(resources.path("inventories/local.yml"))


@pytest.mark.parametrize("feature", table.FEATURES, ids=lambda feature: feature.name)
def test_every_feature_names_a_check(feature: description.Feature) -> None:
    assert feature.checks and set(feature.checks) <= functions.FUNCTIONS.keys()
    assert "services" in feature.checks or not feature.units


def test_machines_implement_exactly_the_checks_that_features_ask_of_them() -> None:
    named = {name for feature in table.FEATURES for name in feature.checks if functions.FUNCTIONS[name].unit}
    assert named == function_checks.FEATURE_CHECKS.keys()


@pytest.mark.parametrize(
    ("spec", "address", "is_expected"),
    [
        ({}, ADDRESS, True),
        ({"externalTrafficPolicy": "Local"}, ADDRESS, False),
        ({"loadBalancerClass": "example.com/other"}, ADDRESS, False),
        ({}, "192.0.2.1", False),
        ({}, "no address", False),
    ],
)
def test_only_addresses_that_depend_on_no_tenant_have_to_be_announced(
    inventory: model.Inventory, spec: dict[str, Any], address: str, is_expected: bool
) -> None:
    status = {"loadBalancer": {"ingress": [{"ip": address}]}}
    service = {"metadata": {"name": "web", "namespace": "shop"}, "spec": spec, "status": status}
    expected = service_addresses.expected_addresses([service], inventory.settings.metal_load_balancer)
    assert expected == ({ADDRESS: "shop/web"} if is_expected else {})
    if "externalTrafficPolicy" in spec:
        settings = inventory.settings.metal_load_balancer
        assert service_addresses.expected_addresses([service], settings, ["shop/web"]) == {
            ADDRESS: "shop/web"
        }


def test_address_is_dead_only_if_all_nodes_report_that_they_lack_it(inventory: model.Inventory) -> None:
    expectations = features.Expectations(addresses={ADDRESS: "shop/web"})
    idle = reports.Report(features={"service-addresses": ""})
    holder = reports.Report(features=idle.features, addresses=(ADDRESS,))

    def problems(last_report: reports.Report) -> list[str]:
        machine_reports = {machine.name: idle for machine in inventory.cluster} | {"w2": last_report}
        return [item.problem for item in features.feature_findings(inventory, expectations, machine_reports)]

    assert problems(idle) == [f"no node announces {ADDRESS} (Service shop/web)"]
    assert problems(holder) == problems(reports.Report(error="unreachable")) == []


@pytest.mark.parametrize(
    ("unit", "running", "is_warning"),
    [("gateway", True, True), ("gateway", False, False), ("kube-proxy", True, False)],
)
def test_unhealthy_service_only_warns_if_users_can_be_the_cause(
    inventory: model.Inventory, unit: str, running: bool, is_warning: bool
) -> None:
    report = reports.Report(services={unit: reports.Service(running=running, problem="it fails")})
    (finding,) = features.service_findings(inventory, inventory.workers[0], report)
    assert finding.is_warning is is_warning


def test_only_a_plain_up_fails_for_a_dead_feature(inventory: model.Inventory, tmp_path: Path) -> None:
    state = states.ClusterState(tmp_path)
    assert verify_step.checks_features(inventory, state)
    assert not verify_step.checks_features(inventory.derive(is_held_back=True), state)
    states.write_atomic(state.adoption_file, b"{}")
    assert not verify_step.checks_features(inventory, state)


def test_check_passes_if_its_service_was_only_in_transition(monkeypatch: pytest.MonkeyPatch) -> None:
    states_of_unit = iter(("activating", "active"))
    monkeypatch.setattr(feature_checks, "_unit_state", lambda _: {"ActiveState": next(states_of_unit)})
    monkeypatch.setattr(function_checks, "POLL", 0.0)
    report = function_checks.feature_report(feature_checks.Machine("127.0.0.1", 60.0), {"firewall": {}})
    assert report["features"] == {"firewall": ""}
