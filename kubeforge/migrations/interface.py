"""What each kind of migration provides, and what its steps receive."""

import abc
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from kubeforge import progress
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.inventory import model
from kubeforge.preflight import facts
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.workloads import recovery

type Values = dict[str, str]
"""The settings that a kind covers, by name and as text."""


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """A migration from the `old` values to the `new` ones.

    `is_half_moved` says that it reverses a change which was interrupted in the phase `move`.
    """

    kind: str
    old: Values
    new: Values
    is_half_moved: bool = False

    def __str__(self) -> str:
        return journal.describe_change(self.old, self.new)

    def reverse(self, *, is_half_moved: bool = False) -> Change:
        return Change(kind=self.kind, old=self.new, new=self.old, is_half_moved=is_half_moved)


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """What a step's action works with.

    `inventory` is that of the step, with connection details. `roll_out` applies a variant of it, for an
    action that changes one machine after another.
    """

    change: Change
    inventory: model.Inventory
    state: states.ClusterState
    reporter: progress.Reporter
    roll_out: Callable[[model.Inventory], None]
    downtime: recovery.Downtime | None = None
    """Set if workloads may go down. Pass it to `eviction.evict_pods`."""


type Action = Callable[[Run], None]


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """One step: `before`, then the stages of `up` as far as `until`, if that is set, and then `after`.

    The stages get the old values in the phase `add`, and later the new ones. They find the other values in
    `Inventory.derived`. An interrupted step is repeated from its start, so actions must work from what
    they find in the cluster. If the user goes back to the old values, the reverse change starts with:

    | interrupted phase | first phase of the reverse change |
    | --- | --- |
    | add | remove |
    | move | move |
    | remove | add |

    A step `needs_backup` if `restore` cannot adapt the backups from before the previous step to it.
    """

    name: str
    phase: model.MigrationPhase
    description: str
    before: Action | None = None
    until: str = "verify"
    after: Action | None = None
    restarts_pods: bool = False
    needs_backup: bool = False


class Kind(abc.ABC):
    """A group of settings that change together."""

    name: str

    @abc.abstractmethod
    def wanted(self, inventory: model.Inventory) -> Values:
        """Return the inventory's values."""

    @abc.abstractmethod
    def running(self, inventory: model.Inventory, members: Mapping[str, facts.Facts]) -> Values | None:
        """Return the values that the installed machines have, or None if there is nothing to migrate."""

    @abc.abstractmethod
    def with_values(self, inventory: model.Inventory, values: Values) -> model.Inventory:
        """Return the inventory as if it had these values."""

    @abc.abstractmethod
    def steps(self, change: Change, inventory: model.Inventory) -> Sequence[Step]:
        """Return the steps, in the order of their phases. The last one has the phase `remove`."""

    def takes_steps(self, change: Change, inventory: model.Inventory, state: states.ClusterState) -> bool:
        """Return False if an ordinary rollout is the better way to make this change."""
        return True

    def problems(
        self,
        change: Change,
        inventory: model.Inventory,
        state: states.ClusterState,
        members: Mapping[str, facts.Facts],
        consent: Consent = NO_CONSENT,
    ) -> Iterable[str]:
        """Return why the change cannot start. This must not change anything."""
        return ()

    def risks(self, change: Change, inventory: model.Inventory, state: states.ClusterState) -> Iterable[str]:
        """Return what the administrator has to know first. This must not change anything."""
        return ()

    def follow_ups(self, change: Change, inventory: model.Inventory) -> Iterable[str]:
        """Return what the administrator has to do afterwards."""
        return ()
