"""The reconciliation loop: observes the cluster, then logs and performs the first necessary action.

Every action is an `up`, possibly after recording pool sizes or removing a failed machine. No lock is held
between iterations, so administrators can work as usual.
"""

import contextlib
import datetime
import hashlib
from collections.abc import Callable
from pathlib import Path

import msgspec

from control_plane.services.cluster_autoscaler import messages
from kubeforge import errors, progress, waiting
from kubeforge.backups import scheduled
from kubeforge.change import executor
from kubeforge.change.step import Context
from kubeforge.commands import migration, removal, up
from kubeforge.commands.results import Machines
from kubeforge.config.watch import WatchSettings
from kubeforge.consent import Consent
from kubeforge.inventory import clouds, hybrid, members, model, pool_sizes, setting_warnings
from kubeforge.membership import removal as membership
from kubeforge.providers import provisioning
from kubeforge.remote_state import fetching as remote_state
from kubeforge.software.bundle import release
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.watch import (
    autoscaler_client,
    certificate_expiry,
    observations,
    pools,
    removal_guard,
    repair_policy,
)
from kubeforge.watch.backoff import MessageDeduplicator, RetrySchedule
from kubeforge.watch.inventory_source import PULL_SECONDS, InventorySource, local_files_fingerprint

type ContextFactory = Callable[
    [model.Inventory, states.ClusterState], contextlib.AbstractContextManager[Context]
]


class Action(msgspec.Struct, frozen=True, kw_only=True):
    """A reconciliation step, described by `text`. Actions with the same `key` share a backoff.

    The pool sizes in `notes` are recorded, `dead` machines are removed and `restarted` ones are powered off
    first. `removed` lists the nodes that it scales away, and `grown` the pools that it scales up.
    """

    key: str
    text: str
    notes: dict[str, pool_sizes.PoolSize] | None = None
    dead: tuple[str, ...] = ()
    restarted: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    grown: tuple[str, ...] = ()


