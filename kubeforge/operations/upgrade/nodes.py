"""Pods leave nodes that are about to be away; afterwards the nodes take pods again."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection, Iterator

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.resources import NODES
from control_plane.client import rest
from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.stages.builtin_objects import drain
from kubeforge.stages.builtin_objects import stage as addons
from kubeforge.state import local as states

EMPTIED = "kubeforge.io/emptied"
"""Annotates nodes from when on pods leave them until they take pods again: where a run fails in between, it
tells the next one whom people have not cordoned themselves."""


@contextlib.contextmanager
def drained(
    inventory: model.Inventory, state: states.ClusterState, names: Collection[str], progress: drain.Progress
) -> Iterator[None]:
    """Empty nodes, keeping disruption budgets. Where the change fails they stay without pods, until `reopen`.

    Raises: errors.VerifyError.
    """
    with _told():
        open_ones = asyncio.run(_note(state, names))
    drain.drain_all(inventory, state, open_ones, progress, control_plane=True)
    yield
    with _told():
        asyncio.run(uncordon(state, open_ones))


def reopen(state: states.ClusterState) -> tuple[str, ...]:
    """Have nodes take pods again that an earlier run has emptied before it failed; return which.

    Raises: errors.VerifyError.
    """

    async def change() -> tuple[str, ...]:
        async with addons.client(state) as api:
            nodes = (await api.list(NODES)).items
        names = tuple(meta.name_of(node) for node in nodes if EMPTIED in meta.annotations_of(node))
        await uncordon(state, names)
        return names

    with _told():
        return asyncio.run(change())


async def uncordon(state: states.ClusterState, names: Collection[str]) -> None:
    """Raises: rest.Unavailable, api_errors.StatusError."""
    async with addons.client(state) as api:
        for name in names:
            change = {"metadata": {"annotations": {EMPTIED: None}}, "spec": {"unschedulable": None}}
            await api.patch(NODES, name, change)


async def _note(state: states.ClusterState, names: Collection[str]) -> list[str]:
    """Return which of the nodes take pods, once it is noted that we shall change that."""
    async with addons.client(state) as api:
        nodes = (await api.list(NODES)).items
        open_ones = [meta.name_of(node) for node in nodes if not node["spec"].get("unschedulable")]
        chosen = [name for name in open_ones if name in names]
        for name in chosen:
            await api.patch(NODES, name, {"metadata": {"annotations": {EMPTIED: "true"}}})
    return chosen


@contextlib.contextmanager
def _told() -> Iterator[None]:
    """Raises: errors.VerifyError for what the API says."""
    try:
        yield
    except rest.Unavailable as error:
        raise errors.VerifyError(f"the API is unavailable: {addons.reason(error)}") from error
    except api_errors.StatusError as error:
        raise errors.VerifyError(f"the API rejected a request: {error.message}") from error
