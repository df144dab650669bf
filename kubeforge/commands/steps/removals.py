"""Removes the machines that were dropped from the inventory, lost a role or were replaced."""

from collections.abc import Sequence

from kubeforge.change.step import Change, Context, Item, Step, pluralize
from kubeforge.commands import decision, roles
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Machines, inventory_of
from kubeforge.destruction import losses
from kubeforge.destruction import machines as destruction
from kubeforge.effects.model import Disruption
from kubeforge.inventory import members
from kubeforge.inventory.model import Inventory
from kubeforge.membership import credentials, removal
from kubeforge.objects import builtin_objects
from kubeforge.preflight import checks, inspection, trust
from kubeforge.providers import provisioning
from kubeforge.workloads import drain


class Removal(Change, frozen=True, kw_only=True):
    """The members that leave, and the provider's `surplus` machines that are no members."""

    leaving: tuple[members.Member, ...]
    surplus: tuple[str, ...] = ()


def _removal(
    observed: Observed,
    leaving: tuple[members.Member, ...],
    surplus: tuple[str, ...] = (),
) -> Removal:
    inventory = observed.inventory
    departures = [
        losses.departure_of(inventory, member, rejoins=inventory.find_machine(member.name) is not None)
        for member in leaving
    ]
    departures += [losses.Departure(name, "deleted") for name in surplus]
    disruption = Disruption.of_removals(departure.name for departure in departures)
    disruption.returning = {departure.name for departure in departures if departure.fate == "rejoins"}
    return Removal(
        items=tuple(Item("machine", decision.describe_removal(member, inventory)) for member in leaving),
        disruption=disruption,
        departures=tuple(departures),
        refusals=tuple(observed.removal_refusals),
        leaving=leaving,
        surplus=surplus,
    )


class RemoveMachines(Step[Observed, Removal]):
    """Removes the members that have to go before any other machine changes."""

    name = "remove_machines"

    def plan(self, wanted: Inventory, observed: Observed) -> Removal | None:
        first = decision.membership_of(observed).first
        return _removal(observed, first) if first else None

    def run(self, change: Removal, context: Context) -> str:
        machines, state, names = context.results[Machines], context.state, [it.name for it in change.leaving]
        inventory = machines.inventory
        # The control plane, for example, loses its taint with the last worker.
        builtin_objects.open_nodes(inventory, state, names)
        _remove_members(context, change.leaving)
        # Machines that rejoin have been reset, so their facts are stale.
        fresh_facts = {
            name: checks.with_package_choice(inventory, inspection.gather_facts(machine, state.known_hosts))
            for name in names
            if (machine := inventory.find_machine(name))
        }
        facts = trust.restrict_to_roles(inventory, machines.facts | fresh_facts, members.read(state))
        context.results.add(Machines(inventory, facts))
        return ", ".join(names)


class RemoveReplaced(Step[Observed, Removal]):
    """Drains surplus and outdated nodes, and deletes their machines, once their replacements work."""

    name = "remove_replaced"

    def plan(self, wanted: Inventory, observed: Observed) -> Removal | None:
        membership = decision.membership_of(observed)
        known = {member.name for member in (*membership.first, *membership.last)}
        surplus = tuple(name for name in observed.request.leaving if name not in known)
        return _removal(observed, membership.last, surplus) if membership.last or surplus else None

    def run(self, change: Removal, context: Context) -> str:
        if change.leaving:
            _remove_members(context, change.leaving)
            roles.roll_out(context)  # The remaining machines still allow traffic from the removed ones.
        if change.surplus:
            _delete_machines(context, change.surplus)
        if not context.scope.limit:
            credentials.revoke_shared_proxy_certificates(context.state)
        context.publish(inventory_of(context))
        return f"{pluralize(len(change.departures), 'machine')} removed"


def _remove_members(context: Context, leaving: Sequence[members.Member]) -> None:
    inventory = inventory_of(context)
    if context.held:
        context.held.release_locks(*(member.name for member in leaving))
    staying = {machine.name for machine in inventory.machines}
    context.warn(
        *removal.remove_machines(
            inventory, context.state, leaving, context.reporter.step, context.consent, rejoining=staying
        )
    )


def _delete_machines(context: Context, names: Sequence[str]) -> None:
    inventory, state, step = inventory_of(context), context.state, context.reporter.step
    if not (provider := provisioning.provider(inventory, state)):
        return
    drain.drain_nodes(state, names, step, context.consent)
    departures = [losses.Departure(name, "deleted") for name in names]
    clearance = destruction.clear(inventory, state, departures, step, context.consent)
    context.warn(*credentials.revoke(inventory, state, names))
    destruction.delete(provider, clearance, step)
    context.warn(*destruction.delete_volume_objects(state, clearance))
    drain.delete_nodes(state, names)
    members.remove_members(state, names)
