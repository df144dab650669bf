"""A migration's record in the journal: its changes and the current step."""

import msgspec

from kubeforge.migrations import interface
from kubeforge.state import journal
from kubeforge.state import local as states


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The unfinished changes. The first has reached `step`, and the others have not started."""

    changes: tuple[interface.Change, ...]
    step: str


def read(state: states.ClusterState) -> Record | None:
    """Return the record, if a migration is unfinished.

    Raises: errors.StateError if it is damaged.
    """
    return journal.read_record(state.migration_file, Record)


def write(state: states.ClusterState, record: Record | None) -> None:
    journal.write_record(state.migration_file, record)


def describe(state: states.ClusterState) -> str:
    """Return a warning about an unfinished migration, or an empty string."""
    return "".join(map(str, journal.entries(state, journal.MIGRATION)))
