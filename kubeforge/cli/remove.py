"""`kubeforge remove`: removes machines from the cluster, including dead ones."""

import contextlib
import shlex
from collections.abc import Sequence
from typing import Annotated

import msgspec
import typer

from kubeforge import data_loss, errors
from kubeforge.backups import scheduled
from kubeforge.change.consent import Consent
from kubeforge.cli import common, output, volume_actions
from kubeforge.commands import preparation
from kubeforge.commands.context import Context
from kubeforge.commands.decisions import decision
from kubeforge.commands.decisions.model import Plan
from kubeforge.config import decode
from kubeforge.effects import guard
from kubeforge.inventory import applied, model
from kubeforge.membership import credentials, removal
from kubeforge.objects import volume_losses
from kubeforge.providers import provisioning
from kubeforge.remote_state import revisions
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.workloads import drain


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
            "--force",
            help="Do not wait for pods to be evicted, and ignore their PodDisruptionBudgets. Without "
            "--move-volumes, credentials are revoked even if data stops the removal.",
        ),
    ] = False,
    timeout: Annotated[
        str, typer.Option("--timeout", metavar="TIME", help="How long to wait for pods to be evicted.")
    ] = f"{drain.TIMEOUT_SECONDS / 60:.0f}m",
    allow_downtime: Annotated[bool, typer.Option(guard.FLAG, help=guard.FLAG_HELP)] = False,
    allow_data_loss: common.AllowDataLossOption = False,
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
    given = Consent(downtime=allow_downtime, data_loss=allow_data_loss)
    connected_inventory = msgspec.structs.replace(
        provisioning.with_connections(cluster_inventory, state), allows_downtime=allow_downtime
    )
    move_volumes = move_volumes or (not yes and _accepts_offer_to_move(cluster_inventory, state, names))
    if move_volumes:
        common.refresh_state(cluster_inventory, state)
        # An interrupted move has been decided, and may keep pods down until it is finished.
        if not journal.entries(state, journal.VOLUMES):
            plan = _decide(connected_inventory, state, names, given, force=force, moves_volumes=True)
            removal.require_quorum(connected_inventory, state, plan.membership.first)
        volume_actions.vacate(
            cluster_inventory, state, names, yes=yes, force=force, allows_downtime=allow_downtime
        )
    with common.working(cluster_inventory, state, "remove") as active_session:
        try:
            plan = _decide(connected_inventory, state, names, given, force=force)
        except (data_loss.Refused, errors.StateError) as refusal:
            if force:
                _revoke_despite(refusal, connected_inventory, state, names, yes=yes)
            raise
        if not yes and not output.confirm(
            f"Remove {', '.join(names)} from cluster {cluster_inventory.settings.name}?"
        ):
            common.exit_declined("nothing was removed")
        to_remove = plan.membership.first
        removed_names = [name for name in names if all(member.name != name for member in to_remove)]
        with contextlib.closing(common.create_reporter()) as view:
            view.stage_started("remove")

            def move_new_volumes() -> None:
                if move_volumes:
                    volume_actions.vacate_again(
                        cluster_inventory, state, names, view, force=force, allows_downtime=allow_downtime
                    )

            active_session.release_locks(*names)
            warnings = removal.remove_machines(
                plan.inventory,
                state,
                to_remove,
                view.step,
                force=force,
                allows_data_loss=allow_data_loss,
                timeout=seconds,
                after_drain=move_new_volumes,
            )
            active_session.publish(cluster_inventory.settings.name, new=False)
            if removed_names or any(member.roles != ("workers",) for member in to_remove):
                running = applied.as_applied(connected_inventory, state)
                warnings = (*warnings, *scheduled.back_up_after_change(running, state, view.step))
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


def _decide(
    inventory: model.Inventory,
    state: states.ClusterState,
    names: Sequence[str],
    given: Consent,
    *,
    force: bool,
    moves_volumes: bool = False,
) -> Plan:
    """Return the plan, if the user has agreed to all of it. Raises: errors.KubeforgeError."""
    # An interrupted run may have left nothing to do but to publish the state.
    removed_names = removal.already_removed(inventory, state, names)
    leaving = removal.find_members(inventory, state, [name for name in names if name not in removed_names])
    journal.require_allowed(state, journal.MACHINE_REMOVAL)
    revisions.require_passphrase(state)
    removal.require_remaining_datastore(state, leaving)
    plan = decision.decide_removal(inventory, leaving, force=force, moves_volumes=moves_volumes)
    flags = [*(["--force"] if force else []), *(["--move-volumes"] if moves_volumes else [])]
    with contextlib.closing(common.create_reporter()) as view:
        view.stage_started("plan")
        context = Context(state=state, reporter=view, now=common.now(), consent=given)
        return preparation.confirm(context, plan, None, shlex.join(["kubeforge", "remove", *names, *flags]))


def _revoke_despite(
    refusal: errors.KubeforgeError,
    inventory: model.Inventory,
    state: states.ClusterState,
    names: Sequence[str],
    *,
    yes: bool,
) -> None:
    """Lock out machines that may be compromised, although they cannot be removed yet."""
    listed = ", ".join(names)
    if yes or output.confirm(f"{listed} cannot be removed yet. Revoke the credentials now?"):
        common.print_warnings(
            [*credentials.revoke(inventory, state, names, force=True), *journal.share(state)]
        )
        refusal.hint = (
            f"the credentials of {listed} are revoked, and no data was destroyed. To move volumes off a "
            "machine that you trust, first let it join again with kubeforge up; "
            + refusal.hint.removeprefix(f"{guard.UNCHANGED}; ")
        )
