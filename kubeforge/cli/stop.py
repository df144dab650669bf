"""`kubeforge stop`: shuts a whole cluster down, so that `start` brings it back as it was."""

from typing import Annotated

import typer

from kubeforge import errors
from kubeforge.change.step import Action, Context
from kubeforge.cli import common, execution
from kubeforge.commands import shutdown
from kubeforge.providers import provisioning


def stop(
    inventory: common.InventoryOption = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Continue if a machine is unreachable or fails.")
    ] = False,
) -> None:
    """Stop all pods and the control plane, so that the machines can be powered off. Local machines are
    powered off."""
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_converged(cluster_inventory, state)
    if not yes:
        text = (
            f"All pods and the API of cluster {cluster_inventory.settings.name} "
            "stop until you run kubeforge start."
        )
        common.confirm(errors.UnconfirmedChange([text], hint="confirm with --yes"))
    provider = (
        provisioning.provider(cluster_inventory, state)
        if cluster_inventory.settings.provider == "local"
        else None
    )

    def stop_cluster(context: Context) -> None:
        if provider is None or any(machine.running for machine in provider.describe()):
            connected = provisioning.with_connections(cluster_inventory, state)
            context.warn(*shutdown.stop(connected, state, context.reporter.step, force=force))
        if provider:
            active_session.release_locks()
            for machine in cluster_inventory.machines:
                provider.power_off(machine.name)

    with common.working(cluster_inventory, state, "stop") as active_session:
        execution.perform(cluster_inventory, state, active_session, Action("stop", stop_cluster))
    power_hint = "" if provider else " You can now shut the machines down."
    common.print_lines(
        [
            f"Cluster {cluster_inventory.settings.name} is "
            f"stopped.{power_hint} Bring it back with: kubeforge start"
        ]
    )
