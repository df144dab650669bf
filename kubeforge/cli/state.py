"""`kubeforge state`: syncs the cluster's state between the admin host and the control plane."""

from typing import Annotated

import typer

from kubeforge import errors
from kubeforge.cli import common, help, inventories, output
from kubeforge.remote_state import exchange, fetching

app = typer.Typer(
    name="state",
    help=(
        "Synchronize the state directory, which holds the cluster's keys, with its copy on the control plane."
    ),
    no_args_is_help=True,
)
Force = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Overwrite the other copy even if it has changes. The overwritten copy is saved to a file.",
    ),
]


@inventories.with_inventory_options
def pull(inventory: common.InventoryOption = None, force: Force = False) -> None:
    """Fetch the state from the control plane. Other commands do this automatically when it is newer."""
    cluster_inventory, state = common.open_cluster(inventory)
    with common.working(cluster_inventory, state, "state pull", fetch=False) as active_session:
        connections = active_session.connections()
        if not connections or not exchange.has_remote_state(
            state, cluster_inventory.settings.name, connections
        ):
            raise errors.StateError(
                "no reachable control-plane machine has this cluster's state",
                hint="check which machines are reachable with: kubeforge doctor",
            )
        was_fetched = fetching.update_local_state(
            cluster_inventory, state, connections, common.now(), force=force
        )
    common.console.print(
        f"{'Fetched the state into' if was_fetched else 'Already up to date:'} {state.root}", soft_wrap=True
    )


@inventories.with_inventory_options
def push(inventory: common.InventoryOption = None, force: Force = False) -> None:
    """Copy the state to the control plane. `up` does this automatically."""
    cluster_inventory, state = common.open_cluster(inventory)
    if not exchange.has_local_ca(state):
        raise errors.StateError(
            f"{state.root} contains no keys", hint="fetch them with: kubeforge state pull"
        )
    with common.working(cluster_inventory, state, "state push", fetch=False) as active_session:
        revision = active_session.publish(cluster_inventory.settings.name, new=False, force=force)
    if revision is None:
        raise errors.StateError(
            "no control-plane machine is reachable", hint="find the cause with: kubeforge doctor"
        )
    common.console.print(f"The control plane has revision {revision.number}.")


@inventories.with_inventory_options
def path(inventory: common.InventoryOption = None) -> None:
    """Print the path of the local state directory."""
    _, state = common.open_cluster(inventory)
    output.echo_exactly(state.root)


for command in (pull, push, path):
    app.command(cls=help.Command)(command)
