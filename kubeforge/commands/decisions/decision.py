"""Turns an inventory and the observations into the plan that `plan` prints and `up` executes. No I/O."""

import copy
import shlex
from collections.abc import Iterator, Sequence

import msgspec

from kubeforge import data_loss, errors
from kubeforge.backups import lost_datastore
from kubeforge.change import consent
from kubeforge.change.consent import Refusal
from kubeforge.commands import limited_runs
from kubeforge.commands.decisions import disruptions, observation
from kubeforge.commands.decisions.model import Item, MachinePlan, Membership, Plan
from kubeforge.commands.decisions.observation import Observed, Request
from kubeforge.config import network_plugins
from kubeforge.destruction import losses
from kubeforge.effects import guard
from kubeforge.effects.model import DataLoss, Disruption, Effects
from kubeforge.inventory import clouds, members
from kubeforge.inventory.model import Inventory
from kubeforge.membership import removal_plan
from kubeforge.migrations import kinds
from kubeforge.preflight import facts, immutable_settings, trust
from kubeforge.rollout import feature_removal, kubernetes_version, upgrade

RESTART_FLAG = "--allow-pod-restarts"


def decide(wanted: Inventory, observed: Observed, request: Request) -> Plan:
    """Return the plan, except for the effect of its `disruption`, which `with_effects` adds.

    The order of the refusals decides the exit code.
    """
    inventory, membership = observed.inventory, _membership(observed, request)
    refusals = [
        *_removal_question(observed, membership, request),
        *_migration_refusals(observed, request),
        *_machine_refusals(observed, membership, request),
        *_membership_refusals(observed, membership, request),
        *observed.software_refusals,
        *observed.node_refusals,
        *_protection_refusals(observed),
    ]
    pending_upgrade = None
    control_plane = trust.of_control_plane(inventory, observed.facts).values()
    changes_tunnel = any(observation.changes_tunnel(inventory, found) for found in control_plane)
    with consent.collecting(refusals):
        limited_runs.check(
            inventory,
            request.scope,
            new=observed.new_names,
            moving=[member.name for member in membership.moving],
            leaving=[*(member.name for member in membership.departing), *request.leaving],
            upgrades_etcd=bool(observed.software.etcd_steps),
            changes_tunnel=changes_tunnel,
        )
        pending_upgrade = _upgrade(observed, membership, request)
    if pending_upgrade and changes_tunnel:
        problem = (
            "KubeForge cannot be upgraded in the same run that changes network.mode or network.vxlan_port"
        )
        refusals.append(
            Refusal(errors.ConfigError([problem], hint="run kubeforge up with the previous value first"))
        )
    refusals += _risk_question(observed, membership)
    return Plan(
        inventory=inventory,
        machines=tuple(
            MachinePlan(name=machine.name, items=tuple(_machine_items(machine.name, observed)))
            for machine in inventory.machines
        ),
        cluster=(*_migration_items(wanted, observed), *_cluster_items(observed, membership)),
        steps=tuple(_steps(observed, membership, pending_upgrade, request)),
        refusals=tuple(refusals),
        warnings=tuple(_warnings(observed)),
        membership=membership,
        departures=_departures(observed, membership, request),
        upgrade=pending_upgrade,
        migration=tuple(observed.migration),
        disruption=_disruption(wanted, observed, membership, pending_upgrade, request),
    )


def decide_removal(
    inventory: Inventory, leaving: Sequence[members.Member], *, force: bool, moves_volumes: bool = False
) -> Plan:
    """Return the plan of `remove`, which applies nothing else. With `force`, pods may be harmed."""
    names, refusals, disruption = [member.name for member in leaving], [], Disruption()
    disruption.moves_volumes = moves_volumes
    cloud_names = [member.name for member in leaving if not member.own]
    if cloud_names and clouds.is_cloud_provider(inventory.settings):
        problem = "cloud machines are defined by the cloud settings and cannot be removed by name"
        hint = "lower the pool's count, then run: kubeforge up"
        refusals.append(Refusal(errors.ConfigError([f"{', '.join(cloud_names)}: {problem}"], hint=hint)))
    disruptions.add_removals(disruption, () if force else names)
    return Plan(
        inventory=inventory,
        steps=("remove",),
        refusals=tuple(refusals),
        membership=Membership(first=tuple(leaving)),
        departures=tuple(losses.departure_of(inventory, member, rejoins=False) for member in leaving),
        disruption=disruption,
    )


