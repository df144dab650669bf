"""`kubeforge up`: from an inventory to a running cluster."""

import re
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich import table

from kubeforge import __version__, consent, errors
from kubeforge.change import saved_plan
from kubeforge.change.step import Results
from kubeforge.cli import backup, common, execution, output, scope
from kubeforge.commands import limited_runs, migration, plan_file, tool_installation
from kubeforge.commands import up as steps_of_up
from kubeforge.commands.results import Changed, LeftOut, Machines
from kubeforge.effects import guard
from kubeforge.health import verify
from kubeforge.inventory import load, model
from kubeforge.state import local as states


def up(
    inventory: common.InventoryOption = None,
    plain: Annotated[bool, typer.Option("--plain", help="Print plain lines even on a terminal.")] = False,
    until: Annotated[
        str,
        typer.Option(
            "--until",
            metavar="STAGE",
            help=f"Stop after this stage: {', '.join(step.name for step in steps_of_up.STEPS)}.",
            show_default=False,
        ),
    ] = "",
    packages: scope.Packages = None,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Do not ask before removing machines or switching components.")
    ] = False,
    start_empty: Annotated[
        bool,
        typer.Option("--start-empty", help="If the datastore or an add-on's data is gone, start without it."),
    ] = False,
    limit: scope.Limit = None,
    full: scope.Full = False,
    verbose: scope.Verbose = False,
    allow_pod_restarts: Annotated[
        bool,
        typer.Option(
            "--allow-pod-restarts",
            help="Also make changes that replace running pods: a new CIDR or CNI plugin.",
        ),
    ] = False,
    allow_downtime: Annotated[bool, typer.Option(guard.FLAG, help=guard.FLAG_HELP)] = False,
    allow_data_loss: common.AllowDataLossOption = False,
    plan: Annotated[
        Path | None,
        typer.Option(
            "--plan",
            metavar="FILE",
            help="Do no more than this file of `plan --out` shows, or else exit with 13 before any change.",
            show_default=False,
        ),
    ] = None,
    form: output.Option = output.Format.TEXT,
) -> None:
    """Create the cluster, or update it to match the inventory. It is safe to repeat and to interrupt."""
    cluster_inventory, state = common.open_cluster(inventory)
    load.reject_invalid_values(cluster_inventory)
    common.warn_about_unused_variables(cluster_inventory)
    saved = saved_plan.read(plan) if plan else None
    steps = steps_of_up.steps_up_to(until) if until else steps_of_up.STEPS
    with output.text_aside(form):
        common.offer_pulumi_install(cluster_inventory)
    with output.text_aside(form), common.working(cluster_inventory, state, "up") as active_session:
        if active_session.fetched_newer_state:
            cluster_inventory, _ = common.open_cluster(
                inventory
            )  # pick up machines that other administrators created
        run_scope = scope.scope_from_options(cluster_inventory, limit, full=full)
        given = consent.Consent(
            removals=yes,
            risks=yes,
            pod_restarts=allow_pod_restarts,
            continuation=True,
            downtime=allow_downtime,
            data_loss=allow_data_loss,
            empty_datastore=start_empty,
        )

        def apply(agreed: consent.Consent) -> Results:
            with execution.context(
                state, active_session, agreed, run_scope, plain=plain, verbose=verbose
            ) as context:
                reviewed = saved and plan_file.check(saved, context, cluster_inventory, packages or "")
                return migration.run(
                    msgspec.structs.replace(context, reviewed=reviewed),
                    cluster_inventory,
                    lambda: common.open_cluster(inventory)[0],
                    steps,
                    packages=packages or "",
                )

        try:
            results = execution.asking(apply, given)
        except errors.KubeforgeError as error:
            if plan and error.hint:  # Without the plan, the suggested command would apply anything.
                bound = f"kubeforge up --plan {shlex.quote(str(plan))}"
                error.hint = re.sub(r"kubeforge up(?= --(?!plan)|;|$)", lambda _: bound, error.hint)
            raise
        machines = limited_runs.machines_within_limit(results[Machines].inventory, run_scope).machines
        if not until:
            _install_tools(results[Machines], state, machines)
    if form is output.Format.JSON:
        output.print_json(_document(results, state, machines, is_complete=not until))
    elif not until:
        _print_summary(results, state, machines)
    if not until and cluster_inventory.settings.backup.admin_host_directory:
        with output.text_aside(form):
            _fetch_backups(cluster_inventory, state)


