"""Creates or starts the machines."""

import contextlib
from collections.abc import Iterator

import msgspec

from kubeforge import consent
from kubeforge.change.step import Change, Context, Item, Step, pluralize
from kubeforge.commands import decision, observation, refusals
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Changed, Original, Provided, inventory_of, request_of, set_inventory
from kubeforge.converge import ansible
from kubeforge.destruction import machines as destruction
from kubeforge.effects.model import Disruption
from kubeforge.inventory import clouds, members
from kubeforge.inventory.model import Inventory
from kubeforge.migrations import record, schedule
from kubeforge.providers import interface, provisioning
from kubeforge.state import identity


class Provision(Step[Observed, Change]):
    name = "provision"

    def plan(self, wanted: Inventory, observed: Observed) -> Change:
        return Change()

    def preview(self, change: Change, context: Context) -> Change:
        state = context.results[Original].state
        inventory = schedule.current_inventory(record.read(state), inventory_of(context))
        if is_cloud := clouds.is_cloud_provider(inventory.settings):
            identity.ensure_cluster_identity(context.state, inventory.settings.name, context.now)
        # A stack in a remote backend needs the real state's persistent passphrase.
        uses_copy = is_cloud and not inventory.settings.cloud.backend
        if not (provider := provisioning.provider(inventory, context.state if uses_copy else state)):
            return change
        specs, is_local = provisioning.machine_specs(inventory), inventory.settings.provider == "local"
        with _explaining_failures():
            changes = () if is_local else provider.preview(specs, context.reporter.step)
            existing = {machine.name: machine for machine in provider.describe()}
        running = {name for name, machine in existing.items() if machine.running}
        new = {item.machine for item in changes if item.action in ("create", "replace")}
        absent = {spec.name for spec in specs if spec.name in new or spec.name not in running}
        leaving = tuple(name for name, machine in existing.items() if machine.leaving)
        context.results.add(Provided(leaving=leaving, absent=frozenset(absent), existing=tuple(existing)))
        items = [
            Item("machine", f"{it.action} {it.kind} {it.name}{f' ({it.why})' if it.why else ''}", it.machine)
            for it in changes
        ]
        for machine in (machine for machine in inventory.machines if is_local and machine.name in absent):
            text = f"start the machine ({machine.address})"
            if machine.name not in existing:
                groups = ", ".join(machine.groups)
                text = f"create the machine ({machine.address}) and install everything for {groups}"
            items.append(Item("machine", text, machine.name))
        return Change(
            items=tuple(items),
            disruption=Disruption.of_removals(
                {it.machine for it in changes if it.action == "replace"} & running
            ),
            departures=tuple(destruction.recreations(inventory, context.state, changes)),
        )

    def run(self, change: Change, context: Context) -> str:
        if provider := provisioning.provider(inventory_of(context), context.state):
            with _explaining_failures():
                _ensure_machines(context, provider)
        return pluralize(len(inventory_of(context).machines), "machine")


@contextlib.contextmanager
def _explaining_failures() -> Iterator[None]:
    try:
        yield
    except interface.ProvisionError as error:
        raise provisioning.to_provision_failure(error) from error


def _ensure_machines(context: Context, provider: interface.Provider) -> None:
    inventory, state, existing = inventory_of(context), context.state, provider.describe()
    old_identities = {machine.name: machine.identity for machine in existing if machine.running}
    new_names = {spec.name for spec in provisioning.machine_specs(inventory)} - set(old_identities)
    if new_names or inventory.settings.provider != "local":
        # Machines that do not exist cannot be observed, so preflight decides again.
        observed = observation.observe_records(
            inventory, state, request_of(context), [it.name for it in existing]
        )
        given = context.consent
        if given.empty_datastore:  # Members that went with the datastore need no removal.
            given = msgspec.structs.replace(given, removals=True)
        consent.require(refusals.find(observed, decision.membership_of(observed)), given)
    has_removals = any(machine.leaving for machine in existing)
    if (new_names or has_removals) and (cost := provisioning.describe_cost(inventory, state)):
        context.reporter.note(cost)
    machines = destruction.ensure(inventory, state, provider, context.reporter.step, context.consent)
    found = provider.describe()
    created = [
        item.name for item in found if item.recreated or old_identities.get(item.name, "") != item.identity
    ]
    if new_names or created:
        ansible.drop_ssh_connections(state)
    members.forget_second_addresses(state, [*new_names, *created])
    set_inventory(context, provisioning.add_connection_details(inventory, machines, state))
    context.results.add(
        Provided(
            leaving=tuple(machine.name for machine in found if machine.leaving),
            recreated=tuple(name for name in created if name in old_identities),
        ),
        Changed(otherwise=len(new_names) + len(created)),
    )
