"""Assesses a plan, requires the consent to it, and runs its steps. Every change to a cluster passes here.

A step that has learned more, for example about new machines, decides again and adds the new plan to the
results. The run then continues with that plan's later steps, under the same consent.
"""

from collections.abc import Callable

import msgspec

from kubeforge import consent, waiting
from kubeforge.change import plan as plans
from kubeforge.change import saved_plan
from kubeforge.change.plan import Plan, Planned
from kubeforge.change.step import Action, Context
from kubeforge.destruction import machines as destruction
from kubeforge.effects import assessment, guard
from kubeforge.inventory.model import Inventory
from kubeforge.state.local import ClusterState


def assess(plan: Plan, state: ClusterState, report: Callable[[str], None]) -> Plan:
    """Add what a plan does to data and to workloads, and the refusals that follow from that."""
    disruption = plan.disruption
    if disruption.concerns_pods:
        report("checking the effect on workloads")
    verdict = destruction.assess(
        plan.inventory, state, plan.departures, moves_volumes=disruption.moves_volumes
    )
    effects = assessment.assess(state, plan.nodes, disruption)
    effects = msgspec.structs.replace(effects, notes=(*verdict.notes, *effects.notes))
    return plan.with_effects(effects, verdict.losses)


def confirm(context: Context, plan: Plan) -> Plan:
    """Assess a plan, and return it if the user has agreed to all of it.

    Raises: errors.KubeforgeError with all refusals, or consent.Question if an answer would lift them.
    """
    context.warn(*plan.warnings)
    plan = assess(plan, context.state, context.report)
    if context.reviewed:
        saved_plan.require_reviewed(context.reviewed, plan)
    try:
        consent.require(plan.refusals, context.consent)
    except consent.Question as question:
        question.problems += tuple(guard.describe_data(plan.effects.data))
        raise
    guard.enforce(plan.effects, context.reporter.note, allows_downtime=True, command=plan.command)
    return plan


def run(context: Context, plan: Plan, *, until: str = "") -> None:
    """Run a plan's steps, or those as far as `until`, after confirming it unless the caller has.

    Raises: errors.KubeforgeError from the first step that fails, after reporting the failure.
    """
    pending = list(_agreed(context, plan).changes)
    while pending:
        planned, known = pending.pop(0), context.results.find(Plan)
        _run_step(context, planned)
        if planned.step.name == until:
            return
        if (later := context.results.find(Plan)) and later is not known:
            pending = list(_agreed(context, later).changes[later.steps.index(planned.step.name) + 1 :])


def perform(context: Context, inventory: Inventory, *actions: Action) -> None:
    """Run steps that are always due."""
    run(context, Plan(inventory=inventory, changes=plans.changes_of(actions, inventory, None)))


def preview(context: Context, plan: Plan) -> Plan:
    """Walk the steps as `run` does, and return the plan with their previews."""
    previewed: list[Planned] = []
    pending = list(plan.changes)
    while pending:
        step, change = pending.pop(0)
        previewed.append(Planned(step, step.preview(change, context)))
        if (later := context.results.find(Plan)) and later is not plan:
            plan, pending = later, list(later.changes[later.steps.index(step.name) + 1 :])
    return msgspec.structs.replace(plan, changes=tuple(previewed))


def _agreed(context: Context, plan: Plan) -> Plan:
    if not plan.is_assessed:
        return confirm(context, plan)
    consent.require(plan.refusals, context.consent)
    return plan


def _run_step(context: Context, planned: Planned) -> None:
    name, view, started_at = planned.step.name, context.reporter, waiting.now()
    view.stage_started(name)
    try:
        with waiting.reporting(context.report):
            summary = planned.step.run(planned.change, context)
    except consent.Question:
        view.stage_ended(name, waiting.now() - started_at, "a confirmation is needed")
        raise
    except BaseException:
        view.stage_failed(name, waiting.now() - started_at)
        raise
    seconds = waiting.now() - started_at
    context.results.times.append((name, seconds))
    view.stage_ended(name, seconds, summary or "")
