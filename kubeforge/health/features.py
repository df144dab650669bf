"""Selects the checks that the features' descriptions name, and judges the machines' reports.

`verify` and `status` share this. What should be is read from the inventory and the API, and each machine
reports only on itself.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from control_plane.api import meta, node_storage
from control_plane.api.resources import CSI_NODES
from control_plane.client import rest
from kubeforge.config import bgp, network_plugins
from kubeforge.health import functions, reports, service_addresses
from kubeforge.inventory import model
from kubeforge.inventory.features import table


class Expectations(msgspec.Struct, frozen=True, kw_only=True):
    """What the API knows: the Service of each address to announce, and the nodes without local volumes."""

    addresses: dict[str, str] = {}
    unregistered_nodes: frozenset[str] = frozenset()


class Finding(msgspec.Struct, frozen=True):
    """A check that fails. `machine` is empty if no single one is at fault. `unit` has the log to read."""

    machine: str
    check: str
    problem: str
    unit: str
    is_warning: bool = False

    @property
    def message(self) -> str:
        if self.check == "services":
            return f"{self.unit} on {self.machine} does not work: {self.problem}"
        place = f"on {self.machine} " if self.machine else ""
        return place + functions.describe_failure(self.check, self.problem)

    @property
    def log_command(self) -> str:
        return f"kubeforge logs {f'-m {self.machine} ' if self.machine else ''}-u {self.unit}"

    def __str__(self) -> str:
        message = self.message if self.check == "services" else self.message[0].upper() + self.message[1:]
        return f"{message}. See `{self.log_command}`."


async def nodes_without_driver(api: rest.Client, inventory: model.Inventory) -> frozenset[str]:
    """Return the nodes whose driver of local volumes has not registered with the kubelet."""
    nodes = {machine.name for machine in table.machines_with(inventory, "node-storage")}
    for csi_node in (await api.list(CSI_NODES)).items if nodes else ():
        if any(driver["name"] == node_storage.DRIVER for driver in csi_node["spec"].get("drivers") or ()):
            nodes.discard(meta.name_of(csi_node))
    return frozenset(nodes)


async def read_expectations(api: rest.Client, inventory: model.Inventory) -> Expectations:
    nodes = await nodes_without_driver(api, inventory)
    return Expectations(addresses=await service_addresses.read(api, inventory), unregistered_nodes=nodes)


def required_units(inventory: model.Inventory, machine: model.Machine) -> list[str]:
    """Return the units that have to run on a machine."""
    has_bgp_peers = machine.is_node and inventory.settings.network.bgp.peers_for_labels(machine.labels)
    return [*table.units_on(inventory, machine), *([bgp.UNIT] if has_bgp_peers else [])]


def machine_checks(inventory: model.Inventory, machine: model.Machine) -> dict[str, dict[str, Any]]:
    """Return the parameters of each check that a machine runs for its features."""
    checks: dict[str, dict[str, Any]] = {
        name: {}
        for feature in table.features_on(inventory, machine)
        for name in feature.checks
        if functions.FUNCTIONS[name].unit and name not in inventory.settings.upgrade.skip_checks
    }
    if "api-address" in checks:
        api = inventory.settings.api
        hosts = [str(api.vip)] if api.vip else []
        hosts += [machine.address] if "control_plane" not in machine.groups else []
        checks["api-address"] = {"endpoints": [(host, api.port) for host in hosts]}
    if "service-addresses" in checks:
        ranges = inventory.settings.metal_load_balancer.parsed_ranges
        checks["service-addresses"] = {"ranges": [(item.first, item.last) for item in ranges]}
    if network_plugins.is_third_party(inventory.settings):
        checks.pop("pod-traffic", None)
    if "pod-traffic" in checks:
        checks["pod-traffic"] = {"pod_cidr": str(inventory.settings.pod_cidr.first)}
    if not (machine.is_node and re.search("[1-9]", machine.kubelet.shutdown_grace_period)):
        checks.pop("graceful-shutdown", None)  # A custom configuration may or may not turn it on.
    return checks


def is_same_check(finding: Finding, inventory: model.Inventory, other: model.Inventory) -> bool:
    """Return whether another inventory asks for the check that has failed, with the same parameters."""
    machine, other_machine = inventory.find_machine(finding.machine), other.find_machine(finding.machine)
    if not (machine and other_machine):
        return not finding.machine
    parameters = machine_checks(other, other_machine).get(finding.check)
    return parameters == machine_checks(inventory, machine).get(finding.check)


def feature_findings(
    inventory: model.Inventory, expectations: Expectations, machine_reports: Mapping[str, reports.Report]
) -> Iterator[Finding]:
    """Yield the failed checks of features."""
    for name, report in machine_reports.items():
        for check, problem in report.features.items():
            if check == "local-volumes" and name in expectations.unregistered_nodes:
                problem = problem or "its driver is not registered with the kubelet"
            if problem:
                function = functions.FUNCTIONS[check]
                yield Finding(name, check, problem, function.unit, function.only_warns)
    # A node that has not reported may hold any address.
    announcers = [
        machine_reports.get(machine.name, reports.Report())
        for machine in table.machines_with(inventory, "metal-load-balancer")
    ]
    if all("service-addresses" in report.features for report in announcers):
        held = {address for report in announcers for address in report.addresses}
        missing = [f"{ip} (Service {key})" for ip, key in expectations.addresses.items() if ip not in held]
        if missing:
            others = f" and {len(missing) - 1} more" if missing[1:] else ""
            yield Finding("", "service-addresses", f"no node announces {missing[0]}{others}", "kube-network")


def service_findings(
    inventory: model.Inventory, machine: model.Machine, report: reports.Report
) -> Iterator[Finding]:
    """Yield the services of a machine's features that are stopped or fail their own checks."""
    if "services" in inventory.settings.upgrade.skip_checks:
        return
    features = table.features_on(inventory, machine)
    tolerated = {unit for feature in features if feature.health_depends_on_users for unit in feature.units}
    for unit, service in report.services.items():
        if service.problem:
            problem = (
                f"{service.problem} (its last log line: {service.log})" if service.log else service.problem
            )
            yield Finding(machine.name, "services", problem, unit, service.running and unit in tolerated)
