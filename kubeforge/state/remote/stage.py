"""The working copy of the state: brought up to the cluster's before a verb begins."""

from __future__ import annotations

import datetime
from collections.abc import Sequence

from control_plane.lib.tls import certificate_files
from kubeforge.inventory import example_addresses, model
from kubeforge.ssh import client as ssh
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.pki import stage as pki
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import local as states
from kubeforge.state.remote import exchange


def control_plane(inventory: model.Inventory, state: states.ClusterState) -> tuple[model.Machine, ...]:
    """Return the machines that have the state and the lock, as far as it is known how to reach them."""
    found = provisioning.known(inventory, state).control_plane
    return tuple(machine for machine in found if not example_addresses.is_example(inventory, machine))


def refresh(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> tuple[ssh.Unreachable, ...]:
    """Fetch the state where there is none here, or an older one; return why machines do not answer.

    For verbs that change nothing and hold no lock.

    Raises: errors.StateError when the one here and the cluster's went apart.
    """
    with exchange.connected(control_plane(inventory, state), state) as (connections, problems):
        if not connections or not exchange.is_there(state, inventory.settings.name, connections):
            return tuple(problems)
        try:
            with state.lock():
                update(inventory, state, connections, now)
        except states.Busy:
            pass  # the run that holds it keeps the folder as new as the cluster's
    return tuple(problems)


def update(
    inventory: model.Inventory,
    state: states.ClusterState,
    connections: Sequence[exchange.Connection],
    now: datetime.datetime,
    *,
    force: bool = False,
) -> bool:
    """Fetch what is newer, and make what no archive has: kubeconfigs of the operator, Ansible's inventory.

    The kubeconfigs are made anew when they end soon, too: whoever comes after a year gets in.
    """
    fetched = bool(connections) and exchange.fetch(state, inventory.settings.name, connections, force=force)
    if fetched or (state.revision.exists() and not state.super_kubeconfig.exists()):
        pki.access(inventory, state, now)
        converge.prepare(provisioning.known(inventory, state), state, {})
    elif any(
        one.is_due(now, inventory.settings.pki.renew_before) for one in certificate_files.held(state.root)
    ):
        pki.access(inventory, state, now)
    return fetched
