"""The record of an unfinished move or restore, and what its step means for the next run.

copying     The files are staged on the target. The source is held, its pods stop, and a move is compared.
            Only the source has the volume, so a run that finds this step undoes it.
replacing   Only for a copy that does not fit next to the present files, and that was read once: they are
            deleted, and the copy is staged. A run that finds this step finishes it.
switching   The staged files become the volume, and the PersistentVolume is replaced. The source stays
            held, so a run that finds this step finishes it, however late.
recovering  The volumes have switched, and the evicted pods' workloads are waited for.
"""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from kubeforge import errors
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.volumes.planning import Item, Transfer

RESUME = "kubeforge volumes resume"


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """`suffix` names the directories that are replaced.

    The `unwanted` volumes have opted out of backups, and have no copies but those of this move. `evicted` has
    the UIDs of the workloads that have to recover.
    """

    transfer: Transfer
    step: Literal["copying", "replacing", "switching", "recovering"]
    suffix: str
    unwanted: tuple[str, ...] = ()
    evicted: tuple[str, ...] = ()


def _path(state: states.ClusterState) -> Path:
    return state.journal_dir / "volume-transfer.json"


def read(state: states.ClusterState) -> Record | None:
    return journal.read_record(_path(state), Record)


def write(state: states.ClusterState, record: Record | None) -> None:
    """The journal's entry is there whenever the record is."""
    if record is None:
        journal.write_record(_path(state), None)
        journal.finish(state, journal.VOLUMES)
        journal.share(state)  # An interrupted run may have deleted both without sharing that.
        return
    subject = f"the {'move' if record.transfer.is_move else 'restore'} of {record.transfer.titles}"
    entry = journal.Entry(kind=journal.VOLUMES, subject=subject, command=RESUME, progress=record.step)
    journal.write(state, entry, shares=False)
    journal.write_record(_path(state), record)
    journal.share(state)


def switching(record: Record, items: Sequence[Item]) -> Record:
    transfer = msgspec.structs.replace(record.transfer, items=tuple(items))
    return msgspec.structs.replace(record, transfer=transfer, step="switching")


@contextlib.contextmanager
def resumable(state: states.ClusterState) -> Iterator[None]:
    try:
        yield
    except errors.KubeforgeError as error:
        if journal.entries(state, journal.VOLUMES):
            error.hint = f"no data was lost; continue with: {RESUME}"
        raise
