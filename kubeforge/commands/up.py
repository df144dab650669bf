"""The steps of `kubeforge up` in order, and one run of them."""

from typing import Any

from kubeforge import api_session, errors
from kubeforge.change import executor
from kubeforge.change import plan as plans
from kubeforge.change.step import Context, Results, Step
from kubeforge.commands import volume_recovery
from kubeforge.commands.observation import Observed, Request
from kubeforge.commands.results import Machines, inventory_of
from kubeforge.commands.steps import (
    addons,
    backup,
    bundle,
    converge,
    etcd,
    images,
    keys,
    leftovers,
    moves,
    objects,
    os_updates,
    preflight,
    prepare,
    provision,
    removals,
    upgrade,
    verify,
    webhooks,
)
from kubeforge.health import public_ports
from kubeforge.inventory import applied
from kubeforge.inventory.model import Inventory
from kubeforge.state import journal

type Steps = tuple[Step[Observed, Any], ...]

STEPS: Steps = (
    prepare.Prepare(),
    provision.Provision(),
    preflight.Preflight(),
    webhooks.ClearWebhooks(),
    removals.RemoveMachines(),
    keys.IssueKeys(),
    moves.MoveMachines(),
    bundle.BuildBundles(),
    images.PreloadImages(),
    etcd.UpgradeEtcd(),
    upgrade.Upgrade(),
    converge.Converge(),
    moves.FinishMoves(),
    images.LoadImages(),
    objects.ApplyObjects(),
    leftovers.ClosePorts(),
    leftovers.RemoveFeatures("remove_features", stops="after_objects"),
    os_updates.UpdatePackages(),
    addons.ReconcileAddons("cni_addons", is_early=True),
    leftovers.RemoveFeatures("remove_kube_proxy", stops="after_addons"),
    keys.StartEncrypting(),
    verify.Verify(),
    removals.RemoveReplaced(),
    addons.ReconcileAddons("user_addons", is_early=False),
    keys.EncryptSecrets(),
    backup.BackUp(),
)


def steps_up_to(name: str) -> Steps:
    """Raises: errors.UsageError for an unknown name."""
    names = [step.name for step in STEPS]
    if name not in names:
        raise errors.UsageError(f"there is no stage {name!r}", hint=f"the stages are: {', '.join(names)}")
    return STEPS[: names.index(name) + 1]


def steps_named(*names: str) -> Steps:
    return tuple(step for step in STEPS if step.name in names)


def begin(context: Context, inventory: Inventory, steps: Steps, **options: Any) -> Context:
    """Return the context of a run. The `options` are fields of `Request`."""
    request = Request(now=context.now, steps=steps, scope=context.scope, consent=context.consent, **options)
    return context.with_results(Machines(inventory), request)


def opening_plan(context: Context) -> plans.Plan:
    """Return the steps as far as preflight, which observes the machines and then plans the others."""
    inventory, request = inventory_of(context), context.results[Request]
    count = request.names.index("preflight") + 1 if "preflight" in request.names else None
    nothing = Observed(request=request, inventory=inventory, recorded={})
    return plans.Plan(
        inventory=inventory, changes=plans.changes_of(request.steps[:count], inventory, nothing)
    )


def run(
    context: Context, inventory: Inventory, steps: Steps = STEPS, *, until: str = "", **options: Any
) -> Results:
    """Apply an inventory with `steps`. A migration ends the run after preflight; see `preflight.Postponed`.

    The steps after `until` are planned and checked, but do not run.

    Raises: errors.KubeforgeError.
    """
    if not inventory.derived.migration:
        journal.require_allowed(context.state, journal.CONVERGE)
    context = begin(context, inventory, steps, **options)
    try:
        executor.run(context, opening_plan(context), until=until)
    except api_session.ApiError as error:
        if not error.status:
            causes = public_ports.explain_unreachable_api(inventory_of(context), context.state, error.reason)
            error.message = "\n".join([error.message, *causes])
        raise
    is_complete = (
        not until and context.scope.limit is None and "remove_replaced" in context.results[Request].names
    )
    if is_complete and not context.results.find(preflight.Postponed):
        applied.finish(context.state, inventory_of(context))
        volume_recovery.restore_missing_volumes(context, inventory_of(context))
    return context.results
