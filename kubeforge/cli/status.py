"""`kubeforge status`: machines, nodes, services and add-ons as they are now."""

from collections.abc import Sequence

import typer
from rich import table, text

from kubeforge import errors
from kubeforge.addons import report
from kubeforge.cli import common, output, version
from kubeforge.pki import expiry_report
from kubeforge.status import cluster_status, diagnosis, observation
from kubeforge.status import machine_status as services
from kubeforge.status.problems import Problem, Severity

EXIT_UNHEALTHY = 8
"""Exit code when something does not work, the same as verify's."""
EXPIRY_WARNING_PERIOD = expiry_report.WARNING_PERIOD
_MAX_WORKLOADS = 20
_LABELS = {
    Severity.ERROR: ("", "red"),
    Severity.WORKLOAD: ("Workload: ", "yellow"),
    Severity.WARNING: ("Warning: ", ""),
    Severity.NOTICE: ("", ""),
}


def status(inventory: common.InventoryOption = None, form: output.Option = output.Format.TEXT) -> None:
    """Show the health of machines, nodes, services and add-ons. Exits with 8 if something is unhealthy."""
    cluster_inventory, state = common.open_cluster(inventory)
    common.print_warnings((*cluster_inventory.invalid_values, *cluster_inventory.tolerated_values))
    common.require_state(cluster_inventory, state)
    try:
        common.refresh_state(cluster_inventory, state)
    except errors.StateError as error:
        console = common.stderr if form is output.Format.JSON else common.console
        console.print(f"{error.message} ({error.hint})", markup=False, soft_wrap=True)
    now = common.now()
    result = cluster_status.collect_status(cluster_inventory, state, now)
    found = diagnosis.find_problems(result.api.objects, now, result)
    if form is output.Format.JSON:
        output.print_json(cluster_status.status_document(result, now))
    else:
        _print_status(result, found)
    if not diagnosis.is_healthy(found):
        raise typer.Exit(EXIT_UNHEALTHY)


def print_problems(found: Sequence[Problem], severity: Severity) -> None:
    """Print the problems of one severity, each with what it affects and its remedy."""
    label, style = _LABELS[severity]
    selected = [problem for problem in found if problem.severity is severity]
    shown = selected[:_MAX_WORKLOADS] if severity is Severity.WORKLOAD else selected
    for problem in shown:
        if severity in (Severity.WARNING, Severity.NOTICE):
            common.print_lines([f"{label}{problem.cause} {problem.remedy}".rstrip()])
            continue
        common.console.print(label + problem.cause, style=style, soft_wrap=True)
        common.print_lines(
            f"  {'' if index else 'affects':9}{item}" for index, item in enumerate(problem.shown_affects)
        )
        common.print_lines([f"  {'remedy':9}{problem.remedy}"] if problem.remedy else [])
    if hidden := len(selected) - len(shown):
        common.print_lines([f"{hidden} more workloads have problems. See: kubeforge status -o json"])


def _print_status(result: observation.Status, found: Sequence[Problem]) -> None:
    inventory, api = result.inventory, result.api
    common.print_lines(
        [
            version.version_text(),
            (f"Cluster {inventory.settings.name}: API {inventory.api_url} {api.problem or 'is available'}"),
        ]
    )
    print_problems(found, Severity.ERROR)
    print_problems(found, Severity.WORKLOAD)
    tables = [_machine_table(result)]
    tables += [_addon_table(api.addons)] if api.addons else []
    for view in (*tables, _expiry_table(result.machines, api)):
        common.console.print(view, soft_wrap=True)
        common.console.print()
    for name, machine in result.machines.items():
        if machine.upstream:
            components = ", ".join(f"{component} {number}" for component, number in machine.upstream.items())
            common.print_lines([f"{name} runs upstream's {components}."])
    common.print_lines(result.notes)
    print_problems(found, Severity.WARNING)
    print_problems(found, Severity.NOTICE)


def _machine_table(status: observation.Status) -> table.Table:
    output_table = table.Table(box=None, header_style="bold", pad_edge=False)
    for heading in ("MACHINE", "ADDRESS", "ROLE", "NODE", "VERSION", "RELEASE", "SERVICES"):
        output_table.add_column(heading, no_wrap=True)
    nodes = status.nodes
    for machine in status.inventory.machines:
        node, services = nodes.get(machine.name), status.machines[machine.name]
        problem = ""
        if services.problem:
            problem = services.problem
        elif services.down:
            problem = f"down: {', '.join(services.down)}"
        elif failing_services := status.failing_services(machine.name):
            problem = f"failing: {', '.join(failing_services)}"
        summary = text.Text(problem, "red") if problem else f"{services.count} active"
        ready_cell = ("Ready" if node.ready else text.Text("NotReady", "red")) if node else "-"
        role = ", ".join(machine.groups)
        version, release = node.version if node else "-", services.release or "-"
        output_table.add_row(machine.name, machine.address, role, ready_cell, version, release, summary)
    return output_table


def _addon_table(rows: tuple[report.AddonStatus, ...]) -> table.Table:
    output_table = table.Table(box=None, header_style="bold", pad_edge=False)
    for heading in ("ADD-ON", "FROM", "NAMESPACE", "HEALTH"):
        output_table.add_column(heading, no_wrap=heading != "HEALTH")  # API messages can be long
    for row in rows:
        health = text.Text(row.problem or "healthy", style="red" if row.problem and not row.due else "")
        output_table.add_row(row.name, row.source, row.namespace or "-", health)
    return output_table


def _expiry_table(statuses: dict[str, services.MachineStatus], api: observation.ApiStatus) -> table.Table:
    """Build the expiry table. It shows only the earliest of each kind, as there may be hundreds."""
    expiries = sorted(expiry for machine in statuses.values() for expiry in machine.endings)
    user_expiries = sorted(
        expiry_report.Expiry(credential.expires, f"of {credential.user}") for credential in api.credentials
    )
    expiry_groups = {
        "certificates": [expiry for expiry in expiries if not expiry.authority and not expiry.renewed],
        "kubelet certificates": [expiry for expiry in expiries if expiry.renewed],
        "CAs": [expiry for expiry in expiries if expiry.authority],
        "user tokens": user_expiries,
    }
    output_table = table.Table(box=None, header_style="bold", pad_edge=False)
    for heading in ("CREDENTIALS", "FIRST EXPIRY", "COUNT", "WHICH"):
        output_table.add_column(heading, no_wrap=True)
    for category, group_expiries in expiry_groups.items():
        if group_expiries:
            first_expiry = group_expiries[0]
            expires_at = first_expiry.when.astimezone().strftime("%Y-%m-%d %H:%M")
            expires_soon = (
                first_expiry.when - common.now() < EXPIRY_WARNING_PERIOD
                and not first_expiry.renewed
                and category != "user tokens"
            )
            output_table.add_row(
                category,
                text.Text(expires_at, "red") if expires_soon else expires_at,
                str(len(group_expiries)),
                first_expiry.what,
            )
    return output_table
