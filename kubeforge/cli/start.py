"""`kubeforge start`: brings a cluster back after `stop`."""

from typing import Annotated

import typer

from kubeforge.change.step import Action, Context
from kubeforge.cli import common, execution
from kubeforge.commands import shutdown
from kubeforge.destruction import machines as destruction
from kubeforge.providers import interface, provisioning


def start(
    inventory: common.InventoryOption = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Start the controllers even if nodes are missing. Their pods are evicted."
        ),
    ] = False,
) -> None:
    """Start a stopped cluster. Power the machines on first, unless they are local."""
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_converged(cluster_inventory, state)
    provider = (
        provisioning.provider(cluster_inventory, state)
        if cluster_inventory.settings.provider == "local"
        else None
    )

    def start_cluster(context: Context) -> None:
        """The lock is on the machines, so they have to run first."""
        view = context.reporter
        if provider:
            # Unlike power_on, this also restores the network after a reboot of this computer.
            names = {machine.name for machine in provider.describe()}
            specs = provisioning.machine_specs(cluster_inventory)
            try:
                if names == {spec.name for spec in specs}:
                    destruction.ensure(cluster_inventory, state, provider, view.step)
                else:
                    view.note(
                        "warning: the inventory's machines differ from the existing ones; see: kubeforge plan"
                    )
            except interface.ProvisionError as error:
                raise provisioning.to_provision_failure(error) from error
        with common.working(cluster_inventory, state, "start"):
            for problem in shutdown.start(
                provisioning.with_connections(cluster_inventory, state), state, view.step, force=force
            ):
                view.note(f"warning: {problem}")

    execution.perform(cluster_inventory, state, None, Action("start", start_cluster))
    common.print_lines(
        [f"Cluster {cluster_inventory.settings.name} is running at {cluster_inventory.api_url}"]
    )
