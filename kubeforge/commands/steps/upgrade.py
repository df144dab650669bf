"""Rolls out this release to the machines that run another one."""

import functools

from kubeforge.change.step import Change, Context, Step
from kubeforge.commands import decision, role_preview, roles
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Bootstrap, Bundles, Changed, Machines
from kubeforge.commands.steps import converge
from kubeforge.commands.steps.moves import ApiStopped
from kubeforge.effects.model import Disruption
from kubeforge.inventory.model import Inventory
from kubeforge.rollout import rollback, upgrade


class NewRelease(Change, frozen=True, kw_only=True):
    """If it `converges` all machines, the step of that name is not due."""

    pending: upgrade.Upgrade
    converges: bool


class Upgrade(Step[Observed, NewRelease]):
    name = "upgrade"

    def plan(self, wanted: Inventory, observed: Observed) -> NewRelease | None:
        if not (pending := decision.upgrade_of(observed)):
            return None
        drains = observed.inventory.settings.upgrade.drain == "always"  # Otherwise, containers keep running.
        names = [name for wave in pending.waves for name in wave.machines if drains]
        can_roll_back = all(map(upgrade.can_roll_back_to, pending.releases.values()))
        warning = (
            f"there is no rollback to a release before {upgrade.OLDEST_ROLLBACK}, not even for a machine "
            f"whose upgrade fails; to keep a way back, upgrade to {upgrade.OLDEST_ROLLBACK} first"
        )
        return NewRelease(
            warnings=() if can_roll_back else (warning,),
            disruption=Disruption.of_drains(names, "it is upgraded"),
            pending=pending,
            converges=converge.Converge().plan(wanted, observed) is None,
        )

    def preview(self, change: NewRelease, context: Context) -> Change:
        return role_preview.preview(change, context) if change.converges else change

    def run(self, change: NewRelease, context: Context) -> str | None:
        if context.results.find(ApiStopped):  # The next step then changes all machines at once.
            return None
        inventory, state, results = context.results[Machines].inventory, context.state, context.results
        roles.register_deleted_nodes(context)
        roles.publish_state(context)
        counts = upgrade.run(
            inventory,
            state,
            results[Bundles].by_machine,
            change.pending,
            context.reporter,
            context.now,
            results[Bootstrap].token,
            functools.partial(
                rollback.revert_wave, inventory, state, change.pending.releases, context.reporter.step
            ),
            context.consent,
        )
        results.add(Changed(machines=counts))
        return f"all machines run {change.pending.to}"
