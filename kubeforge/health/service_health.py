"""Runs the checks of whether each service does its job, for rollouts and `status`.

`kubeforge.health.functions` sends the checks to the machines.
"""

import functools
from collections.abc import Mapping, Sequence

import msgspec

from kubeforge import fan_out
from kubeforge.health import features, functions
from kubeforge.health import reports as verify_reports
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

PROGRAM = "playbooks/collections/ansible_collections/kubeforge/machine/plugins/remote/service_checks.py"
_MAX_CONNECTIONS = 64


Service = verify_reports.Service
Report = verify_reports.Report
required_units = features.required_units


def read(
    inventory: model.Inventory,
    machine: model.Machine,
    state: states.ClusterState,
    request: functions.Request | None = None,
) -> Report:
    """Check a machine's services over SSH. Without a `request`, also check its features."""
    if request is None:
        checks = features.machine_checks(inventory, machine)
        checks.pop("bgp-sessions", None)  # `machine_status` reports each session.
        request = functions.Request(features=checks)
    units = required_units(inventory, machine)
    try:
        report = functions.run_on_machine(inventory, machine, state, units, request)
        return msgspec.convert(report, Report)
    except ssh.Unreachable as error:
        return Report(error=error.cause)
    except msgspec.ValidationError as error:
        return Report(error=f"the result of the checks cannot be read: {error}")


def read_service_reports(
    inventory: model.Inventory,
    names: Sequence[str],
    state: states.ClusterState,
    request: functions.Request | None = None,
) -> dict[str, Report]:
    """Check the machines with these names in parallel."""
    selected_machines = [machine for machine in inventory.machines if machine.name in names]
    check = functools.partial(read, request=request) if request else read
    reports = fan_out.run(
        lambda machine: check(inventory, machine, state), selected_machines, limit=_MAX_CONNECTIONS
    )
    return {machine.name: report for machine, report in zip(selected_machines, reports, strict=True)}


def with_essential_functions(service: Service) -> Service:
    """Return the service with a `problem` if it fails at something that every cluster needs."""
    for name, problem in service.functions.items():
        if problem and functions.FUNCTIONS[functions.name_of(name)].is_essential:
            return msgspec.structs.replace(service, problem=functions.describe_failure(name, problem))
    return service


def max_slowdown(reports: Mapping[str, Report]) -> float:
    """Return the factor for a deadline that all these machines have to meet."""
    return max((report.slowdown for report in reports.values()), default=1.0)


def describe_failure(machine: str, unit: str, service: Service) -> str:
    return f"{unit} on {machine} does not work: {service.problem}"


def log_command(machine: str, unit: str) -> str:
    return f"kubeforge logs -m {machine} -u {unit}"
