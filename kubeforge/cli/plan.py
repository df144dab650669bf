"""`kubeforge plan`: shows what `up` would change, without changing anything."""

import enum
import shlex
import sys
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer

from control_plane.lib import rehearsal_protocol
from kubeforge import __version__, errors, progress
from kubeforge.change import saved_plan
from kubeforge.cli import common, output, plan_markdown, plan_report, plan_settings, scope, signals, version
from kubeforge.commands import plan as planning
from kubeforge.commands import plan_file
from kubeforge.commands.steps.upgrade import NewRelease
from kubeforge.effects import assessment
from kubeforge.effects import report as effects_report
from kubeforge.inventory import load
from kubeforge.inventory.model import Inventory
from kubeforge.providers import provisioning
from kubeforge.rehearsal import configuration, report, runner
from kubeforge.remote_state import revisions
from kubeforge.rollout import machine_updates
from kubeforge.state import local as states
from kubeforge.volumes import preview

EXIT_CHANGES = 2
"""Exit code when there is something to do."""
EXIT_DESTRUCTIVE = 12
"""Exit code when the rehearsal finds destructive changes."""


class Format(enum.StrEnum):
    TEXT = "text"
    JSON = "json"
    MARKDOWN = "markdown"


def plan(
    inventory: common.InventoryOption = None,
    diffs: Annotated[
        bool | None,
        typer.Option(
            "--diff/--no-diff",
            help="Instead of a summary, list every file and object, with or without its changed lines.",
            show_default=False,
        ),
    ] = None,
    form: Annotated[
        Format,
        typer.Option("--output", "-o", help="Print one JSON document, or a comment for a pull request."),
    ] = Format.TEXT,
    out: Annotated[
        Path | None,
        typer.Option("--out", metavar="FILE", help="Save the plan for `up --plan`.", show_default=False),
    ] = None,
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
    last_sync = revisions.read(state)
    common.refresh_state(cluster_inventory, state)
    if revisions.read(state) != last_sync:  # Pick up machines that other administrators created.
        cluster_inventory, _ = common.open_cluster(inventory)
    if rehearse:
        common.require_state(cluster_inventory, state)
    run_scope = scope.scope_from_options(cluster_inventory, limit, full=full)
    view = (
        common.create_reporter(verbose=verbose)
        if form == Format.TEXT
        else progress.PlainReporter(sys.stderr, verbose=verbose, silence=progress.LONGEST_SILENCE_SECONDS)
    )
    view.stage_started("plan")
    with signals.interrupt_on_signals():
        try:
            # The inputs are read first, so that an edit during the preview makes the plan stale.
            key = saved_plan.Key(state, creates=bool(out))
            inputs = out and plan_file.inputs_of(cluster_inventory, state, key, run_scope, packages or "")
            found = planning.run(
                cluster_inventory,
                state,
                common.now(),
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
    if out and inputs:
        saved_plan.write(out, state, cluster_inventory.settings.name, key, inputs, result)
    settings = plan_settings.changes(cluster_inventory, state)
    if form == Format.JSON:
        document = _plan_as_json(cluster_inventory.settings.name, found, diffs is not False)
        document["settings"] = settings
        document["effects"] = effects_report.document(result.effects)
        document |= {"volumes": volume_lines} if volume_lines else {}
        output.print_json(
            document | ({"rehearsal": msgspec.to_builtins(rehearsal_result)} if rehearsal_result else {})
        )
        raise typer.Exit(code)
    command = "kubeforge up" if limit is None else f"kubeforge up --limit {shlex.quote(limit)}"
    command += " --full" if full else ""
    command += " --allow-pod-restarts" if allow_pod_restarts or result.needs("pod_restarts") else ""
    command += machine_updates.flag(packages or "")
    command += f" --plan {shlex.quote(str(out))}" if out else ""
    creates_machines = any(item.kind == "machine" for machine in result.machines for item in machine.items)
    shown = plan_report.Report(
        found=found,
        inventory=cluster_inventory,
        is_installed=assessment.is_installed(state),
        settings=settings,
        volumes=volume_lines,
        lacks_volumes=bool(deleted_volumes),
        rehearsal=list(report.format_report(rehearsal_result)) if rehearsal_result else [],
        cost=(provisioning.describe_cost(cluster_inventory, state) or "") if creates_machines else "",
        command=command,
    )
    if form == Format.MARKDOWN:
        output.echo(plan_markdown.render(shown, diffs))
    else:
        common.print_lines([version.version_text()])
        for text, style in shown.lines(diffs):
            common.console.print(text, style=style or None, soft_wrap=True)
    raise typer.Exit(code)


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
