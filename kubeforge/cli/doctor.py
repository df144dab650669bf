"""`kubeforge doctor`: runs only the preflight checks."""

from collections.abc import Mapping, Sequence

from rich import table, text

from kubeforge import errors
from kubeforge.air_gap import check as air_gap
from kubeforge.cli import common, output
from kubeforge.commands import observation
from kubeforge.inventory import load, members, model
from kubeforge.migrations import kinds, schedule
from kubeforge.preflight import checks, facts, inspection
from kubeforge.providers import provisioning
from kubeforge.software import end_of_life
from kubeforge.state import identity, journal
from kubeforge.state import local as states


def doctor(inventory: common.InventoryOption = None, form: output.Option = output.Format.TEXT) -> None:
    """Run the preflight checks of `up` on every machine, without changing anything."""
    cluster_inventory, state = common.open_cluster(inventory)
    load.reject_invalid_values(cluster_inventory)
    try:
        air_gap.require_complete(cluster_inventory)
        facts_by_machine = _run_preflight_checks(cluster_inventory, state)
        air_gap.require_machines(cluster_inventory, facts_by_machine)
    except (errors.MachineError, errors.BundleError) as error:
        if form is output.Format.JSON:
            problems = (
                error.problems if isinstance(error, errors.MachineError) else error.message.splitlines()
            )
            output.print_json(_build_report(cluster_inventory, {}, problems, ()))
        raise
    warnings = [
        *checks.warnings(cluster_inventory, facts_by_machine, identity.cluster_fingerprint(state)),
        *_end_of_life_warnings(cluster_inventory, facts_by_machine),
    ]
    if form is output.Format.JSON:
        output.print_json(_build_report(cluster_inventory, facts_by_machine, (), warnings))
    else:
        _print_facts_table(cluster_inventory, facts_by_machine)
        common.print_lines(f"Warning: {warning}" for warning in warnings)


def _run_preflight_checks(
    cluster_inventory: model.Inventory, state: states.ClusterState
) -> dict[str, facts.Facts]:
    """Run the preflight checks and return each machine's facts.

    Raises: errors.MachineError.
    """
    journal.require_allowed(state, "doctor")
    provider = provisioning.provider(cluster_inventory, state)
    if provider is not None:
        is_running = {machine.name: machine.running for machine in provider.describe()}
        problems = [
            f"{spec.name}: the machine {'is not running' if spec.name in is_running else 'does not exist'}"
            for spec in provisioning.machine_specs(cluster_inventory)
            if not is_running.get(spec.name)
        ]
        if problems:
            raise errors.MachineError(
                problems, hint="kubeforge up creates and starts the machines, and then runs the same checks"
            )
        cluster_inventory = provisioning.with_connections(cluster_inventory, state)

    def without_migration(found: Mapping[str, facts.Facts]) -> model.Inventory:
        due, installed = kinds.find_changes(cluster_inventory, found, state)
        observation.require_possible(due, installed, cluster_inventory, state)
        return schedule.with_old_values(cluster_inventory, due)

    return inspection.run(
        cluster_inventory,
        state.known_hosts,
        lambda machine, text: None,
        identity.cluster_fingerprint(state),
        check_first=without_migration,
        recorded=members.read(state),
    )


def _build_report(
    inventory: model.Inventory,
    facts_by_machine: dict[str, facts.Facts],
    problems: Sequence[str],
    warnings: Sequence[str],
) -> object:
    machines = [
        {
            "name": name,
            "os": machine_facts.os,
            "os_version": machine_facts.os_version,
            "kernel": machine_facts.kernel,
            "arch": machine_facts.arch,
        }
        | {
            "cpus": machine_facts.cpus,
            "memory_bytes": machine_facts.memory,
            "disk_free_bytes": machine_facts.disk,
        }
        for name, machine_facts in facts_by_machine.items()
    ]
    return {
        "cluster": inventory.settings.name,
        "ok": not problems,
        "problems": problems,
        "machines": machines,
        "warnings": warnings,
    }


def _end_of_life_warnings(inventory: model.Inventory, facts_by_machine: dict[str, facts.Facts]) -> list[str]:
    versions = {name: machine_facts.versions for name, machine_facts in facts_by_machine.items()}
    return list(end_of_life.end_of_life_warnings(inventory, versions, common.now().date()))


def _print_facts_table(cluster_inventory: model.Inventory, facts_by_machine: dict[str, facts.Facts]) -> None:
    output_table = table.Table(box=None, header_style="bold", pad_edge=False)
    for heading in ("MACHINE", "SYSTEM", "CPU", "CPUS", "MEMORY", "DISK FREE", "PACKAGES", "PASSED"):
        output_table.add_column(heading, no_wrap=True)
    for name, machine_facts in facts_by_machine.items():
        output_table.add_row(
            name,
            f"{machine_facts.os} {machine_facts.os_version}",
            machine_facts.arch,
            str(machine_facts.cpus),
            f"{machine_facts.memory / checks.GIB:.1f} GiB",
            f"{machine_facts.disk / checks.GIB:.1f} GiB",
            "bundled" if machine_facts.uses_base_tree else "distribution",
            text.Text("yes", "green"),
        )
    common.console.print(output_table, soft_wrap=True)
    common.console.print(_success_summary(cluster_inventory))


def _success_summary(inventory: model.Inventory) -> str:
    return (
        f"\nAll {len(inventory.machines)} machines of cluster {inventory.settings.name} pass the "
        "preflight checks."
    )
