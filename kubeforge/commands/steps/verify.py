"""Verifies that the cluster works."""

from kubeforge.addons import reconciliation
from kubeforge.change.step import Change, Context, Step, pluralize
from kubeforge.commands import roles, system_packages
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Changed, inventory_of
from kubeforge.config import network_plugins
from kubeforge.health import verify
from kubeforge.inventory.model import Inventory
from kubeforge.state.local import ClusterState


class Verification(Change, frozen=True, kw_only=True):
    """If the run `is_for_addons` alone, the last verification holds unless a step has repaired something."""

    is_for_addons: bool = False


class Verify(Step[Observed, Verification]):
    name = "verify"

    def plan(self, wanted: Inventory, observed: Observed) -> Verification:
        request = observed.request
        return Verification(
            is_for_addons=observed.is_settled
            and observed.objects.edits_addons
            and not (request.packages or request.scope.full or request.scope.limit)
            and not network_plugins.needs_addons(wanted.settings)
        )

    def run(self, change: Verification, context: Context) -> str:
        inventory, state, step = inventory_of(context), context.state, context.reporter.step
        if change.is_for_addons and Changed.in_total(context.results) == Changed():
            result = verify.wait_for_nodes(inventory, state, step)
        else:
            is_strict = checks_features(inventory, state)
            result = verify.run(inventory, state, step, context.scope.limit, checks_features=is_strict)
        context.warn(*result.warnings)
        if inventory.settings.network.plugin == "flannel" and context.results[reconciliation.Result].changes:
            roles.roll_out(
                context
            )  # Only now has flannel stopped using its previous mode's links and routes.
        system_packages.finish(context)
        context.results.add(result)
        for check in result.checks:
            step("passed", check)
        return result.remark or f"{pluralize(len(result.checks), 'check')} passed"


def checks_features(inventory: Inventory, state: ClusterState) -> bool:
    """Return whether a dead feature fails this run.

    A migration or an adoption has not brought all services yet. A rotation or a rollback, which holds the
    inventory back, has to finish whatever else is broken.
    """
    return not (inventory.derived.migration or inventory.derived.is_held_back or state.adoption_file.exists())
