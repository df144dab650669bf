"""The kinds of migration, and which of them an inventory asks for."""

from collections.abc import Mapping, Sequence

from kubeforge import errors
from kubeforge.inventory import members as records
from kubeforge.inventory import model
from kubeforge.migrations import api_address, interface, network_plugin, pod_cidr, service_cidr
from kubeforge.preflight import facts, ownership, trust
from kubeforge.state import identity
from kubeforge.state import local as states

KINDS: dict[str, interface.Kind] = {
    kind.name: kind
    for kind in (
        api_address.ApiAddress(),
        pod_cidr.PodCidr(),
        service_cidr.ServiceCidr(),
        network_plugin.NetworkPlugin(),
    )
}
"""Several changes run in this order."""


class MigrationNeeded(errors.MachineError):
    """Stops a command that would apply `changes` all at once."""

    def __init__(self, changes: Sequence[interface.Change]) -> None:
        super().__init__(
            [f"the inventory changes {change}, which takes several steps" for change in changes],
            hint="nothing was changed; see the steps with kubeforge plan, and run kubeforge up first",
        )


def find_changes(
    inventory: model.Inventory,
    facts_by_name: Mapping[str, facts.Facts],
    state: states.ClusterState,
    *,
    resizes_nodes: bool = False,
) -> tuple[tuple[interface.Change, ...], Mapping[str, facts.Facts]]:
    """Compare the inventory with the installed machines, unless it is that of a migration's step.

    Return the changes that take several steps, and those machines' facts.
    """
    fingerprint = identity.cluster_fingerprint(state)
    members = {
        name: machine_facts
        for name, machine_facts in trust.restrict_to_roles(
            inventory, facts_by_name, records.read(state)
        ).items()
        if ownership.belongs_to_cluster(machine_facts, fingerprint)
    }
    if inventory.derived.migration or not members or state.adoption_file.exists():
        return (), members
    kinds = KINDS | {pod_cidr.PodCidr.name: pod_cidr.PodCidr(resizes_nodes=resizes_nodes)}
    if resizes_nodes:
        members = pod_cidr.with_ranges_of_nodes(inventory, members, state)
    changes = [
        interface.Change(kind=kind.name, old=running, new=kind.wanted(inventory))
        for kind in kinds.values()
        if (running := kind.running(inventory, members)) and running != kind.wanted(inventory)
    ]
    return tuple(item for item in changes if KINDS[item.kind].takes_steps(item, inventory, state)), members
