"""`kubeforge plan`: shows what `up` would change, without changing anything."""

import datetime
import shlex
import sys
from typing import Annotated, Any

import msgspec
import typer
from rich import text

from control_plane.lib import rehearsal_protocol
from kubeforge import __version__, data_loss, errors, progress
from kubeforge.change.step import KINDS, Item
from kubeforge.cli import common, output, scope, signals, version
from kubeforge.commands import limited_runs
from kubeforge.commands import plan as planning
from kubeforge.commands.steps.upgrade import NewRelease
from kubeforge.effects import assessment, guard
from kubeforge.effects import report as effects_report
from kubeforge.effects.model import Effects
from kubeforge.inventory import load
from kubeforge.inventory.model import Inventory
from kubeforge.providers import provisioning
from kubeforge.rehearsal import configuration, report, runner
from kubeforge.rollout import machine_updates
from kubeforge.state import local as states
from kubeforge.volumes import preview

EXIT_CHANGES = 2
"""Exit code when there is something to do."""
EXIT_DESTRUCTIVE = 12
"""Exit code when the rehearsal finds destructive changes."""
_STYLES = {"+": "green", "-": "red", "@": "cyan"}


def plan(
    inventory: common.InventoryOption = None,
    diffs: Annotated[
        bool, typer.Option("--diff/--no-diff", help="Show diffs of the files that would change.")
    ] = True,
    form: output.Option = output.Format.TEXT,
    rehearse: Annotated[
        bool,
        typer.Option(
            "--rehearse",
            help="Also run this release on a private copy of the cluster, and show what it would do. Exits "
            "with 12 if that is destructive.",
        ),
    ] = False,
    limit: scope.Limit = None,
    full: scope.Full = False,
    verbose: scope.Verbose = False,
    allow_pod_restarts: Annotated[
        bool,
        typer.Option(
            "--allow-pod-restarts", help="Also show the steps that give existing nodes a new CIDR mask size."
        ),
    ] = False,
    packages: scope.Packages = None,
) -> None:
    """Show what `up` would do to workloads, and change on each machine. Exits with 0 if there is nothing to
    do, otherwise with 2."""
    cluster_inventory, state = common.open_cluster(inventory)
    load.reject_invalid_values(cluster_inventory)
    common.warn_about_unused_variables(cluster_inventory)
    common.offer_pulumi_install(cluster_inventory)
    common.refresh_state(cluster_inventory, state)
    if rehearse:
        common.require_state(cluster_inventory, state)
    run_scope = scope.scope_from_options(cluster_inventory, limit, full=full)
    is_json = form is output.Format.JSON
    view = (
        progress.PlainReporter(sys.stderr, verbose=verbose)
        if is_json
        else common.create_reporter(verbose=verbose)
    )
    view.stage_started("plan")
    with signals.interrupt_on_signals():
        try:
            found = planning.run(
                cluster_inventory,
                state,
                datetime.datetime.now(datetime.UTC),
                view.step,
                scope=run_scope,
                allows_pod_restarts=allow_pod_restarts,
                packages=packages or "",
            )
            result = found.plan
            volume_lines = preview.lines(cluster_inventory, state, result.disruption.removed, common.now())
            volume_lines += (deleted_volumes := preview.deleted_volumes(cluster_inventory, state))
            rehearsal_result = _run_rehearsal(cluster_inventory, state, view) if rehearse else None
        except errors.MachineError:
            # A lost machine that is still in the inventory ends the plan, just when its copies matter.
            for line in preview.lines(cluster_inventory, state, (), common.now()):
                view.note(line)
            raise
        finally:
            view.close()
    common.print_warnings(found.warnings)
    code = (
        EXIT_DESTRUCTIVE
        if rehearsal_result and rehearsal_result.has_destructive_findings
        else 0
        if result.is_empty
        else EXIT_CHANGES
    )
    if is_json:
        document = _plan_as_json(cluster_inventory.settings.name, found, diffs)
        document["effects"] = effects_report.document(result.effects)
        document |= {"volumes": volume_lines} if volume_lines else {}
        output.print_json(
            document | ({"rehearsal": msgspec.to_builtins(rehearsal_result)} if rehearsal_result else {})
        )
        raise typer.Exit(code)
    common.print_lines([version.version_text()])
    if cluster_inventory.others:
        names = ", ".join(cluster_inventory.others)
        common.console.print(
            f"Ignored, because they are in none of the cluster's groups: {names}",
            markup=False,
            soft_wrap=True,
        )
    if not result.is_empty and assessment.is_installed(state):
        _print_effects(result.effects, lacks_volumes=bool(deleted_volumes))
    if volume_lines:
        common.console.print("\nlocal volumes", style="bold")
        common.print_lines(f"  {line}" for line in volume_lines)
    for machine in result.machines:
        _print_plan_items(machine.name, machine.items, diffs)
    _print_plan_items(f"cluster {cluster_inventory.settings.name}", result.cluster, diffs)
    if release := result.find(NewRelease):
        title = f"upgrade from {release.pending.source_releases} to {release.pending.to}"
        common.console.print(
            text.Text.assemble("\n", (title, "bold"), ", after a backup of the datastore, in this order:"),
            soft_wrap=True,
        )
        for line in found.upgrade_order:
            common.console.print(f"  {line}", markup=False, soft_wrap=True)
    if not result.is_empty:
        _print_steps(found)
    if found.left_out:
        common.print_lines(["", limited_runs.remaining_work_message(found.left_out)])
    if rehearsal_result:
        common.print_lines(["", *report.format_report(rehearsal_result), ""])
    if result.is_empty:
        machines = "every machine" if limit is None else "every machine in --limit"
        common.console.print(f"Nothing to do: {machines} matches the inventory.")
        if code:
            raise typer.Exit(code)
        return
    creates_machines = any(item.kind == "machine" for machine in result.machines for item in machine.items)
    if creates_machines and (cost := provisioning.describe_cost(cluster_inventory, state)):
        common.console.print(f"\n{cost}", soft_wrap=True)
    changed_count = sum(1 for machine in result.machines if machine.items)
    items = sum(len(machine.items) for machine in result.machines) + len(result.cluster)
    command = "kubeforge up" if limit is None else f"kubeforge up --limit {shlex.quote(limit)}"
    command += " --allow-pod-restarts" if result.needs("pod_restarts") else ""
    command += machine_updates.flag(packages or "")
    is_held = guard.is_held_by_pdb(result.effects)
    command += (
        f" {guard.FLAG}" if result.needs("downtime") and not (is_held or result.needs("data_loss")) else ""
    )
    apply = "Once the PDB allows it, apply" if is_held else "Apply"
    if result.needs("data_loss"):
        apply = "Once the data is safe, apply"
    summary = f"{items} changes on {changed_count} of {len(result.machines)} machines."
    common.print_lines(["", f"{summary} {apply} them with: {command}"])
    raise typer.Exit(code)