def with_effects(
    plan: Plan, effects: Effects, command: str = "", of_departures: Sequence[DataLoss] = ()
) -> Plan:
    """Add the effects, and refuse to lose data or harm a workload. The user accepts that with `command`."""
    command = command or f"kubeforge up {RESTART_FLAG if plan.migration else ''}".strip()
    data = sorted((*of_departures, *effects.data), key=lambda loss: not loss.blocks)
    effects, refusals = msgspec.structs.replace(effects, data=tuple(data)), list(plan.refusals)
    with consent.collecting(refusals, unless="data_loss"):
        flags = f"{data_loss.FLAG} {guard.FLAG}" if effects.needs_consent else data_loss.FLAG
        guard.refuse_losses(data, f"run: {command} {flags}")
    with consent.collecting(refusals, unless="downtime"):
        guard.enforce(effects, lambda warning: None, allows_downtime=False, command=command)
    return msgspec.structs.replace(plan, effects=effects, refusals=tuple(refusals))


def _membership(observed: Observed, request: Request) -> Membership:
    inventory, recognized, current = observed.inventory, observed.recognized, observed.remaining_members
    replaced = recognized.replaced - recognized.lost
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
            item for item in moves if item.roles != ("workers",) or request.scope.includes_machine(item.name)
        ),
    )


def _departures(observed: Observed, membership: Membership, request: Request) -> tuple[losses.Departure, ...]:
    """A run that stops before a machine would go does not need the consent to that."""
    inventory, found = observed.inventory, dict[str, losses.Departure]()
    is_complete = "remove_replaced" in request.stages
    for name in (*request.leaving, *observed.outdated) if is_complete else ():
        found[name] = losses.Departure(name, "deleted")
    first = membership.first if "remove_machines" in request.stages else ()
    for member in (*first, *(membership.last if is_complete else ())):
        rejoins = inventory.find_machine(member.name) is not None
        found[member.name] = losses.departure_of(inventory, member, rejoins=rejoins)
    for name in membership.replaced:
        found[name] = losses.Departure(name, "replaced")
    return tuple(found.values())


def _describe_removal(member: members.Member, inventory: Inventory) -> str:
    return f"{member.name} {removal_plan.describe_removal(member, inventory)}"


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
        lines.setdefault(member.name, _describe_removal(member, observed.inventory))
    if lines and request.scope.limit is None and not _removal_problems(observed, membership):
        error = errors.UnconfirmedChange(
            list(lines.values()),
            hint="confirm with --yes, or revert the change to the inventory",
        )
        yield Refusal(error, "removals", frozenset(lines))


def _risk_question(observed: Observed, membership: Membership) -> Iterator[Refusal]:
    replaced, risks = sorted(membership.replaced), observed.software.switch.risks
    lines = [_describe_removal(membership.current[name], observed.inventory) for name in replaced]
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
    if request.scope.limit is not None or "verify" not in request.stages:
        yield Refusal(
            errors.UsageError(
                f"changing {steps[0].change} takes several rollouts to all machines",
                hint="nothing was changed; run kubeforge up without --limit and --until",
            )
        )


def _upgrade(observed: Observed, membership: Membership, request: Request) -> upgrade.Upgrade | None:
    """Raises: errors.UsageError if the limit does not allow it."""
    # A machine that leaves and rejoins is installed again instead.
    reset = {member.name: facts.Facts() for member in membership.first if member.name in observed.facts}
    pending = upgrade.plan_upgrade(
        observed.inventory, observed.facts | reset, observed.fingerprint, observed.interrupted_wave
    )
    return limited_runs.upgrade_within_limit(observed.inventory, request.scope, pending)


def _steps(
    observed: Observed, membership: Membership, pending: upgrade.Upgrade | None, request: Request
) -> Iterator[str]:
    inventory, scope = observed.inventory, request.scope
    has_archives = inventory.preloads_images or observed.has_pushed_images
    has_addons = bool(request.addons_of(inventory) or observed.may_have_addons)
    addons_first = network_plugins.needs_addons(inventory.settings)
    is_due = {
        "webhooks": observed.webhooks,
        "remove_machines": membership.first,
        "move_machines": membership.moving,
        "preload_images": has_archives and any(found.identity for found in observed.facts.values()),
        "etcd": observed.software.etcd_steps,
        "upgrade": pending,
        # An upgrade converges its machines, unless a move has stopped the API.
        "converge": membership.moving or not (pending and pending.covers_all_machines(inventory)),
        "finish_moves": membership.moving,
        "images": has_archives,
        "close_ports": inventory != inventory.without_previous_ports() and scope.limit is None,
        "remove_features": feature_removal.due(inventory, "after_objects", scope),
        "os_updates": request.packages,
        "cni_addons": has_addons and addons_first,
        "remove_kube_proxy": feature_removal.due(inventory, "after_addons", scope),
        "encryption": observed.starts_encrypting and scope.limit is None,
        "encrypt_secrets": observed.has_unencrypted_secrets and scope.limit is None,
        "remove_replaced": membership.last or set(request.leaving) - {item.name for item in membership.first},
        "user_addons": has_addons and not addons_first,
    }
    if not observed.unfinished:
        yield from (name for name in request.stages if is_due.get(name, True))
    yield from map(str, observed.migration)


