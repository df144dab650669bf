"""Adds the steps of a migration to the plan."""

from __future__ import annotations

import datetime

import msgspec

from kubeforge.inventory.model import Inventory
from kubeforge.operations.effects import changes as disruptions
from kubeforge.operations.migration import kinds, record, schedule
from kubeforge.stages.converge import selection
from kubeforge.state import local as states
from kubeforge.workflows import migration
from kubeforge.workflows.plan import model, stage


def run(
    inventory: Inventory,
    state: states.ClusterState,
    now: datetime.datetime,
    progress: stage.Progress,
    *,
    scope: selection.Scope | None = None,
    allows_pod_restarts: bool = False,
) -> model.Plan:
    """Return the plan. Its changes to machines are those before a migration, or those of its current step.

    Raises: errors.KubeforgeError if it cannot be computed.
    """
    items = []
    if unfinished := record.read(state):
        steps = schedule.remaining_steps(unfinished, inventory)
        is_allowed = steps[0].change == unfinished.changes[0]
        plan = stage.run(steps[0].inventory(inventory), state, now, progress, scope=scope)
    else:
        try:
            allowed = msgspec.structs.replace(inventory, allows_pod_restarts=allows_pod_restarts)
            return stage.run(allowed, state, now, progress, scope=scope)
        except kinds.MigrationNeeded as needed:
            migration.require_possible(needed, inventory, state)
            changes = needed.changes
        steps, is_allowed = schedule.all_steps(changes, inventory), False
        plan = stage.run(schedule.with_old_values(inventory, changes), state, now, progress, scope=scope)
        items.append(model.Item(kind="migration", text="apply the other changes, and back up the datastore"))
    for name, change in {scheduled.change.kind: scheduled.change for scheduled in steps}.items():
        kind = kinds.KINDS[name]
        texts = [
            f"change {change}",
            *(str(scheduled) for scheduled in steps if scheduled.change == change),
            *(f"afterwards: {line}" for line in kind.follow_ups(change, inventory)),
        ]
        items += [model.Item(kind="migration", text=text) for text in texts]
        items += [model.Item(kind="risk", text=text) for text in kind.risks(change, inventory, state)]
    plan.disruption.resumes = unfinished is not None
    disruptions.add_migration(plan.disruption, inventory, steps)
    restarts_pods = not is_allowed and any(scheduled.step.restarts_pods for scheduled in steps)
    return msgspec.structs.replace(plan, cluster=(*items, *plan.cluster), restarts_pods=restarts_pods)
