"""Deletes the Nodes of machines that are gone, later if the API is unavailable.

The state records what is left to do. The built-in objects' stage does it before it applies the bootstrap
tokens, so a new machine of the same name cannot have started to use the old Node.
"""

import time
from collections.abc import Collection

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.resources import NODES
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.inventory import members
from kubeforge.state import local as states


def _read(state: states.ClusterState) -> dict[str, int]:
    """Return when each machine was found to be gone, in POSIX seconds."""
    try:
        return msgspec.json.decode(state.stale_nodes_file.read_bytes(), type=dict[str, int])
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{state.stale_nodes_file} is damaged: {error}",
            hint="delete that file, and the Nodes of machines that no longer exist",
        ) from error


def record(state: states.ClusterState, names: Collection[str]) -> None:
    """Note that the Nodes `names` still have to be deleted."""
    entries = _read(state) | dict.fromkeys(names, int(time.time()))
    states.write_atomic(state.stale_nodes_file, msgspec.json.encode(entries, order="sorted") + b"\n")


def _last_used_at(node: meta.Object) -> float:
    conditions = (node.get("status") or {}).get("conditions") or ()
    heartbeats = (item.get("lastHeartbeatTime") for item in conditions if item["type"] == "Ready")
    times = (node["metadata"]["creationTimestamp"], *filter(None, heartbeats))
    return max(meta.parse_time(text).timestamp() for text in times)


async def delete_recorded(api: rest.Client, state: states.ClusterState, *, dry_run: bool) -> list[str]:
    """Delete the recorded Nodes, and return their names.

    A member's Node that has been used since then stays. The new machine may have joined in a run without the
    record, on another admin host or with an older release, or this copy of the state may be outdated.
    """
    deleted_names = []
    for name, gone_at in _read(state).items():
        try:
            node = await api.get(NODES, name)
            if _last_used_at(node) <= gone_at or name not in members.read(state):
                if not dry_run:
                    await api.delete(NODES, name, uid=meta.uid_of(node))
                deleted_names.append(name)
        except api_errors.StatusError as error:
            if api_session.is_temporary(error):
                raise
    if not dry_run and state.stale_nodes_file.exists():
        state.stale_nodes_file.unlink()
    return deleted_names
