"""Installs the distribution's updates, and reboots the machines that need it."""

from kubeforge.change.step import Change, Context, Item, Step, pluralize
from kubeforge.commands import workload_guard
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Changed, Machines
from kubeforge.effects.model import Disruption
from kubeforge.inventory.model import Inventory
from kubeforge.rollout import os_updates


class UpdatePackages(Step[Observed, Change]):
    name = "os_updates"

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        request, inventory = observed.request, observed.inventory
        if not request.packages:
            return None
        # A run checks each drain once it knows that the machine needs a reboot.
        assumes_reboots = request.previews or inventory.settings.upgrade.drain == "always"
        return Change(
            items=(Item("package", "install OS updates, and reboot the machines that need it"),),
            disruption=disruption_of(inventory, request.scope.limit) if assumes_reboots else Disruption(),
        )

    def run(self, change: Change, context: Context) -> str:
        machines, limit = context.results[Machines], context.scope.limit
        inventory, facts = machines.inventory, machines.facts
        is_air_gap = bool(inventory.settings.software.air_gap)
        if without_apt := {
            name
            for name, found in facts.items()
            if not found.has_apt or (is_air_gap and found.uses_base_tree)
        }:
            context.reporter.note(
                f"{', '.join(sorted(without_apt))}: only the bundled packages are updated; use the "
                "distribution's tools for its own"
            )
            limit = frozenset(filter(context.scope.includes_machine, facts.keys() - without_apt))
        check = workload_guard.drain_check(context, inventory, "kubeforge up --packages")
        counts = os_updates.run(
            inventory, context.state, context.reporter.step, limit, check, context.consent
        )
        context.results.add(Changed(machines=counts))
        return f"{pluralize(sum(count > 0 for count in counts.values()), 'machine')} changed"


def disruption_of(inventory: Inventory, limit: frozenset[str] | None) -> Disruption:
    """Assume that the updates need a reboot."""
    policy = inventory.settings.upgrade.drain
    machines = [machine for machine in inventory.cluster if limit is None or machine.name in limit]
    rebooting = [machine.name for machine in machines if not machine.is_admin_host]
    disruption = Disruption.of_drains(
        [it.name for it in machines if policy == "always"], "it gets OS updates"
    )
    disruption.rebooted = {name: f"{name} may be rebooted after its OS updates" for name in rebooting}
    if policy == "reboot":
        disruption.drained = {
            name: f"{name} is drained if its OS updates need a reboot" for name in rebooting
        }
    return disruption