class Watch:
    """Reconciles one cluster.

    `load` reads the inventory, and `working` locks the cluster for one run. With `report`, actions are only
    logged.
    """

    def __init__(
        self,
        load: Callable[[], model.Inventory],
        working: ContextFactory,
        say: Callable[[str], None],
        *,
        report: bool = False,
        clock: Callable[[], float] = waiting.now,
    ) -> None:
        self._load_inventory = load
        self._open_context = working
        self._log = say
        self._report_only = report
        self._clock = clock
        self._retry_schedule = RetrySchedule()
        self._deduplicator = MessageDeduplicator()
        self._source = InventorySource(load, self._log_error_if_changed)
        self._cluster_name = ""
        self._autoscaler: autoscaler_client.Autoscaler | None = None
        self._down_since: dict[str, float] = {}
        self._repair_attempted_machines: set[str] = set()
        self._restarted_machines: set[str] = set()
        self._next_run_at = {"state": 0.0}
        self._last_scale_up: float | None = None
        self._failed_pools: dict[str, str] = {}
        self._cordoned_nodes: tuple[str, ...] = ()
        """Nodes from a failed scale-down that are still cordoned, because the API was unavailable."""

    def close(self) -> None:
        if self._autoscaler is not None:
            self._autoscaler.close()

    def run(self) -> None:
        """Reconcile until interrupted."""
        while True:
            self.reconcile_once()
            inventory = self._source.last_valid
            settings = inventory.settings.watch if inventory else WatchSettings()
            waiting.sleep_sync(settings.scan_interval.total_seconds())

    def reconcile_once(self) -> None:
        """Run one iteration."""
        inventory = self._source.read(self._clock())
        if inventory is None:
            return
        warnings = setting_warnings.inventory_warnings(inventory)
        self._log_if_changed("warnings", "\n".join(f"warning: {warning}" for warning in warnings))
        state = states.ClusterState.for_inventory(inventory.path, inventory.settings.name)
        try:
            if self._is_task_due("state", PULL_SECONDS):
                remote_state.refresh_local_state(inventory, state, datetime.datetime.now(datetime.UTC))
            action = self._next_action(inventory, state)
        except errors.KubeforgeError as error:
            self._log_if_changed("look", _format_error(error))
            return
        self._deduplicator.is_new_message("look", "")
        if action is not None:
            self._run_action(action, inventory, state)

    def _log_if_changed(self, topic: str, text: str) -> None:
        if self._deduplicator.is_new_message(topic, text) and text:
            self._log(text)

    def _log_error_if_changed(self, topic: str, error: errors.KubeforgeError | None) -> None:
        self._log_if_changed(topic, _format_error(error) if error else "")

    def _is_task_due(self, task: str, seconds: float) -> bool:
        now = self._clock()
        # Report mode checks immediately. Otherwise the loop has just started with an `up`.
        if now < self._next_run_at.setdefault(task, now if self._report_only else now + seconds):
            return False
        self._next_run_at[task] = now + seconds
        return True

    def _backoff_allows(self, key: str) -> bool:
        return self._retry_schedule.can_retry(key, self._clock())

    # --- choosing an action

    def _next_action(self, inventory: model.Inventory, state: states.ClusterState) -> Action | None:
        """Return the first necessary action that is not in backoff.

        Raises: errors.KubeforgeError if the cluster cannot be observed.
        """
        has_members = bool(members.read(state))
        if self._cluster_name and not (has_members and inventory.settings.name == self._cluster_name):
            raise errors.StateError(
                f"the cluster {self._cluster_name} was deleted, or the inventory has another name now",
                hint=f"to create or watch {inventory.settings.name}, restart kubeforge watch",
            )
        if not has_members:
            return self._inventory_change_action(inventory, state)
        self._cluster_name = inventory.settings.name
        # Every action applies the whole inventory, so a repair would remove those machines too.
        refusal = removal_guard.refusal(inventory, state)
        self._log_if_changed("departures", refusal)
        if refusal:
            return None
        nodes = None
        try:
            nodes = observations.ready(inventory.settings, state)
            self._deduplicator.is_new_message("api", "")
            self._uncordon(state, tuple(name for name in self._cordoned_nodes if name in nodes))
        except errors.VerifyError as error:
            self._log_if_changed("api", f"{error.message}; waiting for it")
        observed_machines = observations.machines_now(inventory, state, nodes)
        now = self._clock()
        self._down_since = repair_policy.update_down_since(observed_machines, self._down_since, now)
        self._repair_attempted_machines &= set(self._down_since)
        self._restarted_machines &= set(self._down_since)
        for name in (machine.name for machine in observed_machines if machine.ready):
            self._log_if_changed(f"machine {name}", "")  # Its next failure is reported again.
        replace_after = inventory.settings.watch.replace_after.total_seconds()
        repair_decision = repair_policy.find_machines_to_repair(
            observed_machines, self._down_since, now, replace_after
        )
        self._log_if_changed("health", repair_decision.problem)
        if repair_decision.problem:
            return None
        if replace_after and repair_decision.stopped and self._backoff_allows("stopped"):
            text = f"{', '.join(repair_decision.stopped)}: stopped or missing; starting or recreating"
            return Action(key="stopped", text=text)
        if nodes is None:
            return None
        return (
            self._inventory_change_action(inventory, state)
            or (
                self._unresponsive_machine_action(inventory, state, observed_machines, repair_decision.silent)
                if replace_after
                else None
            )
            or self._check_expiry_and_drift(inventory, state)
            or self._scaling(inventory, state)
        )

    def _inventory_change_action(
        self, inventory: model.Inventory, state: states.ClusterState
    ) -> Action | None:
        lines, applied_digest = (
            observations.membership_differences(inventory, state),
            _applied_inventory_digest(state),
        )
        if (not lines and applied_digest == _inventory_digest(inventory)) or not self._backoff_allows(
            "inventory"
        ):
            return None
        reason = "the inventory has changed" if applied_digest else "watching starts with an up"
        return Action(key="inventory", text=f"{reason}: {'; '.join(lines) or 'settings'}")

    def _unresponsive_machine_action(
        self,
        inventory: model.Inventory,
        state: states.ClusterState,
        observed_machines: tuple[repair_policy.ObservedMachine, ...],
        unresponsive_names: tuple[str, ...],
    ) -> Action | None:
        """Choose how to repair machines that run but are unhealthy.

        A machine that accepts SSH is converged again before it is replaced. Unreachable ones are replaced
        first, because `up` needs to reach all its machines. One with the only copy of any data is restarted
        once instead, and then reported.
        """
        replaced_names, restarted_names, repaired_names = [], [], []
        for name in unresponsive_names:
            if name not in self._repair_attempted_machines and observations.answers(inventory, state, name):
                repaired_names.append(name)
            elif reason := repair_policy.replacement_blocker(
                observed_machines, name
            ) or _unreplaceable_reason(inventory, name):
                self._log_if_changed(f"machine {name}", f"{name} is unhealthy and is not replaced: {reason}")
            elif not (at_risk := observations.data_at_risk(inventory, state, name)):
                replaced_names.append(name)
            elif inventory.settings.is_hosted and name not in self._restarted_machines:
                restarted_names.append(name)
            else:
                self._log_if_changed(f"machine {name}", f"{name} is unhealthy and is not replaced: {at_risk}")
        if restarted_names:
            text = (
                f"{', '.join(restarted_names)}: unhealthy; restarting, because a replacement would lose data"
            )
            return Action(key="restart", text=text, restarted=tuple(restarted_names))
        if replaced_names and self._backoff_allows("replace"):
            text = f"{', '.join(replaced_names)}: unhealthy; replacing with new machines"
            if clouds.is_cloud_provider(inventory.settings):
                size_records = pools.pool_size_records(
                    inventory, pool_sizes.read(state), members.read(state), replaced=replaced_names
                )
                return Action(key="replace", text=text, notes=size_records)
            return Action(key="replace", text=text, dead=tuple(replaced_names))
        if repaired_names and self._backoff_allows("repair"):
            return Action(key="repair", text=f"{', '.join(repaired_names)}: NotReady; configuring again")
        return None

    def _check_expiry_and_drift(
        self, inventory: model.Inventory, state: states.ClusterState
    ) -> Action | None:
        """Check periodically for expiring certificates and configuration drift."""
        interval = inventory.settings.watch.drift_interval.total_seconds()
        if not interval or not self._is_task_due("drift", interval):
            return None
        now = datetime.datetime.now(datetime.UTC)
        expiring_certs, cas = certificate_expiry.find_expiring_certificates(inventory, state, now)
        for line in cas:
            self._log_if_changed(line, f"{line}: see kubeforge rotate")
        if expiring_certs and self._backoff_allows("certificates"):
            return Action(
                key="certificates", text=f"certificates expire soon: {', '.join(expiring_certs)}; renewing"
            )
        lines = observations.detect_drift(inventory, state, now)
        self._log_if_changed(
            "drift",
            "\n".join(
                ["the cluster differs from the inventory; kubeforge up corrects this:", *lines]
                if lines
                else []
            ),
        )
        return None

    def _scaling(self, inventory: model.Inventory, state: states.ClusterState) -> Action | None:
        if not pools.scalable_pools(inventory):
            return None
        now = self._clock()
        paused_pools = [
            pool.name for pool in pools.scalable_pools(inventory) if not self._backoff_allows(pool.name)
        ]
        request = messages.Request(
            pools=pools.describe_pools(inventory, state, paused_pools),
            options=pools.autoscaler_options(
                inventory.settings.watch, scale_down=self._backoff_allows("scale down")
            ),
            since_add=None if self._last_scale_up is None else now - self._last_scale_up,
            failed=self._failed_pools,
            write=not self._report_only,
        )
        if self._autoscaler is None:
            self._autoscaler = autoscaler_client.Autoscaler(state.super_admin_kubeconfig)
        decision = self._autoscaler.request_decision(request)
        self._failed_pools = {}
        self._log_if_changed("autoscaler", decision.problem)
        old_sizes, current_members = pool_sizes.read(state), members.read(state)
        if decision.increase:
            key, *_ = sorted(decision.increase)
            return Action(
                key=key,
                text="; ".join(f"pool {name}: {reason}" for name, reason in sorted(decision.why.items())),
                notes=pools.pool_size_records(inventory, old_sizes, current_members, sizes=decision.increase),
                grown=tuple(decision.increase),
            )
        if decision.remove:
            return Action(
                key="scale down",
                text="; ".join(
                    f"removing {name} ({reason})" for name, reason in sorted(decision.why.items())
                ),
                notes=pools.pool_size_records(inventory, old_sizes, current_members, removed=decision.remove),
                removed=decision.remove,
            )
        return None

    # --- performing an action

    def _run_action(self, action: Action, inventory: model.Inventory, state: states.ClusterState) -> None:
        if self._report_only:
            self._log_if_changed(f"report {action.key}", f"dry run: {action.text}")
            return
        # A retried action has already been logged.
        is_retry = self._retry_schedule.has_failed(action.key)
        if not is_retry:
            self._log(action.text)
        started_at = self._clock()
        try:
            with self._open_context(inventory, state) as context:
                if is_retry:
                    context = msgspec.structs.replace(context, reporter=progress.SilentReporter())
                self._apply_action(action, inventory, context)
        except errors.KubeforgeError as error:
            now = self._clock()
            self._failed_pools = dict.fromkeys(action.removed, error.message)
            # Another run's lock is released soon, so that delay does not grow.
            pause_seconds = self._retry_schedule.record_failure(
                action.key, now, grows=not isinstance(error, errors.StateError)
            )
            for name in action.grown:
                self._retry_schedule.delay_until(name, now + pause_seconds)
            self._log_if_changed(f"failed {action.key}", f"{_format_error(error)}; retrying with back-off")
            return
        self._retry_schedule.record_success(action.key)
        self._deduplicator.is_new_message(f"failed {action.key}", "")
        self._repair_attempted_machines |= set(self._down_since)
        now = self._clock()
        self._down_since = dict.fromkeys(self._down_since, now)
        if action.grown:
            self._last_scale_up = now
        self._log(f"{f'{action.text}: ' if is_retry else ''}done in {now - started_at:.0f} s")

    def _apply_action(self, action: Action, inventory: model.Inventory, context: Context) -> None:
        state, old_sizes = context.state, pool_sizes.read(context.state)
        try:
            desired_inventory = self._load_inventory()
            if refusal := removal_guard.refusal(desired_inventory, state):  # It may have changed again.
                raise errors.ConfigError([refusal])
            files = local_files_fingerprint(desired_inventory)  # They can change during the run.
            old_digest = _applied_inventory_digest(state)
            was_applied = _inventory_digest(desired_inventory, files) == old_digest
            if old_digest and not was_applied:  # If this run fails, a revert has to be applied too.
                states.write_atomic(state.applied_inventory_hash_file, "unfinished")
            if action.notes is not None:
                pool_sizes.write(state, action.notes)
                desired_inventory = self._load_inventory()
            removal_guard.record_new_machines(desired_inventory, state)
            if action.dead:
                self._remove_dead_machines(action.dead, desired_inventory, context)
            if action.restarted and (provider := provisioning.provider(desired_inventory, state)):
                self._restarted_machines.update(action.restarted)
                for name in action.restarted:
                    provider.power_off(name)  # The stages start it again.
            # A failing add-on must not make a machine change count as failed.
            is_full_run = action.notes is None and not (action.dead or action.restarted)
            stages = up.STEPS if is_full_run else up.steps_up_to("remove_replaced")
            results = migration.run(context, desired_inventory, self._load_inventory, stages)
            if not is_full_run:
                for warning in scheduled.back_up_after_change(
                    results[Machines].inventory, state, context.reporter.step
                ):
                    self._log(f"warning: {warning}")
            for line in results[migration.FollowUps].lines:
                self._log(line)
        except errors.KubeforgeError:
            if action.notes is not None:
                self._roll_back_scaling(action, old_sizes, inventory, context)
            raise
        self._cluster_name = inventory.settings.name
        state.joining_machines_file.unlink(missing_ok=True)
        if is_full_run or was_applied:
            if clouds.is_cloud_provider(desired_inventory.settings):
                outputs = clouds.read_outputs(state)
                desired_inventory = clouds.with_cloud_outputs(desired_inventory, state, outputs)
            digest = _inventory_digest(desired_inventory, files)
            states.write_atomic(state.applied_inventory_hash_file, digest)

    def _remove_dead_machines(
        self, dead_names: tuple[str, ...], inventory: model.Inventory, context: Context
    ) -> None:
        connected = provisioning.with_connections(inventory, context.state)
        forced = msgspec.structs.replace(context, consent=Consent(force=True)).with_results()
        leaving = removal.Leaving(membership.find_members(connected, context.state, dead_names), force=True)
        executor.run(forced, removal.plan(removal.Remove(), connected, leaving))
        context.warn(*forced.results[removal.Notes].lines)

    def _roll_back_scaling(
        self,
        action: Action,
        old_sizes: pool_sizes.PoolSizes,
        inventory: model.Inventory,
        context: Context,
    ) -> None:
        """Restore and publish the previous pool sizes, and uncordon the nodes that were not removed.

        The new sizes stay if a scale-down has already removed all of its nodes.
        """
        current_members = members.read(context.state)
        remaining_names = tuple(name for name in action.removed if name in current_members)
        if action.removed and not remaining_names:
            return
        pool_sizes.write(context.state, old_sizes)
        self._uncordon(context.state, remaining_names)
        journal.record_removal(context.state, set(journal.removing(context.state)) - set(remaining_names))
        if context.held:
            with contextlib.suppress(errors.StateError):  # the next run does it
                context.held.publish(inventory.settings.name, new=False)

    def _uncordon(self, state: states.ClusterState, names: tuple[str, ...]) -> None:
        self._cordoned_nodes = () if not names or observations.uncordon(state, names) else names


