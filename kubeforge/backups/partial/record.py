"""The record of an unfinished restore of a namespace, which is in the journal from before its first write."""

from pathlib import Path

import msgspec

from kubeforge.addons.objects import Key
from kubeforge.state import journal
from kubeforge.state.local import ClusterState


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The next run uses the same `file`, because a newer backup may have the half-restored namespace.

    It finishes the `created` objects without asking, and leaves the present PVCs alone that are `filled`.
    """

    namespace: str
    target: str
    names: tuple[str, ...]
    file: str = ""
    command: str = ""
    created: tuple[Key, ...] = ()
    filled: tuple[str, ...] = ()


def _path(state: ClusterState) -> Path:
    return state.journal_dir / "namespace-objects.json"


def read(state: ClusterState) -> Record | None:
    return journal.read_record(_path(state), Record)


def write(state: ClusterState, record: Record | None) -> list[str]:
    """Return warnings. The journal's entry is there whenever the record is."""
    if record:
        subject = f"the restore of the namespace {record.target}"
        journal.write(
            state,
            journal.Entry(kind=journal.NAMESPACE, subject=subject, command=record.command),
            shares=False,
        )
    journal.write_record(_path(state), record)
    if not record:
        journal.finish(state, journal.NAMESPACE)
    return journal.share(state)
