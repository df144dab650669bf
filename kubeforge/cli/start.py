"""`kubeforge start`: brings a cluster back after `stop`."""

import contextlib
from typing import Annotated

import typer

from kubeforge.cli import common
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
    with contextlib.closing(common.create_reporter()) as view:
        view.stage_started("start")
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
    common.print_lines(
        [f"Cluster {cluster_inventory.settings.name} is running at {cluster_inventory.api_url}"]
    )
