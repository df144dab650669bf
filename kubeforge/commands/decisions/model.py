"""The plan as a value. No I/O."""

from typing import Literal, get_args

import msgspec

from kubeforge.change.consent import Permission, Refusal
from kubeforge.destruction.losses import Departure
from kubeforge.effects.model import Disruption, Effects
from kubeforge.inventory.members import Member
from kubeforge.inventory.model import Inventory
from kubeforge.migrations.schedule import ScheduledStep
from kubeforge.rollout.upgrade import Upgrade
from kubeforge.rollout.waves import describe_waves

Kind = Literal[
    "migration",
    "machine",
    "certificate",
    "package",
    "file",
    "firewall",
    "service",
    "image",
    "other",
    "object",
    "add-on",
    "risk",
]
KINDS: tuple[Kind, ...] = get_args(Kind)


class Item(msgspec.Struct, frozen=True, kw_only=True):
    """One thing that would be done; `diff` are a file's changed lines."""

    kind: Kind
    text: str
    diff: str = ""


class MachinePlan(msgspec.Struct, frozen=True, kw_only=True):
    """All that would be done on one machine."""

    name: str
    items: tuple[Item, ...]


class Membership(msgspec.Struct, frozen=True, kw_only=True):
    """What happens to the `current` members.

    Workers that have `already_left`, because their Nodes were deleted by hand, only lose their credentials
    and records. The `first` are removed before any other machine changes, and the `last` once new nodes can
    take their pods. A new machine has taken the place of each `replaced` one.
    """

    current: dict[str, Member] = {}
    already_left: tuple[Member, ...] = ()
    first: tuple[Member, ...] = ()
    last: tuple[Member, ...] = ()
    replaced: frozenset[str] = frozenset()
    moving: tuple[Member, ...] = ()

    @property
    def departing(self) -> tuple[Member, ...]:
        return (*self.first, *self.last)


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """What a command does, unless one of the `refusals` remains after the user's consent.

    `steps` are the stages that apply `inventory`, and then those of a `migration`. `disruption` is what they
    mean for pods, `departures` what they mean for the data on machines, and `effects` what both do.
    `machines` and `cluster` describe the changes.
    `left_out` names the machines outside `--limit` that have changes too. `warnings` are about what is
    already wrong, and are not changes.
    """

    inventory: Inventory
    machines: tuple[MachinePlan, ...] = ()
    cluster: tuple[Item, ...] = ()
    steps: tuple[str, ...] = ()
    refusals: tuple[Refusal, ...] = ()
    warnings: tuple[str, ...] = ()
    membership: Membership = msgspec.field(default_factory=Membership)
    departures: tuple[Departure, ...] = ()
    upgrade: Upgrade | None = None
    migration: tuple[ScheduledStep, ...] = ()
    disruption: Disruption = msgspec.field(default_factory=Disruption)
    effects: Effects = Effects()
    left_out: tuple[str, ...] = ()

    def needs(self, permission: Permission) -> bool:
        return any(refusal.unless == permission for refusal in self.refusals)

    @property
    def describe_upgrade_waves(self) -> list[str]:
        """The waves of an upgrade, each with what restarts in it."""
        services = {
            machine.name: [
                item.text for item in machine.items if item.text.startswith(("restart ", "reload "))
            ]
            for machine in self.machines
        }
        return describe_waves(self.upgrade.waves, services) if self.upgrade else []

    @property
    def is_empty(self) -> bool:
        return not self.cluster and not any(machine.items for machine in self.machines)
