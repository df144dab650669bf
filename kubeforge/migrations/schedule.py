"""Decides which steps remain, and which inventory each of them applies. No I/O."""

from collections.abc import Iterator, Sequence

import msgspec

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.migrations import interface, kinds
from kubeforge.migrations.record import Record

_REVERSE_PHASES = {"add": "remove", "move": "move", "remove": "add"}


class ScheduledStep(msgspec.Struct, frozen=True, kw_only=True):
    """A step of the first of `changes`, which is its `number`-th of `total`."""

    changes: tuple[interface.Change, ...]
    step: interface.Step
    number: int
    total: int

    @property
    def change(self) -> interface.Change:
        return self.changes[0]

    @property
    def record(self) -> Record:
        return Record(changes=self.changes, step=self.step.name)

    def __str__(self) -> str:
        return f"{self.change.kind}, step {self.number} of {self.total}: {self.step.description}"

    def inventory(self, wanted: model.Inventory) -> model.Inventory:
        """Return the inventory that the step applies. Later changes keep their old values."""
        change = self.change
        values, other = (change.old, change.new) if self.step.phase == "add" else (change.new, change.old)
        inventory = kinds.KINDS[change.kind].with_values(with_old_values(wanted, self.changes[1:]), values)
        migration = model.Migration(kind=change.kind, phase=self.step.phase, step=self.step.name, other=other)
        return inventory.derive(migration=migration)


def with_old_values(inventory: model.Inventory, changes: Sequence[interface.Change]) -> model.Inventory:
    for change in changes:
        inventory = kinds.KINDS[change.kind].with_values(inventory, change.old)
    return inventory


def all_steps(changes: Sequence[interface.Change], wanted: model.Inventory) -> list[ScheduledStep]:
    """Return the steps of changes that have not started."""

    def generate() -> Iterator[ScheduledStep]:
        for index, change in enumerate(changes):
            steps = kinds.KINDS[change.kind].steps(change, with_old_values(wanted, changes[index + 1 :]))
            for number, step in enumerate(steps, 1):
                yield ScheduledStep(
                    changes=tuple(changes[index:]), step=step, number=number, total=len(steps)
                )

    return list(generate())


def remaining_steps(record: Record, wanted: model.Inventory) -> list[ScheduledStep]:
    """Return the steps that finish the started change, or reverse it if the old values are back.

    They include the recorded changes that have not started, if the inventory still has their new values.

    Raises: errors.KubeforgeError.
    """
    if unknown := [change.kind for change in record.changes if change.kind not in kinds.KINDS]:
        raise _from_another_release(unknown[0])
    started, *waiting = record.changes
    later = []
    for change in waiting:
        values = kinds.KINDS[change.kind].wanted(wanted)
        if values not in (change.old, change.new):
            raise _changed_again(change)
        later += [change] if values == change.new else []
    steps = all_steps([started, *later], wanted)
    names = [scheduled.step.name for scheduled in steps if scheduled.change == started]
    if record.step not in names:
        raise _from_another_release(f"{started.kind}, step {record.step}")
    position = names.index(record.step)
    values = kinds.KINDS[started.kind].wanted(wanted)
    if values == started.new:
        return steps[position:]
    if values != started.old:
        raise _changed_again(started)
    first_phase = _REVERSE_PHASES[steps[position].step.phase]
    steps = all_steps([started.reverse(is_half_moved=first_phase == "move"), *later], wanted)
    phases = [scheduled.step.phase for scheduled in steps if scheduled.change.kind == started.kind]
    return steps[phases.index(first_phase) if first_phase in phases else 0 :]


def current_inventory(record: Record | None, wanted: model.Inventory) -> model.Inventory:
    """Return the inventory that `up` would apply next.

    Raises: errors.KubeforgeError.
    """
    return remaining_steps(record, wanted)[0].inventory(wanted) if record else wanted


def rewind(record: Record, wanted: model.Inventory) -> Record:
    """Return the record for a restored datastore, which may lack what the phase's earlier steps have done."""
    steps = [item.step for item in all_steps(record.changes, wanted) if item.change == record.changes[0]]
    phase = next(step.phase for step in steps if step.name == record.step)
    return Record(changes=record.changes, step=next(step.name for step in steps if step.phase == phase))


def _changed_again(change: interface.Change) -> errors.ConfigError:
    return errors.ConfigError(
        [f"the change of {change} is not finished, and the inventory has neither the old nor the new values"],
        hint="put one of them back and run kubeforge up; after that, you can change them again",
    )


def _from_another_release(what: str) -> errors.StateError:
    return errors.StateError(
        f"another release of KubeForge started a change that this one does not know: {what}",
        hint="finish it with that release",
    )
