"""Runs `up`, in several steps if an address, a CIDR or the CNI plugin changes.

The preflight checks find such a change. The rest of the inventory is applied first, with the old values.
Each step is recorded in the cluster before it starts. There is a backup before and after each change.
"""

from __future__ import annotations

import datetime
import enum
import itertools
from collections.abc import Callable, Sequence

import msgspec

from kubeforge import errors
from kubeforge.inventory import model, validate_networks
from kubeforge.operations.backup import stage as datastore
from kubeforge.operations.migration import interface, kinds, record, schedule, workloads
from kubeforge.ssh import client as ssh
from kubeforge.stages.pki import stage as pki
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import local as states
from kubeforge.workflows import control_plane_replacement, pipeline, workload_guard

FLAG = "--allow-pod-restarts"


class Consent(enum.Enum):
    """Which migrations may restart pods."""

    NONE = enum.auto()
    STARTED = enum.auto()
    """One that was allowed and interrupted, but not its reversal."""
    ANY = enum.auto()


def run(
    context: pipeline.Context,
    inventory: model.Inventory,
    load: Callable[[], model.Inventory],
    stages: tuple[pipeline.Stage, ...] = pipeline.STAGES,
    *,
    packages: bool = False,
    consent: Consent = Consent.NONE,
) -> pipeline.Outcome:
    """Run `stages`, after any migration that is unfinished or due. `load` rereads the inventory.

    Raises: errors.KubeforgeError, as `pipeline.run` does.
    """
    follow_ups: list[str] = []
    context = msgspec.structs.replace(context, checks_workloads=True)
    inventory = msgspec.structs.replace(inventory, allows_downtime=context.allows_downtime)
    try:
        if unfinished := record.read(context.state):
            steps = schedule.remaining_steps(unfinished, inventory)
            is_allowed = consent is Consent.STARTED and steps[0].change == unfinished.changes[0]
            _check_options(steps, context, stages, Consent.ANY if is_allowed else consent)
            downtime = workload_guard.check_migration(context, inventory, steps, resumes=True)
            _run_steps(context, inventory, steps, follow_ups, downtime)
        try:
            allowed = msgspec.structs.replace(inventory, allows_pod_restarts=consent is Consent.ANY)
            outcome = control_plane_replacement.run(context, allowed, load, stages, packages=packages)
        except kinds.MigrationNeeded as needed:
            steps = schedule.all_steps(needed.changes, inventory)
            # An admin host that has only just fetched the state has kubeconfigs for the API's future address.
            pki.issue_admin_kubeconfigs(
                schedule.with_old_values(inventory, needed.changes), context.state, context.now
            )
            require_possible(needed, inventory, context.state)
            _check_options(steps, context, stages, consent)
            downtime = workload_guard.check_migration(context, inventory, steps)
            inventory = _prepare(context, inventory, load, needed.changes)
            _run_steps(context, inventory, steps, follow_ups, downtime)
            outcome = control_plane_replacement.run(context, inventory, load, stages, packages=packages)
    except BaseException:
        # Their changes are finished, so no later run would report these.
        for line in follow_ups:
            context.reporter.note(line)
        raise
    return msgspec.structs.replace(outcome, follow_ups=tuple(follow_ups))


def require_possible(
    needed: kinds.MigrationNeeded, inventory: model.Inventory, state: states.ClusterState
) -> None:
    """Raise errors.MachineError if one of the changes cannot start."""
    problems: list[str] = []
    for index, change in enumerate(needed.changes):
        problems += kinds.KINDS[change.kind].problems(change, inventory, state, needed.members)
        # Such as a new pod CIDR in the old Service CIDR.
        between = schedule.with_old_values(inventory, needed.changes[index + 1 :])
        problems += [
            f"after the change of {change.kind} alone, {keys[-1]} would be invalid: {text}"
            for keys, text in validate_networks.validate_network_settings(between)
        ]
    if problems:
        restarts_pods = any(item.step.restarts_pods for item in schedule.all_steps(needed.changes, inventory))
        command = f"kubeforge up {FLAG}" if restarts_pods else "kubeforge up"
        raise errors.MachineError(
            problems, hint=f"nothing was changed; correct that and run {command}, or put the old values back"
        )


