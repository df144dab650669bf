"""Drains nodes before a disruptive change, and uncordons them afterwards."""

import contextlib
from collections.abc import Collection, Iterator

from control_plane.api import meta
from control_plane.api.resources import NODES
from control_plane.client import rest
from kubeforge import api_session
from kubeforge.consent import Consent
from kubeforge.inventory import model
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.workloads import cordons, drain

DRAINED_ANNOTATION = cordons.ANNOTATION
"""Marks nodes that we cordoned, so that a later run can tell them from those that users cordoned."""
_UNCORDON_HINT = "drained nodes stay cordoned until you run the command again"


@contextlib.contextmanager
def drain_nodes_during_block(
    state: states.ClusterState, names: Collection[str], progress: drain.Progress, consent: Consent
) -> Iterator[None]:
    """Drain nodes for the block, respecting PDBs. After a failure they stay cordoned until
    `uncordon_drained_nodes`.

    Raises: errors.VerifyError.
    """
    drain_nodes(state, names, progress, consent)
    yield
    release_nodes(state, names)


def drain_nodes(
    state: states.ClusterState, names: Collection[str], progress: drain.Progress, consent: Consent
) -> None:
    """Drain nodes that will return, except those that an administrator has cordoned.

    Raises: errors.VerifyError.
    """
    schedulable_nodes = api_session.run(
        state, lambda api: _nodes_to_drain(api, names), patience=api_session.Patience.LONG
    )
    drain.drain_nodes(
        state,
        schedulable_nodes,
        progress,
        consent,
        control_plane=True,
        patience=api_session.Patience.LONG,
        nodes_return=True,
    )


def release_nodes(state: states.ClusterState, names: Collection[str] | None) -> tuple[str, ...]:
    """Undo our cordons of these nodes, or of all, and return the names of those that had one.

    Raises: errors.VerifyError.
    """

    async def release(api: rest.Client) -> tuple[str, ...]:
        nodes = {meta.name_of(node): node for node in (await api.list(NODES)).items}
        selected = sorted(nodes if names is None else nodes.keys() & names)
        return tuple([name for name in selected if await cordons.release(api, nodes[name])])

    return api_session.run(state, release, hint=_UNCORDON_HINT, patience=api_session.Patience.LONG)


def uncordon_drained_nodes(
    state: states.ClusterState, inventory: model.Inventory | None = None
) -> tuple[str, ...]:
    """Uncordon the nodes that a failed run drained, or only those in `inventory`, and return their names.

    Only `up` abandons a removal, so other commands leave its nodes cordoned.

    Raises: errors.VerifyError.
    """
    if inventory is None:
        return release_nodes(state, None)
    removing = journal.removing(state) if inventory.derived.is_held_back else ()
    return release_nodes(state, {machine.name for machine in inventory.machines} - set(removing))


async def uncordon_nodes(api: rest.Client, names: Collection[str]) -> None:
    """Make nodes schedulable and remove our annotation.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    for name in names:
        change = {
            "metadata": {"annotations": {DRAINED_ANNOTATION: None}},
            "spec": {"unschedulable": None},
        }
        await api.patch(NODES, name, change)


async def _nodes_to_drain(api: rest.Client, names: Collection[str]) -> list[str]:
    """Return those of the nodes that are schedulable, or that an interrupted run has cordoned."""
    return [
        meta.name_of(node)
        for node in (await api.list(NODES)).items
        if meta.name_of(node) in names and (not node["spec"].get("unschedulable") or cordons.is_ours(node))
    ]
