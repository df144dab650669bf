"""Decides whether the machine at a member's new address is that member, a copy of it or a replacement."""

import contextlib
from collections.abc import Collection, Iterator, Mapping

import msgspec

from kubeforge import errors, fan_out
from kubeforge.backups import lost_datastore
from kubeforge.inventory import connection, members, model
from kubeforge.membership import machine_identity, removal_plan
from kubeforge.preflight import facts, kubelet_certificates, ownership
from kubeforge.ssh import client as ssh
from kubeforge.ssh import host_keys
from kubeforge.state import identity
from kubeforge.state import local as states


class Recognition(msgspec.Struct, frozen=True, kw_only=True):
    """What has become of the recorded members.

    The `replaced` ones have a new address, at which there is a new machine. `lost` are those that are gone
    or replaced when no machine with the cluster's data is left. `loss` then says why that data is gone.
    `still_running` are the replaced ones whose previous machines respond at their recorded addresses.
    """

    replaced: frozenset[str] = frozenset()
    lost: frozenset[str] = frozenset()
    loss: str = ""
    still_running: frozenset[str] = frozenset()


def release_host_keys(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Unpin the addresses that members have left, because other members may have them now."""
    with contextlib.suppress(errors.StateError):  # `state pull` must be able to repair the record.
        recorded = members.read(state)
        present = {
            machine.name: machine_identity.host_key_names(members.from_machine(inventory, machine))
            for machine in inventory.machines
        }
        moving = {member.name for member in removal_plan.with_new_address(inventory, recorded)}
        taken = {host for name in moving for host in present[name]}
        left = {}
        for name, member in recorded.items():
            hosts = machine_identity.host_key_names(member)
            left[name] = hosts - present[name] if name in moving else hosts & taken - present.get(name, set())
        host_keys.set_aside(state.known_hosts, left, present)


def forget_host_keys(inventory: model.Inventory, state: states.ClusterState, names: Collection[str]) -> None:
    """Unpin the addresses of the lost members `names`, so that other machines can get them later."""
    recorded = members.read(state)
    hosts = {host for name in names for host in machine_identity.host_key_names(recorded[name])}
    for machine in inventory.machines:
        hosts -= machine_identity.host_key_names(members.from_machine(inventory, machine))
    host_keys.remove_hosts(state.known_hosts, hosts)


def recognize(
    inventory: model.Inventory, state: states.ClusterState, facts_by_name: Mapping[str, facts.Facts]
) -> Recognition:
    """Raises: errors.MachineError if a machine is a copy, or another member than the inventory says."""
    recorded, fingerprint = members.read(state), identity.cluster_fingerprint(state)
    installed = {
        name for name, found in facts_by_name.items() if ownership.belongs_to_cluster(found, fingerprint)
    }
    moving = removal_plan.with_new_address(inventory, recorded)
    problems = fan_out.run(
        lambda member: _move_problem(inventory, state, member, recorded),
        [member for member in moving if member.name in installed],
        limit=connection.parallel_connections(inventory),
    )
    problems += _copies(inventory, state, facts_by_name, installed - {member.name for member in moving})
    if problems := list(filter(None, problems)):
        raise errors.MachineError(problems, hint="nothing was changed")
    replaced = frozenset(member.name for member in moving if member.name not in installed)
    still_running = _still_running(inventory, state, [recorded[name] for name in replaced])
    holders = removal_plan.datastore_members(recorded)
    lost = replaced | {member.name for member in removal_plan.find_removals(inventory, recorded).gone}
    lost_holders = [member for member in holders if member.name in lost]
    survivors = [member.name for member in holders if member.name in installed]
    if any(map(lost_datastore.has_datastore_files, facts_by_name.values())) or (
        survivors and not (lost_holders and lost_datastore.expects_datastore_files(inventory, state))
    ):
        return Recognition(replaced=replaced, still_running=still_running)
    _require_absent(inventory, state, lost_holders)
    names = ", ".join(member.name for member in holders)
    loss = f"the machines that held it ({names}) were replaced by new ones" if lost_holders else ""
    if survivors:
        loss = f"there is no data on {', '.join(survivors)}, and the other machines that held it are gone"
    return Recognition(replaced=replaced, lost=lost, loss=loss, still_running=still_running)


def _still_running(
    inventory: model.Inventory, state: states.ClusterState, recorded: list[members.Member]
) -> frozenset[str]:
    """Return the members that show their keys at their recorded addresses."""
    proofs = fan_out.run(
        lambda member: machine_identity.at_recorded_address(member, inventory, state),
        recorded,
        limit=connection.parallel_connections(inventory),
    )
    return frozenset(
        member.name for member, proof in zip(recorded, proofs, strict=True) if member.name in proof.names
    )


def _move_problem(
    inventory: model.Inventory,
    state: states.ClusterState,
    member: members.Member,
    recorded: removal_plan.Members,
) -> str:
    name, machine = member.name, inventory.find_machine(member.name)
    assert machine
    try:
        names = machine_identity.read_proof(inventory, machine, state).names & recorded.keys()
    except ssh.Unreachable as error:
        return f"{error}; {error.hint}"
    if others := sorted(names - {name}):
        return (
            f"{name}: the machine at {machine.address} is {others[0]} or a copy of it, because it has its "
            "keys; correct the addresses in the inventory"
        )
    # A dedicated load balancer has neither keys nor data, and a first installation may have stopped early.
    if not names and member.roles and not state.uninitialized_marker.exists():
        is_removable = [item.name for item in removal_plan.datastore_members(recorded)] != [name]
        return (
            f"{name}: the machine at {machine.address} has none of the keys of {name}, which was at "
            f"{member.address}; correct its address in the inventory"
            + (f", or to install it as a new machine, first run: kubeforge remove {name}" * is_removable)
        )
    if any(other.address == member.address for other in inventory.machines):
        return ""  # That machine is checked under its own name.
    original = machine_identity.at_recorded_address(member, inventory, state)
    if name in original.names and machine.address not in original.addresses:
        return (
            f"{name}: the machine at {machine.address} is a copy, because {name} still runs at "
            f"{member.address}; put that address back into the inventory, or shut the original down if the "
            "copy is to take its place"
        )
    return ""


def _copies(
    inventory: model.Inventory,
    state: states.ClusterState,
    facts_by_name: Mapping[str, facts.Facts],
    names: set[str],
) -> Iterator[str]:
    """Yield an error for each of these machines whose kubelet or etcd would act as another member."""
    recorded = members.read(state)
    for machine in inventory.machines:
        if (name := machine.name) not in names:
            continue
        owner, evidence = kubelet_certificates.node_name(facts_by_name[name]), "kubelet's certificate"
        if not owner and name not in recorded:
            owners = machine_identity.read_proof(inventory, machine, state).names & recorded.keys()
            owner, evidence = min(owners, default=""), "keys"
        if owner != name and owner in recorded:
            is_renamed = machine.address == recorded[owner].address and not inventory.find_machine(owner)
            if not is_renamed:
                remedy = ", or reinstall its operating system"
            elif removal_plan.datastore_members(recorded) == (recorded[owner],):
                remedy = ", because the only machine with the cluster's data cannot be renamed"
            else:
                remedy = f", or to rename it, first run: kubeforge remove {owner}"
            yield (
                f"{name}: the machine at {machine.address} is {owner} or a copy of it, because it has its "
                f"{evidence}; list it as {owner}{remedy}"
            )


def _require_absent(
    inventory: model.Inventory, state: states.ClusterState, holders: list[members.Member]
) -> None:
    """Refuse to give up the cluster's data while a machine that has it still runs."""
    running = _still_running(inventory, state, holders)
    if problems := [
        f"{member.name}: it still runs at {member.address}, and no machine in the inventory has the "
        "cluster's data; keep it unchanged in the inventory, or shut it down to restore a backup to "
        "the new machines"
        for member in holders
        if member.name in running
    ]:
        raise errors.ConfigError(problems, hint="nothing was changed")