def _check_options(
    steps: Sequence[schedule.ScheduledStep],
    context: pipeline.Context,
    stages: tuple[pipeline.Stage, ...],
    consent: Consent,
) -> None:
    disruptive = dict.fromkeys(str(scheduled.change) for scheduled in steps if scheduled.step.restarts_pods)
    if disruptive and consent is not Consent.ANY:
        raise errors.MachineError(
            [f"changing {change} restarts pods" for change in disruptive],
            hint=f"nothing was changed; see the steps with kubeforge plan, and run kubeforge up {FLAG}, "
            "or put the old values back",
        )
    if context.scope.limit is not None or all(stage.name != "verify" for stage in stages):
        raise errors.UsageError(
            f"changing {steps[0].change} takes several rollouts to all machines",
            hint="nothing was changed; run kubeforge up without --limit and --until",
        )


def _prepare(
    context: pipeline.Context,
    inventory: model.Inventory,
    load: Callable[[], model.Inventory],
    changes: Sequence[interface.Change],
) -> model.Inventory:
    """Bring the cluster up to date with everything else, and back it up. Return the reread inventory."""
    reporter, state = context.reporter, context.state
    for change in changes:
        reporter.note(f"Changing {change}, after the rest of the inventory")
        for risk in kinds.KINDS[change.kind].risks(change, inventory, state):
            reporter.note(f"warning: {risk}")
    outcome = control_plane_replacement.run(
        context,
        schedule.with_old_values(inventory, changes),
        lambda: schedule.with_old_values(load(), changes),
        pipeline.STAGES,
    )
    _back_up(context, outcome.inventory, "before")
    # Replacing a cloud's control plane changes its machines.
    return load() if inventory.cloud_provider not in ("", "metal") else inventory


def _back_up(context: pipeline.Context, inventory: model.Inventory, when: str) -> None:
    """Save a backup from `when` the change. `inventory` has connection details."""
    directory = states.make_dir(context.state.backups_dir)
    backup = directory / f"{when}-migration-{datetime.datetime.now(datetime.UTC):%Y%m%d-%H%M%S}.db"
    datastore.save(inventory, context.state, backup, context.reporter.step)
    # The one before is kept, because this migration may be the way back from it.
    for old_backup in sorted(directory.glob(f"{when}-migration-*.db"))[:-2]:
        old_backup.unlink()
    context.reporter.note(f"Backup from {when} the change: {backup}")


def _run_steps(
    context: pipeline.Context,
    wanted: model.Inventory,
    steps: Sequence[schedule.ScheduledStep],
    follow_ups: list[str],
    downtime: workloads.Downtime | None = None,
) -> None:
    """Run the steps. When a change is finished, add what the administrator has to do to `follow_ups`."""

    def save(progress: record.Record | None) -> None:
        record.write(context.state, progress)
        if context.held:
            context.held.publish(wanted.settings.name, new=False)

    def back_up(scheduled: schedule.ScheduledStep, when: str) -> None:
        _back_up(context, provisioning.with_connections(scheduled.inventory(wanted), context.state), when)

    for scheduled, following in itertools.zip_longest(steps, steps[1:]):
        context.reporter.note(str(scheduled))
        save(scheduled.record)
        _run_step(context, scheduled.inventory(wanted), scheduled, downtime)
        # Backups come before the next record, so that an interrupted run cannot skip one.
        if scheduled.number < scheduled.total and following.step.needs_backup:
            back_up(scheduled, "during")
        if scheduled.number == scheduled.total:
            back_up(scheduled, "after")
            follow_ups.extend(kinds.KINDS[scheduled.change.kind].follow_ups(scheduled.change, wanted))
    save(None)


def _run_step(
    context: pipeline.Context,
    inventory: model.Inventory,
    scheduled: schedule.ScheduledStep,
    downtime: workloads.Downtime | None,
) -> None:
    step = scheduled.step

    def roll_out(variant: model.Inventory) -> None:
        pipeline.run(context, variant, pipeline.stages_up_to("builtin_objects"))

    def act(name: str, action: interface.Action) -> None:
        def run_stage(_: pipeline.Context, outcome: pipeline.Outcome) -> pipeline.Outcome:
            try:
                action(
                    interface.Run(
                        change=scheduled.change,
                        inventory=provisioning.with_connections(inventory, context.state),
                        state=context.state,
                        reporter=context.reporter,
                        roll_out=roll_out,
                        downtime=downtime,
                    )
                )
            except ssh.Unreachable as error:
                hint = "correct that, and run kubeforge up again"
                raise errors.MachineError([str(error)], hint=hint) from error
            return outcome

        pipeline.run(context, inventory, (pipeline.Stage(name, run_stage, lambda _: ""),))

    pki.issue_admin_kubeconfigs(inventory, context.state, context.now)
    if step.before:
        act(step.name, step.before)
    if step.until:
        pipeline.run(context, inventory, pipeline.stages_up_to(step.until))
    if step.after:
        act(step.name, step.after)
