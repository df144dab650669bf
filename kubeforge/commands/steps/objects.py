"""Applies the built-in objects, and labels the nodes."""

from collections.abc import Iterable

from control_plane.api.patch import apply_merge_patch
from kubeforge.addons import objects as addon_objects
from kubeforge.change.step import Change, Context, Item, Step, pluralize
from kubeforge.commands import decision
from kubeforge.commands.observation import Observed
from kubeforge.commands.pending_objects import changes_scheduling
from kubeforge.commands.results import Bootstrap, Changed, inventory_of
from kubeforge.effects.model import Disruption, Ref
from kubeforge.inventory.model import Inventory
from kubeforge.membership import credentials
from kubeforge.objects import builtin_objects
from kubeforge.pki import issuing
from kubeforge.rollout import draining


class Objects(Change, frozen=True, kw_only=True):
    updates_all_machines: bool = False


class ApplyObjects(Step[Observed, Objects]):
    name = "builtin_objects"

    def plan(self, wanted: Inventory, observed: Observed) -> Objects:
        pending, request = observed.objects, observed.request
        items = [_describe(change) for change in pending.builtin]
        if not pending.is_installed:
            items.append(Item("object", "create the cluster's built-in objects (roles, DNS Service, labels)"))
        elif pending.builtin_failure:
            items.append(Item("object", f"cannot be compared now: {pending.builtin_failure}"))
        disruption = disruption_of(pending.builtin)
        disruption.changes_nodes |= pending.changes_nodes
        membership = decision.membership_of(observed)
        has_later_removals = membership.last or set(request.leaving) - {it.name for it in membership.first}
        return Objects(
            items=tuple(items),
            disruption=disruption,
            updates_all_machines=not (request.scope.limit or has_later_removals),
        )

    def run(self, change: Objects, context: Context) -> str:
        inventory, state = inventory_of(context), context.state
        apply(context, context.results[Bootstrap].token)
        issuing.remove_bootstrap_token(state)
        # Earlier releases gave these to all nodes.
        if change.updates_all_machines and credentials.revoke_shared_proxy_certificates(state):
            context.publish(inventory)
        if names := draining.uncordon_drained_nodes(state, inventory):
            context.reporter.note(f"uncordoned after a failed run: {', '.join(names)}")
        return f"{pluralize(Changed.in_total(context.results).objects, 'object')} changed"


def apply(context: Context, bootstrap_token: str = "") -> None:
    changes = builtin_objects.run(
        inventory_of(context),
        context.state,
        bootstrap_token,
        context.reporter.step,
        context.scope.limit,
        context.consent,
    )
    context.results.add(Changed(objects=len(changes)))


def disruption_of(changes: Iterable[builtin_objects.Change]) -> Disruption:
    disruption = Disruption()
    for change in changes:
        kind, _, path = change.name.partition(" ")
        namespace, _, name = path.rpartition("/")
        ref = Ref(kind, namespace, name)
        if kind == "Node":
            disruption.changes_nodes |= changes_scheduling(change.patch)
        elif change.action == "delete":
            disruption.deleted[ref] = f"the settings no longer include {change.addon or ref}"
        elif change.action == "update" and "template" in (change.patch.get("spec") or {}):
            disruption.reconfigured.add(ref)
            disruption.updated[ref] = "its built-in pod template changes"
    return disruption


def _describe(change: builtin_objects.Change) -> Item:
    text = f"{f'{change.addon}: ' if change.addon else ''}{change.action} {change.name}"
    diff = ""
    if change.patch:  # A Secret's values are hidden.
        diff = addon_objects.redacted_diff(
            change.before, apply_merge_patch(change.before or {}, change.patch)
        )
    return Item(
        "add-on" if change.addon else "object",
        text,
        diff=diff,
        action=change.action,
        subject=change.addon,
        object_kind=change.name.partition(" ")[0],
    )
