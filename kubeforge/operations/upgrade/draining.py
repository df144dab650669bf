"""Drains nodes before a disruptive change, and uncordons them afterwards."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Collection, Coroutine, Iterator
from http import HTTPStatus
from typing import Any, TypeVar

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.resources import NODES
from control_plane.client import rest
from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.stages.builtin_objects import admin_client, drain
from kubeforge.state import local as states
from kubeforge.waiting import ProgressTimeout

DRAINED_ANNOTATION = "kubeforge.io/emptied"
"""Marks nodes that we cordoned, so that a later run can tell them from those that users cordoned."""
API_OUTAGE_SECONDS = 120.0
"""Seconds that the API may be unavailable after a change, which can restart it or move its address."""
_UNCORDON_HINT = "drained nodes stay cordoned until you run the command again"

_Result = TypeVar("_Result")


@contextlib.contextmanager
def drain_nodes_during_block(
    inventory: model.Inventory, state: states.ClusterState, names: Collection[str], progress: drain.Progress
) -> Iterator[None]:
    """Drain nodes for the block, respecting PDBs. After a failure they stay cordoned until
    `uncordon_drained_nodes`.

    Raises: errors.VerifyError.
    """
    schedulable_nodes = _call_api(lambda: _annotate_schedulable_nodes(state, names))
    _retry_during_outage(
        lambda: drain.drain_nodes(inventory, state, schedulable_nodes, progress, control_plane=True)
    )
    yield
    _call_api(lambda: uncordon(state, schedulable_nodes), _UNCORDON_HINT)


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

    return _call_api(uncordon_annotated_nodes, _UNCORDON_HINT)


def _call_api(requests: Callable[[], Coroutine[Any, Any, _Result]], hint: str = "") -> _Result:
    """Send `requests`, which must be safe to repeat.

    Raises: errors.VerifyError.
    """

    def attempt() -> _Result:
        try:
            return asyncio.run(requests())
        except rest.Unavailable as error:
            reason = admin_client.failure_reason(error)
            raise errors.VerifyError(f"the API is unavailable: {reason}", hint=hint) from error
        except api_errors.StatusError as error:
            raise errors.VerifyError(f"the API rejected a request: {error.message}", hint=hint) from error

    return _retry_during_outage(attempt)


call_api = _call_api


def _retry_during_outage(attempt: Callable[[], _Result]) -> _Result:
    """Repeat `attempt` while it fails because the API is unavailable or overloaded.

    Raises: errors.VerifyError.
    """
    timeout: ProgressTimeout | None = None
    while True:
        try:
            return attempt()
        except errors.VerifyError as error:
            # A drain can take minutes, so the timeout starts with the first failure.
            timeout = timeout or ProgressTimeout(API_OUTAGE_SECONDS)
            if timeout.is_expired or not _is_temporary(error.__cause__):
                raise
            time.sleep(timeout.poll_interval)


def _is_temporary(error: BaseException | None) -> bool:
    if isinstance(error, api_errors.StatusError):
        return error.code == HTTPStatus.TOO_MANY_REQUESTS or error.code >= HTTPStatus.INTERNAL_SERVER_ERROR
    return isinstance(error, rest.Unavailable)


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
