"""The plan of a command: the changes of those of its steps that are due. No I/O."""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import msgspec

from kubeforge import consent, data_loss
from kubeforge.change.step import Change, Item, Step
from kubeforge.consent import Permission, Refusal
from kubeforge.destruction.losses import Departure
from kubeforge.effects import guard
from kubeforge.effects.model import DataLoss, Disruption, Effects
from kubeforge.inventory.model import Inventory


class Planned(NamedTuple):
    step: Step[Any, Any]
    change: Change


class MachinePlan(NamedTuple):
    """All that would be done on one machine."""

    name: str
    items: tuple[Item, ...]


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """What a command does to `inventory`, unless a refusal remains after the user's consent.

    `command` is what the user runs with a flag to give that consent. Nodes get the labels and taints of
    `nodes`, if that is set. Without `checks_workloads`, an earlier plan has covered them.
    Once it `is_assessed`, it has its `effects`, and the refusals that follow from them.
    """

    inventory: Inventory
    changes: tuple[Planned, ...]
    command: str = "kubeforge up"
    nodes: Inventory | None = None
    checks_workloads: bool = True
    is_assessed: bool = False
    effects: Effects = Effects()
    effect_refusals: tuple[Refusal, ...] = ()

    @property
    def steps(self) -> tuple[str, ...]:
        return tuple(step.name for step, _ in self.changes)

    def find[C: Change](self, kind: type[C]) -> C | None:
        return next((change for _, change in self.changes if isinstance(change, kind)), None)

    @property
    def refusals(self) -> tuple[Refusal, ...]:
        """Their order decides the exit code."""
        return (*(item for _, change in self.changes for item in change.refusals), *self.effect_refusals)

    def needs(self, permission: Permission) -> bool:
        return any(refusal.unless == permission for refusal in self.refusals)

    @property
    def warnings(self) -> tuple[str, ...]:
        return tuple(warning for _, change in self.changes for warning in change.warnings)

    @property
    def departures(self) -> tuple[Departure, ...]:
        """The machines that go, each with the fate that it meets first."""
        found: dict[str, Departure] = {}
        for departure in (item for _, change in self.changes for item in change.departures):
            found.setdefault(departure.name, departure)
        return tuple(found.values())

    @property
    def disruption(self) -> Disruption:
        parts = [change.disruption for _, change in self.changes]
        return Disruption.combined(parts if self.checks_workloads else [])

    @property
    def items(self) -> tuple[Item, ...]:
        return tuple(item for _, change in self.changes for item in change.items)

    @property
    def machines(self) -> tuple[MachinePlan, ...]:
        """The items of each machine within `--limit`."""
        limit = self.disruption.limit
        found = {
            item.name: list[Item]() for item in self.inventory.machines if limit is None or item.name in limit
        }
        for item in self.items:
            found.get(item.machine, []).append(item)
        return tuple(MachinePlan(name, tuple(items)) for name, items in found.items())

    @property
    def cluster(self) -> tuple[Item, ...]:
        """The items that concern no machine of the inventory."""
        names = {machine.name for machine in self.inventory.machines}
        return tuple(item for item in self.items if item.machine not in names)

    @property
    def is_empty(self) -> bool:
        return not self.cluster and not any(machine.items for machine in self.machines)

    def with_effects(self, effects: Effects, of_departures: Sequence[DataLoss] = ()) -> Plan:
        """Add the effects, and refuse to lose data or harm a workload."""
        data = sorted((*of_departures, *effects.data), key=lambda loss: not loss.blocks)
        effects, refusals = msgspec.structs.replace(effects, data=tuple(data)), list[Refusal]()
        with consent.collecting(refusals, unless="data_loss"):
            flags = f"{data_loss.FLAG} {guard.FLAG}" if effects.needs_consent else data_loss.FLAG
            guard.refuse_losses(data, f"run: {self.command} {flags}")
        with consent.collecting(refusals, unless="downtime"):
            guard.enforce(effects, lambda warning: None, allows_downtime=False, command=self.command)
        return msgspec.structs.replace(
            self, is_assessed=True, effects=effects, effect_refusals=tuple(refusals)
        )


def changes_of[Observed](
    steps: Iterable[Step[Observed, Any]], wanted: Inventory, observed: Observed
) -> tuple[Planned, ...]:
    return tuple(Planned(step, change) for step in steps if (change := step.plan(wanted, observed)))
