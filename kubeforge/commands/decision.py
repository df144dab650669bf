"""Turns the observations into the plan of `up`, and has the decisions that several steps share. No I/O."""

import msgspec

from kubeforge import errors
from kubeforge.change import plan as plans
from kubeforge.commands import limited_runs
from kubeforge.commands.observation import Observed
from kubeforge.converge.selection import Scope
from kubeforge.inventory.members import Member
from kubeforge.inventory.model import Inventory
from kubeforge.membership import removal_plan
from kubeforge.preflight import facts
from kubeforge.rollout import machine_updates, upgrade

RESTART_FLAG = "--allow-pod-restarts"


def command_of(scope: Scope, packages: machine_updates.Selection) -> str:
    """Return the command that a hint repeats. Without its limit, it would change all machines."""
    limit = "" if scope.limit is None else f" --limit {','.join(sorted(scope.limit))}"
    return f"kubeforge up{machine_updates.flag(packages)}{limit}"


def decide(wanted: Inventory, observed: Observed) -> plans.Plan:
    """Return the plan of the request's steps."""
    command = command_of(observed.request.scope, observed.request.packages)
    return plans.Plan(
        inventory=observed.inventory,
        changes=plans.changes_of(observed.request.steps, wanted, observed),
        command=f"{command} {RESTART_FLAG}" if observed.migration else command,
        nodes=wanted,
        # A migration's steps were checked together, and without the datastore no pod is known any more.
        checks_workloads=not (wanted.derived.migration or observed.loss),
    )


class Membership(msgspec.Struct, frozen=True, kw_only=True):
    """What happens to the `current` members.

    Workers that have `already_left`, because their Nodes were deleted by hand, only lose their credentials
    and records. The `first` are removed before any other machine changes, and the `last` once new nodes can
    take their pods. A new machine has taken the place of each `replaced` one.
    """

    current: dict[str, Member]
    already_left: tuple[Member, ...]
    first: tuple[Member, ...]
    last: tuple[Member, ...]
    replaced: frozenset[str]
    moving: tuple[Member, ...]


def membership_of(observed: Observed) -> Membership:
    inventory, recognized, current = observed.inventory, observed.recognized, observed.remaining_members
    replaced, scope = recognized.replaced - recognized.lost, observed.request.scope
    already_left = tuple(
        member
        for member in removal_plan.find_removals(inventory, current).gone
        if member.roles == ("workers",) and observed.nodes and member.name not in observed.nodes
    )
    current = {name: member for name, member in current.items() if member not in already_left}
    first, last = removal_plan.split_before_and_after_converge(inventory, current, replaced)
    moves = removal_plan.find_moves(inventory, current, replaced)
    return Membership(
        current=current,
        already_left=already_left,
        first=first,
        last=last,
        replaced=replaced,
        # An interrupted run may have begun to move a worker that is outside the limit now.
        moving=tuple(
            item for item in moves if item.roles != ("workers",) or scope.includes_machine(item.name)
        ),
    )


def describe_removal(member: Member, inventory: Inventory) -> str:
    return f"{member.name} {removal_plan.describe_removal(member, inventory)}"


def require_upgrade_within_limit(observed: Observed) -> upgrade.Upgrade | None:
    """Return the upgrade that is due. Raises: errors.UsageError if the limit does not allow it."""
    # A machine that leaves and rejoins is installed again instead.
    reset = {
        item.name: facts.Facts() for item in membership_of(observed).first if item.name in observed.facts
    }
    pending = upgrade.plan_upgrade(
        observed.inventory, observed.facts | reset, observed.fingerprint, observed.interrupted_wave
    )
    return limited_runs.upgrade_within_limit(observed.inventory, observed.request.scope, pending)


def upgrade_of(observed: Observed) -> upgrade.Upgrade | None:
    try:
        return require_upgrade_within_limit(observed)
    except errors.UsageError:  # Preflight refuses the run.
        return None
