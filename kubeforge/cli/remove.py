"""`kubeforge remove`: removes machines from the cluster, including dead ones."""

from collections.abc import Sequence
from typing import Annotated

import typer

from kubeforge import data_loss, errors
from kubeforge.change.step import Context
from kubeforge.cli import common, execution, output, volume_actions
from kubeforge.commands import removal as removing
from kubeforge.config import decode
from kubeforge.consent import Consent
from kubeforge.effects import guard
from kubeforge.inventory import model
from kubeforge.membership import credentials, removal
from kubeforge.objects import volume_losses
from kubeforge.providers import provisioning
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
    given = Consent(downtime=allow_downtime, force=force, data_loss=allow_data_loss)
    connected_inventory = provisioning.with_connections(cluster_inventory, state)
    move_volumes = move_volumes or (not yes and _accepts_offer_to_move(cluster_inventory, state, names))
    if move_volumes:
        common.refresh_state(cluster_inventory, state)
        # An interrupted move has been decided, and may keep pods down until it is finished.
        if not journal.entries(state, journal.VOLUMES):
            leaving = removing.observe(connected_inventory, state, names, force=force, moves_volumes=True)
            execution.confirm(
                state, given, removing.plan(removing.Remove(names), connected_inventory, leaving)
            )
            removal.require_quorum(connected_inventory, state, leaving.members)
        volume_actions.vacate(cluster_inventory, state, names, given, yes=yes)
    with common.working(cluster_inventory, state, "remove") as active_session:

        def move_new_volumes(context: Context) -> None:
            if move_volumes:
                volume_actions.vacate_again(cluster_inventory, names, context)

        try:
            leaving = removing.observe(connected_inventory, state, names, force=force)
            step = removing.Remove(names, seconds, move_new_volumes)
            plan = execution.confirm(state, given, removing.plan(step, connected_inventory, leaving))
        except (data_loss.Refused, errors.StateError) as refusal:
            if force:
                _revoke_despite(refusal, connected_inventory, state, names, yes=yes)
            raise
        if not yes and not output.confirm(
            f"Remove {', '.join(names)} from cluster {cluster_inventory.settings.name}?"
        ):
            common.exit_declined("nothing was removed")
        results = execution.run(state, active_session, given, plan)
    common.print_lines(f"warning: {line}" for line in results[removing.Notes].lines)
    if leaving.already_removed:
        common.console.print(f"Already removed: {', '.join(leaving.already_removed)}.")
    if leaving.members:
        common.console.print(
            f"Removed from the cluster: {', '.join(member.name for member in leaving.members)}."
        )
    if still_listed := [name for name in names if cluster_inventory.find_machine(name)]:
        common.console.print(
            f"Remove {', '.join(still_listed)} from the inventory too. Otherwise the next `kubeforge up` "
            "undoes this."
        )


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
