"""Restores the datastore from a backup, after setting up machines that are new or have moved."""

import contextlib
from collections.abc import Collection, Iterator

import msgspec

from control_plane.api.meta import name_of
from control_plane.api.resources import NODES
from control_plane.client.responses import ObjectList
from control_plane.lib.datastore_files import keys as at_rest
from kubeforge import api_session, errors
from kubeforge.backups import datastore, lost_datastore, restore_preparation, scheduled
from kubeforge.backups.carry import plan as carry
from kubeforge.change import executor
from kubeforge.change.step import Action, Context
from kubeforge.commands import pending_edits, restore_report, up, volume_recovery
from kubeforge.commands.results import Machines
from kubeforge.consent import Consent
from kubeforge.effects import report
from kubeforge.health import verify
from kubeforge.inventory import applied, members, model
from kubeforge.membership import lost_volumes, removal_plan
from kubeforge.migrations import kinds, schedule
from kubeforge.migrations import record as migration_record
from kubeforge.objects import builtin_objects, restore_leftovers
from kubeforge.preflight import facts, inspection, ownership
from kubeforge.providers import provisioning
from kubeforge.state import identity, journal
from kubeforge.state import local as states

_API_TIMEOUT_SECONDS = 15.0
"""Seconds for the API to list the nodes."""
_RESTORED_HINT = (
    "the data is restored, and restoring again would lose newer changes. Finish with: kubeforge up"
)
_SITE_SETTINGS = (
    *("provider", "local", "libvirt", "cloud", "allow_untested_os"),
    *("api", "metal_load_balancer", "http_proxy", "trusted_cas"),
)
"""What depends on where the machines are, and so may have to change with them."""


class _Interrupted(errors.KubeforgeError):
    """Ctrl-C after the switch. The usual message would say to repeat the command."""

    exit_code = 130


class _Setup(msgspec.Struct, frozen=True, kw_only=True):
    """The `inventory` to restore into, which is a step towards `target` during a `migration`."""

    held_back: pending_edits.HeldBack
    installs: bool
    migration: migration_record.Record | None
    target: model.Inventory
    inventory: model.Inventory


def _observe_setup(wanted: model.Inventory, state: states.ClusterState) -> _Setup:
    holders = _datastore_facts(wanted, state)
    installs = _needs_installation(wanted, state, holders)
    # Without its datastore, a cluster cannot finish a migration first.
    migration = migration_record.read(state)
    held_back = pending_edits.hold_back(
        wanted,
        state,
        runs_roles=installs,
        current_settings=(*(_SITE_SETTINGS if installs else ()), *(("addons",) if migration else ())),
        current_machines=installs,
    )
    target = _with_running_networks(held_back, wanted, state, migration, holders)
    inventory = schedule.current_inventory(migration, target)
    if not installs:
        inventory = pending_edits.connect_playbooks(
            msgspec.structs.replace(held_back, inventory=inventory), state
        )
    return _Setup(
        held_back=held_back, installs=installs, migration=migration, target=target, inventory=inventory
    )


def preview(
    wanted: model.Inventory,
    state: states.ClusterState,
    backup: restore_preparation.Contents,
    *,
    keys: at_rest.Keys | None = None,
    without_unreadable: bool = False,
) -> list[str]:
    """Return what `run` would do to workloads and data. The cluster is only read.

    Raises: errors.KubeforgeError.
    """
    setup = _observe_setup(wanted, state)
    if setup.installs:
        return restore_report.without_running_pods("machines have to be set up first")
    unreachable = _find_unreachable(setup.inventory, state)
    plan = _decide(setup.inventory, state, backup, keys, without_unreadable, lambda machine, text: None)
    return _describe(plan, unreachable)


