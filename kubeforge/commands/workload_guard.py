"""Checks the drains and reboots that only turn out to be needed during a rollout."""

import functools
from collections.abc import Callable, Collection

from kubeforge.change import review, saved_plan
from kubeforge.change.step import Context
from kubeforge.effects import assessment, guard
from kubeforge.effects.model import Disruption, Effects
from kubeforge.inventory import model


def _drains(inventory: model.Inventory, names: Collection[str]) -> Disruption:
    if inventory.settings.upgrade.drain == "never":
        return Disruption(rebooted={name: f"{name} is rebooted" for name in names})
    return Disruption(drained={name: f"{name} is drained" for name in names})


def drain_check(
    context: Context,
    inventory: model.Inventory,
    command: str,
    disruption_of: Callable[[model.Inventory, Collection[str]], Disruption] = _drains,
) -> Callable[[Collection[str]], None]:
    """Return the check. It assesses all nodes on first use, so that its cost does not grow with the waves."""

    @functools.cache
    def effects_of_draining_each_node() -> Effects:
        disruption = disruption_of(inventory, [machine.name for machine in inventory.cluster])
        context.reporter.step("", "checking the effect on workloads")
        return assessment.assess(context.state, inventory, disruption)

    def check(names: Collection[str]) -> None:
        if names:
            effects = effects_of_draining_each_node()
            here = tuple(effect for effect in effects.blockers if not set(effect.nodes).isdisjoint(names))
            if context.reviewed:
                harm = context.reviewed.greater_harm(Effects(workloads=here))
                review.refuse(list(harm), saved_plan.STOPPED)
            guard.enforce(
                Effects(
                    workloads=here, notes=() if effects.is_known else effects.notes, failure=effects.failure
                ),
                context.reporter.note,
                allows_downtime=context.consent.downtime,
                command=command,
                outcome=f"no pod on {', '.join(sorted(names))} was disrupted",
            )

    return check
