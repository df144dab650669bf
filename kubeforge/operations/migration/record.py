"""Records the current step in the state, which the control plane shares with all admin hosts."""

from __future__ import annotations

import msgspec

from kubeforge import errors
from kubeforge.operations.migration import interface
from kubeforge.state import local as states


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The unfinished changes. The first has reached `step`, and the others have not started."""

    changes: tuple[interface.Change, ...]
    step: str


def read(state: states.ClusterState) -> Record | None:
    """Return the record, if a migration is unfinished.

    Raises: errors.StateError if it is damaged.
    """
    try:
        return msgspec.json.decode(state.migration_file.read_bytes(), type=Record)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{state.migration_file} is damaged: {error}",
            hint="fetch it again with: kubeforge state pull --force",
        ) from error


def write(state: states.ClusterState, record: Record | None) -> None:
    if record is None:
        state.migration_file.unlink(missing_ok=True)
    else:
        states.write_atomic(state.migration_file, msgspec.json.format(msgspec.json.encode(record)) + b"\n")


def describe(state: states.ClusterState) -> str:
    """Return a warning about an unfinished migration, or an empty string."""
    if not (record := read(state)):
        return ""
    return (
        f"The change of {record.changes[0]} was interrupted or is still running (step {record.step}). "
        "Continue it with: kubeforge up"
    )


def require_finished(state: states.ClusterState) -> None:
    """Stop a command that would apply the inventory in the middle of a migration.

    Raises: errors.StateError.
    """
    if record := read(state):
        raise errors.StateError(
            f"the change of {record.changes[0]} is not finished",
            hint="finish it with kubeforge up, or put the old values back and run kubeforge up",
        )