def run(
    context: Context,
    wanted: model.Inventory,
    backup: restore_preparation.Contents,
    command: str,
    *,
    keys: at_rest.Keys | None = None,
    without_unreadable: bool = False,
    shown: Collection[str] = (),
) -> model.Inventory:
    """Restore a backup, and return the inventory that was used. `command` starts this restore again.

    Pods come and go while the user reads the `shown` lines of a preview, so they are observed again.

    Raises: errors.KubeforgeError.
    """
    state, view = context.state, context.reporter
    setup = _observe_setup(wanted, state)
    context.warn(*setup.held_back.warnings)
    inventory, new_names, unreachable = setup.inventory, list[str](), list[str]()
    entry = journal.Entry(kind=journal.RESTORE, subject="the restore of a backup", command=command)
    if setup.installs:
        if edits := setup.held_back.fixed_edits:
            context.warn(f"setting up the machines also applies: {', '.join(edits)}")
        journal.write(state, entry)
        installed = _install(context, inventory)
        inventory, new_names = (
            installed.inventory,
            [name for name, it in installed.facts.items() if not it.identity],
        )

    def restore(_: Context) -> None:
        unreachable.extend(() if setup.installs else _find_unreachable(inventory, state))
        plan = _decide(inventory, state, backup, keys, without_unreadable, view.step)
        if plan.obstacle and restore_report.promises_running_pods(shown):
            raise errors.ConvergeError(
                f"the running pods can no longer be kept, because {plan.obstacle}",
                hint="nothing was replaced; run the command again",
            )
        for line in _describe(plan, unreachable):
            if line not in shown:
                view.note(line)
        if setup.migration:
            migration_record.write(state, schedule.rewind(setup.migration, setup.target))
            context.warn(migration_record.describe(state))
        volume_recovery.record(inventory, state)
        journal.write(state, entry)
        datastore.replace_data(inventory, state, backup.backup.data, plan.changes, view.step)
        after_the_switch.enter_context(_advising_up())
        journal.write(
            state, msgspec.structs.replace(entry, progress="the data is restored", command=journal.UP)
        )
        _resume(context, inventory, setup, plan, unreachable)
        if not inventory.settings.backup.volumes:
            context.warn(*lost_volumes.restored_volume_warnings(inventory, state, new_names))

    def check(_: Context) -> None:
        reachable = [machine.name for machine in inventory.machines if machine.name not in unreachable]
        verify.run(inventory, state, view.step, reachable if unreachable else None)

    with contextlib.ExitStack() as after_the_switch:
        executor.perform(context, inventory, Action("restore", restore), Action("verify", check))
        volume_recovery.restore_missing_volumes(context, inventory, new_names)
        context.warn(*(scheduled.back_up_after_change(inventory, state, view.step) if setup.installs else ()))
    return inventory


@contextlib.contextmanager
def _advising_up() -> Iterator[None]:
    """Keep errors from saying to repeat the command, which would lose what is written from now on."""
    try:
        yield
    except KeyboardInterrupt as error:
        raise _Interrupted("interrupted", hint=_RESTORED_HINT) from error
    except OSError as error:
        raise errors.StateError(str(error), hint=_RESTORED_HINT) from error
    except errors.KubeforgeError as error:
        error.hint = f"{_RESTORED_HINT}; {error.hint}" if error.hint.startswith("see: ") else _RESTORED_HINT
        raise


def _resume(
    context: Context,
    inventory: model.Inventory,
    setup: _Setup,
    plan: carry.Plan,
    unreachable: Collection[str],
) -> None:
    """Start the services on the restored data, and add the objects that they need."""
    state, step = context.state, context.reporter.step
    reachable = [machine.name for machine in inventory.machines if machine.name not in unreachable]
    # Kubelets that have seen an empty datastore are stopping their pods, and would not start them again.
    datastore.resume_services(
        inventory, state, reachable, reachable if setup.installs else plan.new_nodes, step
    )
    # A backup of an older cluster lacks objects that the current machines need. Whatever else could stop
    # pods is left to `up` and its checks, unless it is known to have been applied before.
    is_applied = setup.held_back.is_exact or setup.installs or bool(setup.migration)
    labels_nodes = is_applied and plan.new_nodes.isdisjoint(unreachable)
    builtin_objects.apply(inventory, state, step, removes=is_applied, labels_nodes=labels_nodes)
    _remove_leftovers(context)
    journal.finish(state, journal.RESTORE)
    context.warn(*journal.share(state))


def _find_unreachable(inventory: model.Inventory, state: states.ClusterState) -> list[str]:
    """Return the machines that do not respond, among those that a restore can do without."""
    needed = {machine.name for machine in (*inventory.control_plane, *inventory.etcd)}
    others = tuple(machine for machine in inventory.machines if machine.name not in needed)
    subset = msgspec.structs.replace(inventory, machines=others)
    reached, _ = inspection.gather_all_facts(subset, state.known_hosts, lambda machine, text: None)
    return [machine.name for machine in others if machine.name not in reached]