def _disruption(
    wanted: Inventory,
    observed: Observed,
    membership: Membership,
    pending: upgrade.Upgrade | None,
    request: Request,
) -> Disruption:
    inventory, disruption = observed.inventory, copy.deepcopy(observed.pending)
    disruption.limit, disruption.resumes = request.scope.limit, observed.unfinished is not None
    if wanted.migration or observed.loss:  # The steps were checked together, or no pod is known any more.
        return Disruption()
    leaving = (*(member.name for member in membership.departing), *membership.replaced, *request.leaving)
    disruptions.add_removals(disruption, leaving)
    departures = _departures(observed, membership, request)
    disruption.returning = {departure.name for departure in departures if departure.fate == "rejoins"}
    disruptions.add_machines(disruption, observed.facts)
    disruptions.add_upgrades(disruption, inventory, pending, observed.software.switch)
    if request.packages and inventory.settings.upgrade.drain == "always":
        disruptions.add_os_updates(disruption, inventory)
    disruptions.add_migration(disruption, wanted, observed.migration)
    return disruption


def _warnings(observed: Observed) -> Iterator[str]:
    yield from observed.warnings
    for name in sorted(observed.recognized.still_running):
        yield (
            f"the previous machine {name} still runs at {observed.recorded[name].address}. "
            "Replacing it does not uninstall it, so erase its disk, which has keys and data of this cluster"
        )


def _migration_items(wanted: Inventory, observed: Observed) -> Iterator[Item]:
    if observed.migration and not observed.unfinished:
        yield Item(kind="migration", text="apply the other changes, and back up the datastore")
    for name, change in {item.change.kind: item.change for item in observed.migration}.items():
        texts = [
            f"change {change}",
            *(str(item) for item in observed.migration if item.change == change),
            *(f"afterwards: {line}" for line in kinds.KINDS[name].follow_ups(change, wanted)),
        ]
        yield from (Item(kind="migration", text=text) for text in texts)
    yield from (Item(kind="risk", text=text) for text in observed.migration_risks)


def _cluster_items(observed: Observed, membership: Membership) -> Iterator[Item]:
    inventory, switch = observed.inventory, observed.software.switch
    leaving = removal_plan.find_removals(inventory, membership.current, membership.replaced).all_members
    for member in (*membership.already_left, *leaving):
        yield Item(kind="machine", text=_describe_removal(member, inventory))
    for member in membership.moving if observed.facts else ():
        yield Item(kind="machine", text=f"{member.name} {removal_plan.describe_move(member, inventory)}")
    if observed.facts and (moving_count := sum("etcd" in member.roles for member in membership.moving)):
        text = "update etcd's peer URLs"
        if 2 * moving_count >= len(inventory.etcd) > 1:
            text += (
                "; if no quorum forms, the member with the newest data starts alone, and the others rejoin it"
            )
        yield Item(kind="other", text=text)
    risks = [*switch.risks, *observed.protections.risks]
    risks += [line for refusal in observed.node_refusals for line in refusal.error.message.splitlines()]
    yield from (Item(kind="risk", text=text) for text in risks)
    yield from (
        Item(kind="other", text=text) for text in kubernetes_version.describe_steps(inventory, switch)
    )
    yield from (Item(kind="package", text=text) for text in observed.software.python_changes)
    if versions := ", then ".join(step.version for step in observed.software.etcd_steps):
        text = f"back up etcd, and upgrade one member at a time to {versions}; this cannot be rolled back"
        yield Item(kind="other", text=text)


def _machine_items(name: str, observed: Observed) -> Iterator[Item]:
    if name in observed.facts and immutable_settings.migrates_to_etcd(
        observed.inventory, observed.facts[name]
    ):
        text = "move the data from SQLite into etcd; the API is unavailable for a few seconds"
        yield Item(kind="other", text=text)
    yield from (
        Item(kind="service", text=text)
        for machine, text in observed.software.switch.changes
        if machine == name
    )
    if found := observed.facts.get(name):
        yield from (Item(kind="package", text=text) for text in _base_tree_changes(found, observed))


def _base_tree_changes(found: facts.Facts, observed: Observed) -> Iterator[str]:
    lock = observed.software.base_trees.get(found.arch) if found.uses_base_tree else None
    if lock and lock.location != found.provides.base_tree:
        yield f"install the bundled system packages in {lock.location}"
    elif found.provides.base_tree and not found.uses_base_tree:
        yield "remove the bundled system packages"
