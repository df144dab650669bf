"""Which checks of what users need apply, and what their results mean for rollouts and `status`."""

import typing
from pathlib import Path

import msgspec
import pytest
from ansible_collections.kubeforge.machine.plugins.remote import function_checks, service_checks

from kubeforge import resources
from kubeforge.config import upgrade
from kubeforge.health import functions, service_health, verify
from kubeforge.inventory import load
from kubeforge.rollout import health_gate

LOCAL_ADDRESSES = ["127.0.0.1", "192.0.2.11", "198.51.100.11", "fe80::1"]


def test_every_check_can_be_skipped_and_is_documented() -> None:
    assert set(typing.get_args(upgrade.CheckName)) == functions.FUNCTIONS.keys()
    manual = (Path(__file__).parents[3] / "docs/operations-reference.md").read_text()
    assert [name for name in functions.FUNCTIONS if f"| `{name}` |" not in manual] == []


@pytest.mark.parametrize(
    ("names", "nodes"),
    [
        ("cp1", ("cp1", "cp1", "cp1")),
        ("cp1 w1", ("w1", "cp1", "w1")),
        ("cp1 cp2 cp3", ("cp1", "cp3", "cp3")),
        ("cp1 w1 w2", ("w1", "w2", "w2")),
    ],
)
def test_verification_crosses_nodes_whenever_there_are_two(names: str, nodes: tuple[str, ...]) -> None:
    inventory = load.load(resources.path("inventories/local.yml"))
    machines = tuple(machine for machine in inventory.machines if machine.name in names.split())
    assert verify.probe_nodes(msgspec.structs.replace(inventory, machines=machines)) == nodes


@pytest.mark.parametrize(
    ("config", "addresses"),
    [
        ("mode: nftables\n", ["192.0.2.11"]),
        ("nodePortAddresses:\n- primary\n", ["192.0.2.11"]),
        ("nodePortAddresses:\n  - 198.51.100.0/24\nclusterCIDR: 192.0.2.0/24\n", ["198.51.100.11"]),
        ("nodePortAddresses: ['0.0.0.0/0']\n", ["192.0.2.11"]),
        ("nodePortAddresses: [2001:db8::/64]\n", ["192.0.2.11"]),
        ("nodePortAddresses: [127.0.0.0/8]\n", []),
        ("nodePortAddresses: [localhost]\n", []),
        ("nodePortAddresses: [localhost, primary]\n", ["192.0.2.11"]),
        ("nodePortAddresses: [203.0.113.0/24, all]\n", ["192.0.2.11"]),
    ],
)
def test_node_ports_are_tested_where_they_are_configured(
    tmp_path: Path, config: str, addresses: list[str]
) -> None:
    (tmp_path / "config").write_text(config)
    service = service_checks.Service("kube-proxy", [f"--config={tmp_path}/config"], "192.0.2.11")
    ranges = function_checks.configured_node_port_ranges(service)
    assert function_checks.node_port_addresses(ranges, service.address, LOCAL_ADDRESSES) == addresses


def test_node_port_ranges_without_a_local_address_are_a_problem() -> None:
    with pytest.raises(service_checks.Problem, match="selects none of this node's addresses"):
        function_checks.node_port_addresses(["203.0.113.0/24"], "192.0.2.11", LOCAL_ADDRESSES)


def reports(results: dict[str, str]) -> dict[str, service_health.Report]:
    service = service_health.Service(functions=results)
    return {"cp1": service_health.Report(services={"kube-apiserver": service})}


def test_rollout_stops_only_for_a_function_that_worked_before() -> None:
    before = {"apis:batch/v1": "404", "apis:policy/v1": "", "existing-tokens": ""}
    now = {
        "apis:batch/v1": "404",
        "apis:policy/v1": "",
        "existing-tokens": "the token is rejected with 401",
        "new-tokens": "500",
    }
    (finding,) = health_gate.function_findings(reports(before), reports(now))
    assert finding.is_final and finding.message.startswith("kube-apiserver on cp1 does not work")
    assert "NEW,OLD" in finding.hint and "add existing-tokens to `upgrade.skip_checks`" in finding.hint


@pytest.mark.parametrize(("check", "is_reported"), [("stored-data:secrets", True), ("controllers:x", False)])
def test_status_reports_only_functions_that_every_cluster_needs(check: str, is_reported: bool) -> None:
    service = service_health.with_essential_functions(service_health.Service(functions={check: "500"}))
    assert bool(service.problem) == is_reported


@pytest.mark.parametrize(
    ("address", "expected"),
    [("0.0.0.0", ("0.0.0.0", 10249)), ("::1", ("::1", 10249)), ("[::1]:99", ("[::1]", 99))],
)
def test_kube_proxy_address_without_a_port_has_the_default_port(address, expected):
    service = service_checks.Service("kube-proxy", [f"--metrics-bind-address={address}"], "127.0.0.1")
    found = service_checks._kube_proxy_bind_address(service, "metrics-bind-address", "", "127.0.0.1:10249")
    assert found == expected