def _decide(
    inventory: model.Inventory,
    state: states.ClusterState,
    backup: restore_preparation.Contents,
    keys: at_rest.Keys | None,
    without_unreadable: bool,
    progress: datastore.Progress,
) -> carry.Plan:
    nodes = {name_of(node): node for node in _list_nodes(state).items}
    with datastore.present_data(inventory, state, progress) as present:
        return restore_preparation.plan_restore(
            backup, inventory, state, present, given=keys, without_unreadable=without_unreadable, live=nodes
        )


def _describe(plan: carry.Plan, unreachable: Collection[str]) -> list[str]:
    warnings = [*plan.warnings]
    for name in unreachable:
        catches_up = (
            "run kubeforge up when it is back" if name in plan.new_nodes else "it catches up when it is back"
        )
        warnings.append(f"{name} is unreachable, so the restore goes ahead without it; {catches_up}")
    return [*restore_report.lines(plan), *(f"warning: {warning}" for warning in warnings)]


def _remove_leftovers(context: Context) -> None:
    view = context.reporter
    problems = api_session.run(
        context.state,
        lambda api: restore_leftovers.remove(api, lambda text: view.step("", text)),
        repeatable=True,
    )
    for problem in report.bounded(problems):
        view.note(
            f"warning: this pod is not in the backup, and kubeforge up will evict it: {report.clip(problem)}"
        )


def _install(context: Context, inventory: model.Inventory) -> Machines:
    """Set up the machines, with an empty datastore if theirs is lost. The add-ons are in the backup."""
    context = msgspec.structs.replace(context, consent=Consent(empty_datastore=True, removals=True))
    steps = tuple(
        step for step in up.steps_up_to("builtin_objects") if step.name not in ("prepare", "webhooks")
    )
    machines = up.run(context, inventory, steps)[Machines]
    applied.amend(context.state, machines.inventory)
    return machines


def _with_running_networks(
    held_back: pending_edits.HeldBack,
    wanted: model.Inventory,
    state: states.ClusterState,
    migration: migration_record.Record | None,
    holders: dict[str, facts.Facts],
) -> model.Inventory:
    """Return the inventory with the addresses and the CNI plugin that the restored objects have to fit.

    During a migration, only the administrator's values say in which direction it goes.
    """
    inventory = held_back.inventory
    if migration:
        for change in migration.changes:
            if kind := kinds.KINDS.get(change.kind):
                inventory = kind.with_values(inventory, kind.wanted(wanted))
    elif not held_back.is_exact:
        due, _ = kinds.find_changes(inventory, holders, state)
        return schedule.with_old_values(inventory, due)
    return inventory


def _list_nodes(state: states.ClusterState) -> ObjectList:
    """List the Nodes. If the API is unavailable, as it may be before a restore, the list is empty."""

    try:
        return api_session.run(state, lambda api: api.list(NODES), timeout=_API_TIMEOUT_SECONDS)
    except api_session.ApiError:
        return ObjectList(items=[], resource_version="0")


def _datastore_facts(inventory: model.Inventory, state: states.ClusterState) -> dict[str, facts.Facts]:
    """Return the facts of this cluster's machines that have its datastore, unless machines have moved."""
    if state.uninitialized_marker.exists() or removal_plan.find_moves(inventory, members.read(state)):
        return {}
    holders = tuple(datastore.datastore_machines(provisioning.with_connections(inventory, state)))
    subset = msgspec.structs.replace(inventory, machines=holders)
    facts_by_name, _ = inspection.gather_all_facts(subset, state.known_hosts, lambda machine, text: None)
    cluster_id = identity.cluster_fingerprint(state)
    return {
        name: found
        for name, found in facts_by_name.items()
        if ownership.belongs_to_cluster(found, cluster_id)
    }


def _needs_installation(
    inventory: model.Inventory, state: states.ClusterState, holders: dict[str, facts.Facts]
) -> bool:
    """Return whether `up` has to set up machines first: they have moved, or are new and have no datastore."""
    return len(holders) < len(datastore.datastore_machines(inventory)) and not any(
        map(lost_datastore.has_datastore_files, holders.values())
    )
