"""Drains nodes before a disruptive change, and uncordons them afterwards."""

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
from kubeforge.stages.builtin_objects import admin_client, drain
from kubeforge.state import local as states

DRAINED_ANNOTATION = "kubeforge.io/emptied"
"""Marks nodes that we cordoned, so that a later run can tell them from those that users cordoned."""


@contextlib.contextmanager
def drain_nodes_during_block(
    inventory: model.Inventory, state: states.ClusterState, names: Collection[str], progress: drain.Progress
) -> Iterator[None]:
    """Drain nodes for the block, respecting PDBs. After a failure they stay cordoned until
    `uncordon_drained_nodes`.

    Raises: errors.VerifyError.
    """
    with _convert_api_errors():
        schedulable_nodes = asyncio.run(_annotate_schedulable_nodes(state, names))
    drain.drain_nodes(inventory, state, schedulable_nodes, progress, control_plane=True)
    yield
    with _convert_api_errors():
        asyncio.run(uncordon(state, schedulable_nodes))


def uncordon_drained_nodes(state: states.ClusterState) -> tuple[str, ...]:
    """Uncordon the nodes that a failed run drained, and return their names.

    Raises: errors.VerifyError.
    """

    async def uncordon_annotated_nodes() -> tuple[str, ...]:
        async with admin_client.client(state) as api:
            nodes = (await api.list(NODES)).items
        names = tuple(meta.name_of(node) for node in nodes if DRAINED_ANNOTATION in meta.annotations_of(node))
        await uncordon(state, names)
        return names

    with _convert_api_errors():
        return asyncio.run(uncordon_annotated_nodes())


async def uncordon(state: states.ClusterState, names: Collection[str]) -> None:
    """Make nodes schedulable and remove our annotation.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    async with admin_client.client(state) as api:
        for name in names:
            change = {
                "metadata": {"annotations": {DRAINED_ANNOTATION: None}},
                "spec": {"unschedulable": None},
            }
            await api.patch(NODES, name, change)


async def _annotate_schedulable_nodes(state: states.ClusterState, names: Collection[str]) -> list[str]:
    """Annotate those of the nodes that are schedulable, and return their names."""
    async with admin_client.client(state) as api:
        nodes = (await api.list(NODES)).items
        schedulable_nodes = [meta.name_of(node) for node in nodes if not node["spec"].get("unschedulable")]
        schedulable_names = [name for name in schedulable_nodes if name in names]
        for name in schedulable_names:
            await api.patch(NODES, name, {"metadata": {"annotations": {DRAINED_ANNOTATION: "true"}}})
    return schedulable_names


@contextlib.contextmanager
def _convert_api_errors() -> Iterator[None]:
    """Convert API errors to errors.VerifyError."""
    try:
        yield
    except rest.Unavailable as error:
        raise errors.VerifyError(f"the API is unavailable: {admin_client.failure_reason(error)}") from error
    except api_errors.StatusError as error:
        raise errors.VerifyError(f"the API rejected a request: {error.message}") from error
