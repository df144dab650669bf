"""Records a failed verification in the shared state until one passes, so that `status` can report it."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import msgspec

from kubeforge import errors, vault_values
from kubeforge.inventory import model
from kubeforge.state import journal
from kubeforge.state import local as states

_MAX_LENGTH = 500


class Record(msgspec.Struct, frozen=True):
    """Why the verification of these `machines` failed."""

    reason: str
    machines: tuple[str, ...]


def _path(state: states.ClusterState) -> Path:
    return state.journal_dir / "failed-verification.json"


def forget(state: states.ClusterState) -> None:
    journal.write_record(_path(state), None)


def _read(state: states.ClusterState) -> Record | None:
    with contextlib.suppress(errors.StateError):
        return journal.read_record(_path(state), Record)
    return Record("its record is damaged", ())


@contextlib.contextmanager
def recording(
    state: states.ClusterState, inventory: model.Inventory, checked: model.Inventory
) -> Iterator[None]:
    """Record the outcome of the block. A success for the `checked` machines says nothing about the others."""
    existing = {machine.name for machine in inventory.machines}
    names, earlier = {machine.name for machine in checked.machines}, _read(state)
    unverified = existing.intersection(earlier.machines if earlier else ())
    try:
        yield
    except errors.VerifyError as error:
        message = vault_values.hide(error.message)
        reason = message.partition("\n")[0].removeprefix("the cluster is up, but ")[:_MAX_LENGTH]
        if journal.write_record(_path(state), Record(reason, tuple(sorted(names | unverified)))):
            journal.share(state)
        raise
    if unverified <= names and journal.write_record(_path(state), None):
        journal.share(state)


def problems(state: states.ClusterState) -> Iterator[str]:
    if record := _read(state):
        yield f"The last verification failed: {record.reason.rstrip('.')}. Repeat it with: kubeforge up"
