"""Updates the local state from the control plane before a command runs."""

import contextlib
import datetime
from collections.abc import Sequence

from kubeforge.converge import playbooks
from kubeforge.inventory import example_addresses, locator, model
from kubeforge.pki import issuing
from kubeforge.providers import provisioning
from kubeforge.remote_state import exchange, lock
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states


def control_plane_machines(
    inventory: model.Inventory, state: states.ClusterState
) -> tuple[model.Machine, ...]:
    """Return the control-plane machines for which connection details are known."""
    candidates = provisioning.with_saved_key(inventory, state).control_plane
    return tuple(
        machine for machine in candidates if not example_addresses.has_example_address(inventory, machine)
    )


def refresh_local_state(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> tuple[ssh.Unreachable, ...]:
    """Fetch the state if it is missing or outdated, and return the errors of unreachable machines.

    This is for read-only commands, which hold no lock.

    Raises: errors.StateError if the local and remote states have diverged.
    """
    with exchange.connect_to_machines(control_plane_machines(inventory, state), state) as (
        connections,
        problems,
    ):
        if not connections or not exchange.has_remote_state(state, inventory.settings.name, connections):
            return tuple(problems)
        try:
            with state.lock():
                update_local_state(inventory, state, connections, now)
        except states.StateLockedError:
            pass  # the run that holds the lock keeps the state current
    return tuple(problems)


def running_command(inventory: model.Inventory, state: states.ClusterState) -> lock.Holder | None:
    """Return who holds the cluster's lock, as far as a reachable machine knows."""
    with exchange.connect_to_machines(control_plane_machines(inventory, state), state) as (connections, _):
        for connection in connections:
            with contextlib.suppress(ssh.Unreachable):
                if holder := lock.read_holder(connection.client, connection.machine):
                    return holder
    return None


def update_local_state(
    inventory: model.Inventory,
    state: states.ClusterState,
    connections: Sequence[exchange.Connection],
    now: datetime.datetime,
    *,
    force: bool = False,
) -> bool:
    """Fetch a newer state, and regenerate the admin kubeconfigs and Ansible inventory that it omits.

    Expiring kubeconfigs are also reissued, so that an administrator who returns after a year has access.
    """
    was_fetched = bool(connections) and exchange.pull_state_if_newer(
        state, inventory.settings.name, connections, force=force
    )
    if was_fetched:
        locator.reject_other_computer(inventory, state)
    if was_fetched or (state.revision_file.exists() and not state.super_admin_kubeconfig.exists()):
        issuing.issue_admin_kubeconfigs(issuing.with_installed_api(inventory, state), state, now)
        playbooks.write_ansible_inventory(provisioning.with_saved_key(inventory, state), state, {})
    elif issuing.are_admin_kubeconfigs_due(inventory, state, now):
        issuing.issue_admin_kubeconfigs(issuing.with_installed_api(inventory, state), state, now)
    return was_fetched