def _unreplaceable_reason(inventory: model.Inventory, name: str) -> str:
    """Return why KubeForge cannot replace a machine, or an empty string if it can."""
    settings = inventory.settings
    machine = inventory.find_machine(name)
    if settings.provider == "none" or (machine and hybrid.is_outside_cloud(machine)):
        return f"KubeForge did not create it; repair it, or remove it with: kubeforge remove {name} --force"
    if clouds.is_cloud_provider(settings) and machine and clouds.POOL_LABEL not in machine.labels:
        return "delete it in the cloud, and a new one is created"
    return ""


def _format_error(error: errors.KubeforgeError) -> str:
    return f"{error.message} ({error.hint})" if error.hint else error.message


def _inventory_digest(inventory: model.Inventory, files: str | None = None) -> str:
    """Hash what `up` applies: the release, settings, machines, and `files` or else the current local files.

    Addresses in a cloud are left out, because they change with its machines.
    """
    machines = [
        (machine.name, machine.groups, sorted(machine.labels.items()), machine.taints, machine.kubelet)
        for machine in inventory.machines
    ]
    is_cloud = clouds.is_cloud_provider(inventory.settings)
    addresses = [] if is_cloud else [(machine.address, machine.second) for machine in inventory.machines]
    files = files or local_files_fingerprint(inventory)
    inputs = (release.release_name(), inventory.settings, machines, addresses, files)
    return hashlib.sha256(repr(inputs).encode()).hexdigest()


def _applied_inventory_digest(state: states.ClusterState) -> str:
    path: Path = state.applied_inventory_hash_file
    return path.read_text() if path.exists() else ""
