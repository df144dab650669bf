"""A step, the change that it plans, and what it gets when it runs."""

import abc
import datetime
from collections.abc import Callable, Iterable
from typing import Literal, get_args

import msgspec

from kubeforge import progress
from kubeforge.change.review import Review
from kubeforge.consent import NO_CONSENT, Consent, Refusal
from kubeforge.converge.selection import Scope
from kubeforge.destruction.losses import Departure
from kubeforge.effects.model import Disruption
from kubeforge.inventory.model import Inventory
from kubeforge.remote_state.session import Session
from kubeforge.state.local import ClusterState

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


class Item(msgspec.Struct, frozen=True):
    """One thing that is done on a `machine`, or else to the cluster. `diff` has a file's changed lines.

    Where there can be many, the `action` and its `subject` are also values, such as "restart" and "kubelet".
    The subject of an API object, which has an `object_kind`, is its add-on.
    """

    kind: Kind
    text: str
    machine: str = ""
    diff: str = ""
    action: str = ""
    subject: str = ""
    object_kind: str = ""


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """What a step alters, what it disrupts, which machines go with their data, and why it is refused.

    A step adds what it needs for running in a subclass. `warnings` are about what is already wrong.
    """

    items: tuple[Item, ...] = ()
    disruption: Disruption = msgspec.field(default_factory=Disruption)
    departures: tuple[Departure, ...] = ()
    refusals: tuple[Refusal, ...] = ()
    warnings: tuple[str, ...] = ()


class Results:
    """The values that the steps of one run have produced, by their types, and each step's seconds."""

    def __init__(self, *values: object) -> None:
        self._values = list(values)
        self.times: list[tuple[str, float]] = []

    def add(self, *values: object) -> None:
        self._values += values

    def all[T](self, kind: type[T]) -> list[T]:
        return [value for value in self._values if isinstance(value, kind)]

    def find[T](self, kind: type[T]) -> T | None:
        """Return the latest value of a type, if there is one."""
        return next(reversed(self.all(kind)), None)

    def __getitem__[T](self, kind: type[T]) -> T:
        """Return the latest value of a type, or else one with its defaults."""
        return self.find(kind) or kind()


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """What every step may use. `held` is the cluster-wide lock that administrators share.

    With a saved plan, no plan of the run may do more than was `reviewed`.
    """

    state: ClusterState
    reporter: progress.Reporter
    now: datetime.datetime
    held: Session | None = None
    consent: Consent = NO_CONSENT
    scope: Scope = Scope()
    reviewed: Review | None = None
    results: Results = msgspec.field(default_factory=Results)

    def with_results(self, *values: object) -> Context:
        """Return the context of a new run, which starts with these values."""
        return msgspec.structs.replace(self, results=Results(*values))

    def report(self, text: str) -> None:
        """Show what is being done for the cluster as a whole."""
        self.reporter.step("", text)

    def warn(self, *warnings: str) -> None:
        for warning in warnings:
            self.reporter.note(f"warning: {warning}")

    def publish(self, inventory: Inventory) -> None:
        """Copy the state to the control plane, for other administrators."""
        if self.held:
            self.held.publish(inventory.settings.name, new=False)


class Step[Observed, C: Change](abc.ABC):
    """One part of a command. Running it twice does no harm, so the next run finishes an interrupted one."""

    name: str

    @abc.abstractmethod
    def plan(self, wanted: Inventory, observed: Observed) -> C | None:
        """Return what is due, if anything. No I/O."""

    def preview(self, change: C, context: Context) -> Change:
        """Add the details that only `kubeforge plan` takes the time to find. It gets a copy of the state."""
        return change

    @abc.abstractmethod
    def run(self, change: C, context: Context) -> str | None:
        """Make the change, and return a summary. Values for later steps go into `context.results`."""


class Action(Step[object, Change]):
    """A step that is always due, and that calls a function."""

    def __init__(self, name: str, work: Callable[[Context], object]) -> None:
        self.name, self._work = name, work

    def plan(self, wanted: Inventory, observed: object) -> Change:
        return Change()

    def run(self, change: Change, context: Context) -> None:
        self._work(context)


def with_items[C: Change](change: C, items: Iterable[Item]) -> C:
    return msgspec.structs.replace(change, items=(*change.items, *items))


def pluralize(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"