def _print_steps(found: planning.Preview) -> None:
    migration, stages = found.migration, ", ".join(found.stages)
    common.console.print("\nsteps", style="bold")
    then = "the steps of the migration, and the stages again" if migration else ""
    common.print_lines([f"  {', then '.join(filter(None, (stages, then)))}"])


def _print_effects(effects: Effects, *, lacks_volumes: bool) -> None:
    common.console.print(f"\n{effects_report.TITLE}", style="bold")
    common.print_lines(effects_report.lines(effects, lacks_volumes=lacks_volumes))
    stops = []
    if effects.loses_data:
        stops.append(f"it destroys data: {guard.data_advice(effects.data, f'add {data_loss.FLAG}')}")
    if effects.blockers:
        stops.append(f"it harms a ready pod: {guard.advice(effects, f'add {guard.FLAG}')}")
    for stop in stops:
        common.console.print(f"  `up` stops before {stop}.", style="red", markup=False, soft_wrap=True)


def _run_rehearsal(
    inventory: Inventory, state: states.ClusterState, view: progress.Reporter
) -> rehearsal_protocol.Report:
    view.stage_started("rehearse")
    try:
        rehearsal_config = configuration.rehearsal_for_cluster(
            provisioning.with_connections(inventory, state), state
        )
        return runner.run(rehearsal_config, state.known_hosts, view.step)
    except (errors.MachineError, errors.DevError) as error:
        skip_hint = "to see only the plan, omit --rehearse"
        error.hint = f"{error.hint}; or, {skip_hint}" if error.hint else skip_hint
        raise


def _plan_as_json(cluster: str, found: planning.Preview, show_diffs: bool) -> dict[str, Any]:
    result, release = found.plan, found.plan.find(NewRelease)
    items_by_machine = [
        *((machine.name, machine.items) for machine in result.machines),
        (None, result.cluster),
    ]
    changes = [
        {"machine": machine, "kind": item.kind, "text": item.text}
        | ({"diff": item.diff} if show_diffs else {})
        for machine, items in items_by_machine
        for item in items
    ]
    upgrade = release and {
        "from": release.pending.source_releases,
        "to": release.pending.to,
        "order": found.upgrade_order,
    }
    document: dict[str, Any] = {
        "cluster": cluster,
        "kubeforge_version": __version__,
        "changes": changes,
        "upgrade": upgrade,
    }
    document["steps"] = [*found.stages, *found.migration]
    return document | ({"outside_limit": list(found.left_out)} if found.left_out else {})


def _print_plan_items(title: str, items: tuple[Item, ...], show_diffs: bool) -> None:
    if not items:
        return
    common.console.print(f"\n{title}", style="bold")
    for kind in KINDS:
        for item in items:
            if item.kind != kind:
                continue
            common.console.print(f"  {kind:<12}{item.text}", markup=False, soft_wrap=True)
            for line in item.diff.splitlines() if show_diffs else ():
                styled_line = text.Text(f"      {line}", style=_STYLES.get(line[:1], "dim"))
                common.console.print(styled_line, soft_wrap=True)
