"""`kubeforge remove`: removes machines from the cluster, including dead ones."""

from __future__ import annotations

import contextlib
import shlex
from typing import Annotated

import msgspec
import typer

from kubeforge import api_session
from kubeforge.cli import common, output, volume_actions
from kubeforge.config import decode
from kubeforge.inventory import applied, model
from kubeforge.operations.backup import scheduled
from kubeforge.operations.effects import guard
from kubeforge.operations.membership import stage
from kubeforge.stages.builtin_objects import drain, volume_losses
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import local as states
from kubeforge.workflows import preparation
from kubeforge.workflows.context import Context
from kubeforge.workflows.decisions import decision
from kubeforge.workflows.decisions.consent import Consent


def _accepts_offer_to_move(inventory: model.Inventory, state: states.ClusterState, names: list[str]) -> bool:
    try:
        at_risk = volume_losses.find(state, names) if inventory.settings.backup.volumes else []
    except volume_losses.VolumeListError:
        return False
    common.print_lines(f"{volume.node} has {volume.title}." for volume in at_risk)
    return bool(at_risk) and output.confirm("Move these volumes to other nodes first?")


def remove(
    names: Annotated[
        list[str],
        typer.Argument(
            metavar="MACHINE...", help="The machines to remove.", autocompletion=common.complete_machine
        ),
    ],
    inventory: common.InventoryOption = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Do not wait for pods to be evicted, and ignore their PodDisruptionBudgets."
        ),
    ] = False,
    timeout: Annotated[
        str, typer.Option("--timeout", metavar="TIME", help="How long to wait for pods to be evicted.")
    ] = f"{drain.TIMEOUT_SECONDS / 60:.0f}m",
    allow_downtime: Annotated[bool, typer.Option(guard.FLAG, help=guard.FLAG_HELP)] = False,
    move_volumes: Annotated[
        bool,
        typer.Option(
            "--move-volumes",
            help="First move their local volumes to other nodes, or restore those of a lost machine there.",
        ),
    ] = False,
) -> None:
    """Drain machines, remove them from etcd and the cluster, and uninstall KubeForge from them."""
    try:
        seconds = decode.parse_duration(timeout).total_seconds()
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--timeout") from error
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_state(cluster_inventory, state)
    move_volumes = move_volumes or (not yes and _accepts_offer_to_move(cluster_inventory, state, names))
    if move_volumes:
        volume_actions.vacate(
            cluster_inventory, state, names, yes=yes, force=force, allows_downtime=allow_downtime
        )
    if not yes:
        common.print_lines(volume_losses.data_loss_warnings(state, names))
        with contextlib.suppress(api_session.ApiError):  # The warnings have said that the API is unavailable.
            for node, path in volume_actions.find_unused_directories(cluster_inventory, state, names):
                common.print_lines([f"The old data in {path} on {node} will be lost."])
        if not output.confirm(f"Remove {', '.join(names)} from cluster {cluster_inventory.settings.name}?"):
            common.exit_declined("nothing was removed")
    with common.working(cluster_inventory, state, "remove") as active_session:
        connected_inventory = msgspec.structs.replace(
            provisioning.with_connections(cluster_inventory, state), allows_downtime=allow_downtime
        )
        # An interrupted run may have left nothing to do but to publish the state.
        removed_names = stage.already_removed(connected_inventory, state, names)
        to_remove = stage.find_members(
            connected_inventory, state, [name for name in names if name not in removed_names]
        )
        view = common.create_reporter()
        view.stage_started("remove")

        def move_new_volumes() -> None:
            if move_volumes:
                volume_actions.vacate_again(
                    cluster_inventory, state, names, view, force=force, allows_downtime=allow_downtime
                )

        try:
            context = Context(
                state=state, reporter=view, now=common.now(), consent=Consent(downtime=allow_downtime)
            )
            plan = decision.decide_removal(connected_inventory, to_remove, force=force)
            preparation.confirm(context, plan, None, shlex.join(["kubeforge", "remove", *names]))
            active_session.release_locks(*names)
            warnings = stage.remove_machines(
                plan.inventory,
                state,
                plan.membership.first,
                view.step,
                force=force,
                timeout=seconds,
                after_drain=move_new_volumes,
            )
            active_session.publish(cluster_inventory.settings.name, new=False)
            if removed_names or any(member.roles != ("workers",) for member in to_remove):
                running = applied.as_applied(connected_inventory, state)
                warnings = [*warnings, *scheduled.back_up_after_change(running, state, view.step)]
        finally:
            view.close()
    for warning in warnings:
        common.console.print(f"warning: {warning}", markup=False, soft_wrap=True)
    if removed_names:
        common.console.print(f"Already removed: {', '.join(removed_names)}.")
    if to_remove:
        common.console.print(f"Removed from the cluster: {', '.join(member.name for member in to_remove)}.")
    if still_listed := [name for name in names if cluster_inventory.find_machine(name)]:
        common.console.print(
            f"Remove {', '.join(still_listed)} from the inventory too. Otherwise the next `kubeforge up` "
            "undoes this."
        )
