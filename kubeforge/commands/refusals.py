"""Finds the reasons not to apply an inventory, other than its effects on workloads and data. No I/O."""

import shlex
from collections.abc import Iterator

from kubeforge import consent, errors
from kubeforge.backups import lost_datastore
from kubeforge.commands import decision, limited_runs, observation
from kubeforge.commands.decision import RESTART_FLAG, Membership
from kubeforge.commands.observation import Observed, Request
from kubeforge.consent import Refusal
from kubeforge.effects import guard
from kubeforge.membership import removal_plan
from kubeforge.migrations import kinds
from kubeforge.preflight import trust


def find(observed: Observed, membership: Membership) -> list[Refusal]:
    """Their order decides the exit code."""
    request = observed.request
    return [
        *_removal_question(observed, membership, request),
        *_migration_refusals(observed, request),
        *_machine_refusals(observed, membership, request),
        *_membership_refusals(observed, membership, request),
        *observed.software_refusals,
        *observed.node_refusals,
        *_protection_refusals(observed),
        *_conflicts(observed, membership, request),
        *_risk_question(observed, membership),
    ]


def _conflicts(observed: Observed, membership: Membership, request: Request) -> list[Refusal]:
    """Refuse what cannot be done within `--limit`, or together with an upgrade."""
    inventory, found = observed.inventory, list[Refusal]()
    control_plane = trust.of_control_plane(inventory, observed.facts).values()
    changes_tunnel = any(observation.changes_tunnel(inventory, facts) for facts in control_plane)
    with consent.collecting(found):
        limited_runs.check(
            inventory,
            request.scope,
            new=observed.new_names,
            moving=[member.name for member in membership.moving],
            leaving=[*(member.name for member in (*membership.first, *membership.last)), *request.leaving],
            upgrades_etcd=bool(observed.software.etcd_steps),
            changes_tunnel=changes_tunnel,
        )
        if decision.require_upgrade_within_limit(observed) and changes_tunnel:
            raise errors.ConfigError(
                [
                    "KubeForge cannot be upgraded in the same run that changes network.mode or "
                    "network.vxlan_port"
                ],
                hint="run kubeforge up with the previous value first",
            )
    return found


def _removal_problems(observed: Observed, membership: Membership) -> list[str]:
    inventory, current = observed.inventory, membership.current
    problems = removal_plan.removal_problems(inventory, current, membership.replaced)
    # Only the machines can show whether those at new addresses have moved or are new ones.
    readdressed = [member.name for member in removal_plan.with_new_address(inventory, current)]
    return (
        problems if observed.facts or removal_plan.removal_problems(inventory, current, readdressed) else []
    )


def _removal_question(observed: Observed, membership: Membership, request: Request) -> Iterator[Refusal]:
    lines = {name: f"{name} is replaced by a new machine: {why}" for name, why in observed.outdated.items()}
    for member in removal_plan.find_removals(observed.inventory, membership.current).all_members:
        lines.setdefault(member.name, decision.describe_removal(member, observed.inventory))
    if lines and request.scope.limit is None and not _removal_problems(observed, membership):
        error = errors.UnconfirmedChange(
            list(lines.values()),
            hint="confirm with --yes, or revert the change to the inventory",
        )
        yield Refusal(error, "removals", frozenset(lines))


def _risk_question(observed: Observed, membership: Membership) -> Iterator[Refusal]:
    replaced, risks = sorted(membership.replaced), observed.software.switch.risks
    lines = [decision.describe_removal(membership.current[name], observed.inventory) for name in replaced]
    if replaced or risks:
        error = errors.UnconfirmedChange(
            [*lines, *risks],
            hint="confirm these risks with: kubeforge up --yes",
        )
        yield Refusal(error, "risks", frozenset((*lines, *risks)))


def _machine_refusals(observed: Observed, membership: Membership, request: Request) -> Iterator[Refusal]:
    """A worker that fails its checks must not keep the API from following its machines to new addresses."""
    workers = {machine.name for machine in observed.inventory.workers if not machine.groups[1:]}
    moves_api = any(member.roles != ("workers",) for member in membership.moving)
    for refusal in observed.machine_refusals:
        lines = refusal.error.message.splitlines()
        names = sorted({line.partition(":")[0] for line in lines})
        if moves_api and request.scope.limit is None and workers.issuperset(names):
            pattern = shlex.quote(",".join(f"!{name}" for name in names))
            hint = f"{refusal.error.hint}\nor move the others first, with: kubeforge up --limit {pattern}"
            yield Refusal(errors.MachineError(lines, hint=hint))
        else:
            yield refusal


def _membership_refusals(observed: Observed, membership: Membership, request: Request) -> Iterator[Refusal]:
    problems = _removal_problems(observed, membership)
    if problems and observed.facts:
        yield Refusal(errors.ConfigError(problems, hint="nothing was changed"))
    if observed.loss:
        yield Refusal(
            lost_datastore.lost_datastore_error(observed.inventory, observed.loss), "empty_datastore"
        )
        if request.scope.limit is not None:
            message = "--limit cannot be used, because an empty datastore changes all machines"
            yield Refusal(errors.UsageError(message, hint="run it without --limit"))
    elif problems and not observed.facts:
        # The machines may turn out to be lost, and then need no removal.
        yield Refusal(errors.ConfigError(problems, hint="nothing was changed"), "empty_datastore")


def _protection_refusals(observed: Observed) -> Iterator[Refusal]:
    found = observed.protections
    if found.problems:
        lines = ["nothing was changed; these objects conflict with protections that come into force now"]
        lines += found.remedies
        if found.settings:
            lines.append("delete the objects that you do not trust, and allow the others in the inventory:")
            lines += [f"    {line}" for line in found.inventory_lines()]
        yield Refusal(errors.ConfigError(found.problems, hint="\n".join(lines)))
    if found.risks:
        hint = f"nothing was changed; check these backends, and then run: kubeforge up {guard.FLAG}"
        yield Refusal(errors.ConfigError(found.risks, hint=hint), "downtime")


def _migration_refusals(observed: Observed, request: Request) -> Iterator[Refusal]:
    if not (steps := observed.migration):
        return
    if not request.may_migrate:
        yield Refusal(kinds.MigrationNeeded(steps[0].changes))
        return
    yield from observed.migration_refusals
    if disruptive := dict.fromkeys(str(item.change) for item in steps if item.step.restarts_pods):
        error = errors.MachineError(
            [f"changing {change} restarts pods" for change in disruptive],
            hint=f"nothing was changed; see the steps with kubeforge plan, and run "
            f"kubeforge up {RESTART_FLAG}, or put the old values back",
        )
        # Going back is another change than the one that was allowed.
        is_started = observed.unfinished and steps[0].change == observed.unfinished.changes[0]
        yield Refusal(error, "continuation" if is_started else "pod_restarts")
    if request.scope.limit is not None or "verify" not in request.names:
        yield Refusal(
            errors.UsageError(
                f"changing {steps[0].change} takes several rollouts to all machines",
                hint="nothing was changed; run kubeforge up without --limit and --until",
            )
        )