def _install_tools(seen: Machines, state: states.ClusterState, machines: Sequence[model.Machine]) -> None:
    names = {machine.name for machine in machines}
    architectures = {name: facts.arch for name, facts in seen.facts.items() if name in names}
    announced: set[str] = set()

    def announce(progress: str) -> None:
        if (release := progress.partition(":")[0]) not in announced:
            announced.add(release)
            common.print_lines([f"Downloading {release}."])

    common.print_warnings(tool_installation.run(seen.inventory, architectures, state, announce))


def _fetch_backups(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Fetch scheduled backups. A failure is only a warning, because the cluster is already up."""
    try:
        backup.fetch_scheduled_backups(inventory, state)
    except errors.KubeforgeError as error:
        common.stderr.print(f"warning: backups were not fetched: {error}", markup=False, soft_wrap=True)


def _document(
    results: Results, state: states.ClusterState, machines: Sequence[model.Machine], *, is_complete: bool
) -> dict[str, object]:
    inventory, changed = results[Machines].inventory, Changed.in_total(results)
    verified = results.find(verify.Result) or verify.Result(nodes=(), checks=())
    nodes = {node.name: node for node in verified.nodes}
    return {
        "cluster": inventory.settings.name,
        "kubeforge_version": __version__,
        "api_url": inventory.api_url,
        "kubeconfig": str(state.kubeconfig),
        "complete": is_complete and not results[LeftOut].names,
        "changed": changed != Changed(),
        "machines": [
            {
                "name": machine.name,
                "address": machine.address,
                "groups": machine.groups,
                "changes": changed.machines.get(machine.name, 0),
                "node": nodes.get(machine.name),
            }
            for machine in machines
        ],
        "stages": [{"name": name, "seconds": round(seconds, 1)} for name, seconds in results.times],
        "checks": verified.checks,
        "left_out": results[LeftOut].names,
        "next_steps": results[migration.FollowUps].lines,
    }


def _print_summary(results: Results, state: states.ClusterState, machines: Sequence[model.Machine]) -> None:
    inventory, verified = results[Machines].inventory, results.find(verify.Result)
    nodes = {node.name: node for node in verified.nodes} if verified else {}
    output_table = table.Table(box=None, header_style="bold", pad_edge=False)
    for heading in ("MACHINE", "ADDRESS", "ROLE", "NODE", "VERSION", "POD CIDR", "CHANGED"):
        output_table.add_column(heading, no_wrap=True)
    changed_by_machine = Changed.in_total(results).machines
    for machine in machines:
        node = nodes.get(machine.name)
        output_table.add_row(
            machine.name,
            machine.address,
            ", ".join(machine.groups),
            ("Ready" if node.ready else "NotReady") if node else "-",
            node.version if node else "-",
            node.pod_cidr if node else "-",
            str(changed_by_machine.get(machine.name, 0)),
        )
    common.console.print()
    common.console.print(output_table, soft_wrap=True)
    stage_times = "  ".join(f"{name} {seconds:.1f} s" for name, seconds in results.times)
    total = sum(seconds for _, seconds in results.times)
    common.console.print(
        f"\nCluster {inventory.settings.name} is up at {inventory.api_url}", markup=False, soft_wrap=True
    )
    common.console.print(f"Time: {stage_times}  (total {total:.1f} s)", soft_wrap=True)
    if left_out := results[LeftOut].names:
        common.print_lines([limited_runs.remaining_work_message(left_out)])
    common.print_lines(results[migration.FollowUps].lines)
    common.print_lines(_usage_lines(state))


def _usage_lines(state: states.ClusterState) -> list[str]:
    """Return the commands that reach the cluster from this shell."""
    heading, commands = "Use it:", [f"export KUBECONFIG={shlex.quote(str(state.kubeconfig))}"]
    if not shutil.which("kubectl"):
        if state.kubectl.exists():
            commands.append(f"export PATH=$PATH:{shlex.quote(str(state.kubectl.parent))}")
        else:
            heading = "Install kubectl (https://kubernetes.io/docs/tasks/tools/), and use it:"
    return [
        heading,
        "",
        *(f"    {command}" for command in (*commands, "kubectl get nodes")),
        "",
        "To add the cluster to ~/.kube/config instead, run: kubeforge kubeconfig --merge",
    ]
