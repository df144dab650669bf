"""The step of `kubeforge remove`, which applies nothing else. `watch` removes dead machines with it."""

import shlex
from collections.abc import Callable, Sequence

import msgspec

from kubeforge import errors
from kubeforge.backups import scheduled
from kubeforge.change import plan as plans
from kubeforge.change.step import Change, Context, Step
from kubeforge.consent import Refusal
from kubeforge.destruction import losses
from kubeforge.effects.model import Disruption
from kubeforge.inventory import applied, clouds
from kubeforge.inventory.members import Member
from kubeforge.inventory.model import Inventory
from kubeforge.membership import removal
from kubeforge.remote_state import revisions
from kubeforge.state import journal
from kubeforge.state.local import ClusterState
from kubeforge.workloads import drain


class Leaving(msgspec.Struct, frozen=True):
    """The members to remove. With `force`, pods may be harmed.

    After an interruption, some may be `already_removed`, and nothing may be left but to publish the state.
    """

    members: Sequence[Member]
    force: bool = False
    moves_volumes: bool = False
    already_removed: Sequence[str] = ()


class Notes(msgspec.Struct, frozen=True):
    """What the administrator has to know afterwards."""

    lines: tuple[str, ...] = ()


class Removal(Change, frozen=True, kw_only=True):
    inventory: Inventory
    leaving: Leaving


class Remove(Step[Leaving, Removal]):
    """`by_user` are the names that the user gave. `after_drain` is the last chance to save data."""

    name = "remove"

    def __init__(
        self,
        by_user: Sequence[str] = (),
        timeout: float = drain.TIMEOUT_SECONDS,
        after_drain: Callable[[Context], None] = lambda context: None,
    ) -> None:
        self.by_user, self._timeout, self._after_drain = by_user, timeout, after_drain

    def plan(self, wanted: Inventory, observed: Leaving) -> Removal:
        disruption = Disruption.of_removals(() if observed.force else (it.name for it in observed.members))
        disruption.moves_volumes, refusals = observed.moves_volumes, []
        cloud_names = [member.name for member in observed.members if not member.own]
        if self.by_user and cloud_names and clouds.is_cloud_provider(wanted.settings):
            problem = "cloud machines are defined by the cloud settings and cannot be removed by name"
            hint = "lower the pool's count, then run: kubeforge up"
            refusals.append(Refusal(errors.ConfigError([f"{', '.join(cloud_names)}: {problem}"], hint=hint)))
        return Removal(
            disruption=disruption,
            departures=tuple(
                losses.departure_of(wanted, member, rejoins=False) for member in observed.members
            ),
            refusals=tuple(refusals),
            inventory=wanted,
            leaving=observed,
        )

    def run(self, change: Removal, context: Context) -> None:
        inventory, leaving, state, step = (
            change.inventory,
            change.leaving,
            context.state,
            context.reporter.step,
        )
        if context.held:
            context.held.release_locks(*(member.name for member in leaving.members), *leaving.already_removed)
        notes = removal.remove_machines(
            inventory,
            state,
            leaving.members,
            step,
            context.consent,
            timeout=self._timeout,
            after_drain=lambda: self._after_drain(context),
        )
        if self.by_user:  # `watch` goes on to replace the machines, and then does this.
            context.publish(inventory)
            if leaving.already_removed or any(member.roles != ("workers",) for member in leaving.members):
                notes += tuple(
                    scheduled.back_up_after_change(applied.as_applied(inventory, state), state, step)
                )
        context.results.add(Notes(notes))


def observe(
    inventory: Inventory,
    state: ClusterState,
    names: Sequence[str],
    *,
    force: bool,
    moves_volumes: bool = False,
) -> Leaving:
    """Raises: errors.KubeforgeError if the machines are unknown, or cannot be removed now."""
    removed = removal.already_removed(inventory, state, names)
    found = removal.find_members(inventory, state, [name for name in names if name not in removed])
    journal.require_allowed(state, journal.MACHINE_REMOVAL)
    revisions.require_passphrase(state)
    removal.require_remaining_datastore(state, found)
    return Leaving(found, force, moves_volumes, [name for name in names if name in removed])


def plan(step: Remove, inventory: Inventory, leaving: Leaving) -> plans.Plan:
    flags = [*(["--force"] if leaving.force else []), *(["--move-volumes"] if leaving.moves_volumes else [])]
    return plans.Plan(
        inventory=inventory,
        changes=plans.changes_of([step], inventory, leaving),
        command=shlex.join(["kubeforge", "remove", *step.by_user, *flags]),
    )
