"""Runs `up`, in several steps if an address, a CIDR or the CNI plugin changes.

The plan has such a change's steps. The rest of the inventory is applied first, with the old values.
Each step is recorded in the cluster before it starts. There is a backup before and after each change.
"""

import datetime
import itertools
from collections.abc import Callable

import msgspec

from kubeforge import errors
from kubeforge.backups import datastore
from kubeforge.change import executor
from kubeforge.change.plan import Plan
from kubeforge.change.step import Action, Context, Results
from kubeforge.commands import control_plane_replacement, decision, observation, up
from kubeforge.commands.results import Machines
from kubeforge.commands.steps.preflight import Findings, Postponed, Preflight
from kubeforge.inventory import model
from kubeforge.migrations import interface, kinds, record, schedule
from kubeforge.pki import issuing
from kubeforge.providers import provisioning
from kubeforge.rollout.machine_updates import Selection
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states
from kubeforge.workloads import recovery


class FollowUps(msgspec.Struct, frozen=True):
    """What the administrator has to do after a migration."""

    lines: tuple[str, ...] = ()


def run(
    context: Context,
    inventory: model.Inventory,
    load: Callable[[], model.Inventory],
    steps: up.Steps = up.STEPS,
    *,
    packages: Selection = "",
) -> Results:
    """Run `steps`, after any migration that is unfinished or due. `load` rereads the inventory.

    Raises: errors.KubeforgeError, as `up.run` does.
    """
    follow_ups: list[str] = []
    try:
        if record.read(context.state):
            # Each step observes the machines itself, with the values that they have by then.
            checked = steps if any(isinstance(step, Preflight) for step in steps) else (Preflight(), *steps)
            request = up.begin(context, inventory, checked, may_migrate=True).results[observation.Request]
            observed = observation.observe_records(inventory, context.state, request)
            _run_steps(
                context,
                inventory,
                executor.confirm(context, decision.decide(inventory, observed)),
                follow_ups,
            )
        results = control_plane_replacement.run(
            context, inventory, load, steps, packages=packages, may_migrate=True
        )
        if postponed := results.find(Postponed):
            inventory = _prepare(context, inventory, load, postponed.plan)
            _run_steps(context, inventory, postponed.plan, follow_ups)
            results = control_plane_replacement.run(context, inventory, load, steps, packages=packages)
    except BaseException:
        # Their changes are finished, so no later run would report these.
        for line in follow_ups:
            context.reporter.note(line)
        raise
    results.add(FollowUps(tuple(follow_ups)))
    return results


def _steps_of(plan: Plan) -> tuple[schedule.ScheduledStep, ...]:
    return (plan.find(Findings) or Findings()).migration


def _prepare(
    context: Context,
    inventory: model.Inventory,
    load: Callable[[], model.Inventory],
    plan: Plan,
) -> model.Inventory:
    """Bring the cluster up to date with everything else, and back it up. Return the reread inventory."""
    changes = _steps_of(plan)[0].changes
    for change in changes:
        context.reporter.note(f"Changing {change}, after the rest of the inventory")
    context.warn(*(item.text for item in plan.cluster if item.kind == "risk"))
    results = control_plane_replacement.run(
        context,
        schedule.with_old_values(inventory, changes),
        lambda: schedule.with_old_values(load(), changes),
    )
    _back_up(context, results[Machines].inventory, "before")
    # Replacing a cloud's control plane changes its machines.
    return load() if inventory.cloud_provider not in ("", "metal") else inventory


def _back_up(context: Context, inventory: model.Inventory, when: str) -> None:
    """Save a backup from `when` the change. `inventory` has connection details."""
    directory = states.make_dir(context.state.backups_dir)
    backup = directory / f"{when}-migration-{datetime.datetime.now(datetime.UTC):%Y%m%d-%H%M%S}.db"
    datastore.save(inventory, context.state, backup, context.reporter.step)
    # The one before is kept, because this migration may be the way back from it.
    for old_backup in sorted(directory.glob(f"{when}-migration-*.db"))[:-2]:
        old_backup.unlink()
    context.reporter.note(f"Backup from {when} the change: {backup}")


def _run_steps(
    context: Context,
    wanted: model.Inventory,
    plan: Plan,
    follow_ups: list[str],
) -> None:
    """Run the steps. When a change is finished, add what the administrator has to do to `follow_ups`."""
    steps, doomed = _steps_of(plan), (item.uid for item in plan.effects.workloads if item.outcome == "down")
    downtime = recovery.Downtime(context.reporter.note, doomed) if context.consent.downtime else None

    def save(progress: record.Record | None) -> None:
        record.write(context.state, progress)
        context.publish(wanted)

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
    context: Context,
    inventory: model.Inventory,
    scheduled: schedule.ScheduledStep,
    downtime: recovery.Downtime | None,
) -> None:
    step = scheduled.step

    def roll_out(variant: model.Inventory) -> None:
        up.run(context, variant, up.steps_up_to("builtin_objects"))

    def act(name: str, action: interface.Action) -> None:
        def work(_: Context) -> None:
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

        up.run(context, inventory, (Action(name, work),))

    issuing.issue_admin_kubeconfigs(inventory, context.state, context.now)
    if step.before:
        act(step.name, step.before)
    if step.until:
        up.run(context, inventory, up.steps_up_to(step.until))
    if step.after:
        act(step.name, step.after)
