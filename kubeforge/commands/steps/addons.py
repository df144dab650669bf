"""Installs, updates and prunes the configured add-ons."""

from collections.abc import Iterable

from kubeforge import errors
from kubeforge.addons import dns_pods, reconciliation, server_side_apply
from kubeforge.change.step import Change, Context, Item, Step, pluralize
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Changed, Sources, inventory_of
from kubeforge.config import network_plugins
from kubeforge.consent import Refusal
from kubeforge.effects.model import Disruption, Ref
from kubeforge.inventory.features import network as network_features
from kubeforge.inventory.model import Inventory

_RESTORE_HINT = "restore it with: {}; or install it without its data with: kubeforge up --start-empty"


class ReconcileAddons(Step[Observed, Change]):
    """Runs early if pods need a third-party CNI plugin, and otherwise once the cluster is verified."""

    def __init__(self, name: str, *, is_early: bool) -> None:
        self.name, self._is_early = name, is_early

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        pending, listed = observed.objects, observed.request.addons
        has_addons = observed.request.addons_of(observed.inventory) or pending.may_have_addons
        if not has_addons or self._is_early != network_plugins.needs_addons(observed.inventory.settings):
            return None
        items = describe(observed, is_migrated=False)
        if not pending.is_installed:
            items += [Item("add-on", f"install {addon.name}") for addon in listed]
        elif pending.addon_failure and listed:
            items.append(Item("add-on", f"cannot be compared now: {pending.addon_failure}"))
        refusals = [
            Refusal(
                errors.ConfigError([loss.text], hint=_RESTORE_HINT.format(loss.command)), "empty_datastore"
            )
            for loss in observed.addon_losses
            if loss.has_data
        ]
        return Change(
            items=tuple(items),
            disruption=disruption_of((f"the add-on {name}", it) for name, it in pending.addons),
            refusals=tuple(refusals),
            warnings=tuple(str(loss) for loss in observed.addon_losses if not loss.has_data),
        )

    def run(self, change: Change, context: Context) -> str:
        inventory, state, step = inventory_of(context), context.state, context.reporter.step
        kept = network_features.plugin_addons_in_use(inventory)
        result = reconciliation.run(context.results[Sources].addons, state, step, kept)
        has_changes = bool(Changed.in_total(context.results).objects or result.changes)
        context.warn(*result.notes, *dns_pods.check(inventory, state, step, waits=has_changes))
        context.results.add(result)
        return f"{'add-ons: ' if self._is_early else ''}{pluralize(len(result.changes), 'object')} changed"


def describe(observed: Observed, *, is_migrated: bool) -> list[Item]:
    """Describe the changes of the add-ons that a migration installs, or else those of the others."""
    request = observed.request
    later = {it.name for it in request.addons} - {it.name for it in request.addons_of(observed.inventory)}
    return [
        Item(
            "add-on",
            f"{name}: {change.action} {change.key}",
            diff=change.diff,
            action=change.action,
            subject=name,
            object_kind=change.key.kind,
        )
        for name, change in observed.objects.addons
        if (name in later) == is_migrated
    ]


def disruption_of(changes: Iterable[tuple[str, server_side_apply.Change]]) -> Disruption:
    """Each change comes with its cause, such as "the add-on web"."""
    disruption = Disruption()
    for cause, change in changes:
        ref = Ref(change.key.kind, change.key.namespace, change.key.name)
        if change.action == "delete":
            disruption.deleted[ref] = f"{cause} removes {ref}"
        elif change.action in ("create", "update"):
            disruption.reconfigured.add(ref)
        for name in change.deleted_claims:
            claim = Ref("PersistentVolumeClaim", ref.namespace, name)
            disruption.deleted[claim] = f"{cause} scales {ref} down"
        if change.replaces_pods:
            disruption.updated[ref] = f"{cause} changes its pod template"
    return disruption
