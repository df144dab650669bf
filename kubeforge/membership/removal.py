"""Removes machines: drains them, revokes their credentials, removes them from the cluster, and resets them.

An interrupted removal can be repeated, because a machine stays recorded as a member until the last step.
"""

import contextlib
from collections.abc import Callable, Collection, Iterator, Sequence

import msgspec
import paramiko

from kubeforge import errors
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.converge import playbooks
from kubeforge.destruction import losses
from kubeforge.destruction import machines as destruction
from kubeforge.inventory import members, model
from kubeforge.membership import credentials, etcd, quorum_check, removal_plan
from kubeforge.preflight import inspection, kubelet_certificates, ownership
from kubeforge.providers import provisioning
from kubeforge.ssh import client as ssh
from kubeforge.state import identity, journal, revocations
from kubeforge.state import local as states
from kubeforge.workloads import drain

type Progress = Callable[[str, str], None]


def already_removed(
    inventory: model.Inventory, state: states.ClusterState, names: Sequence[str]
) -> list[str]:
    """Return those of `names` whose removal is recorded, and of which nothing is left."""
    recorded, current_members = revocations.read(state), members.read(state)
    removed_names = [
        name
        for name in names
        if name in recorded and recorded[name].is_removed
        if name not in current_members and not inventory.find_machine(name)
    ]
    nodes = drain.list_node_members(state) if removed_names else {}
    return [name for name in removed_names if name not in nodes]


def find_members(
    inventory: model.Inventory, state: states.ClusterState, names: Sequence[str]
) -> tuple[members.Member, ...]:
    """Look up the members `names`.

    The inventory and the API cover machines that the state does not know, such as one that was removed while
    dead and came back.

    Raises: errors.ConfigError when one is not in the cluster.
    """
    current_members = members.read(state)
    if set(names) - set(current_members):
        inventory_members = {
            machine.name: members.from_machine(inventory, machine) for machine in inventory.machines
        }
        current_members = drain.list_node_members(state) | inventory_members | current_members
    if missing_names := [name for name in names if name not in current_members]:
        raise errors.ConfigError(
            [f"{name} is not in the cluster" for name in missing_names],
            hint=f"its machines are {', '.join(sorted(current_members))}",
        )
    return tuple(current_members[name] for name in dict.fromkeys(names))


def require_remaining_datastore(state: states.ClusterState, to_remove: Sequence[members.Member]) -> None:
    """Raise errors.VerifyError if no machine with the cluster's data would remain."""
    holders = {member.name for member in removal_plan.datastore_members(members.read(state))}
    if holders and holders <= {member.name for member in to_remove}:
        raise errors.VerifyError(
            f"removing {', '.join(sorted(holders))} would lose all of the cluster's data",
            hint="to delete the whole cluster, run: kubeforge down",
        )


def require_quorum(
    inventory: model.Inventory, state: states.ClusterState, to_remove: Sequence[members.Member]
) -> None:
    """Raise errors.VerifyError if not even the first of these machines can leave etcd."""
    require_remaining_datastore(state, to_remove)
    if voters := [member for member in to_remove if "etcd" in member.roles]:
        with _connect_to_remaining_member(inventory, state, to_remove) as (client, machine):
            first = quorum_check.sort_unhealthy_first(voters, etcd.list_members(client, machine))[0]
            etcd.check(client, machine, first.name)


def remove_machines(
    inventory: model.Inventory,
    state: states.ClusterState,
    to_remove: Sequence[members.Member],
    progress: Progress,
    consent: Consent = NO_CONSENT,
    *,
    rejoining: Collection[str] = (),
    timeout: float = drain.TIMEOUT_SECONDS,
    after_drain: Callable[[], None] = lambda: None,
) -> tuple[str, ...]:
    """Remove machines, control-plane ones one at a time, and return notes for the administrator.

    `inventory` says how to reach them. A forced removal does not wait for evictions. Machines that KubeForge
    created are deleted, unless they are `rejoining`. `after_drain` is the last chance to save their data.

    Raises: errors.VerifyError if etcd would lose quorum, pods are not evicted within `timeout` seconds, or
    the API does not record the revocation; data_loss.Refused.
    """
    if to_remove and state.command != "restore":  # That has decided whether it can wait.
        journal.require_allowed(state, journal.MACHINE_REMOVAL)
    require_remaining_datastore(state, to_remove)
    controllers = [
        member for member in to_remove if "control_plane" in member.roles or "etcd" in member.roles
    ]
    other_members = [member for member in to_remove if member not in controllers]
    if sum("etcd" in member.roles for member in controllers) > 1:
        with _connect_to_remaining_member(inventory, state, to_remove) as (client, etcd_machine):
            controllers = quorum_check.sort_unhealthy_first(
                controllers, etcd.list_members(client, etcd_machine)
            )
    provider, force = provisioning.provider(inventory, state), consent.force
    warnings: list[str] = []
    for group in ([other_members] if other_members else []) + [[member] for member in controllers]:
        names = [member.name for member in group]
        with contextlib.ExitStack() as stack:
            member = group[0]
            voter_connection = (
                stack.enter_context(_connect_to_remaining_member(inventory, state, to_remove))
                if "etcd" in member.roles
                else None
            )
            if voter_connection:
                etcd.check(*voter_connection, member.name)
            journal.record_removal(state, (*journal.removing(state), *names))
            if not force:
                drain.drain_nodes(
                    state,
                    names,
                    progress,
                    consent,
                    timeout=timeout,
                    control_plane=True,
                    nodes_return=set(names) <= set(rejoining),
                )
            after_drain()
            if force:  # The machine may be compromised, so this waits for no consent.
                warnings += credentials.revoke(inventory, state, names, force=True)
            departures = [
                losses.departure_of(inventory, item, rejoins=item.name in rejoining) for item in group
            ]
            clearance = destruction.clear(inventory, state, departures, progress, consent)
            warnings += clearance.warnings
            if not force:  # The drain needs the kubelets, and so would a move of volumes after a refusal.
                warnings += credentials.revoke(inventory, state, names)
            if voter_connection:
                progress(member.name, "leaving etcd")
                etcd.remove(*voter_connection, member.name)
        wiped = [item for item, fate in zip(group, departures, strict=True) if not fate.loses_disks]
        warnings += _reset_machines(inventory, state, wiped, clearance, progress, force=force)
        if provider:
            destruction.delete(provider, clearance, progress)
        warnings += destruction.delete_volume_objects(state, clearance)
        drain.delete_nodes(state, names)
        members.remove_members(state, names)
    journal.record_removal(state, members.read(state).keys() & journal.removing(state))
    return tuple(warnings)


@contextlib.contextmanager
def _connect_to_remaining_member(
    inventory: model.Inventory, state: states.ClusterState, to_remove: Sequence[members.Member]
) -> Iterator[tuple[paramiko.SSHClient, model.Machine]]:
    """Connect to a remaining etcd member.

    Raises: errors.VerifyError if none responds.
    """
    current_members, names = members.read(state), {member.name for member in to_remove}
    remaining_machines = [
        machine
        for machine in inventory.etcd
        if machine.name not in names
        and machine.name in current_members
        and "etcd" in current_members[machine.name].roles
    ]
    problems = []
    for machine in remaining_machines:
        with contextlib.ExitStack() as stack:
            try:
                client = stack.enter_context(ssh.connect(machine, state.known_hosts))
                etcd.list_members(client, machine)  # its etcd may be down although SSH works
            except (ssh.Unreachable, errors.VerifyError) as error:
                problems.append(str(error))
                continue
            yield client, machine
            return
    raise errors.VerifyError(
        "\n".join(problems) or "no etcd member would remain, so the cluster's data would be lost",
        hint="an etcd member can be removed only while a remaining member is reachable; "
        "if quorum is lost, bring machines back, or run: kubeforge recover-etcd",
    )


def _reset_machines(
    inventory: model.Inventory,
    state: states.ClusterState,
    to_remove: Sequence[members.Member],
    clearance: destruction.Clearance,
    progress: Progress,
    *,
    force: bool,
) -> list[str]:
    """Uninstall KubeForge from the machines, and return a note for each that was skipped.

    Raises: errors.ConvergeError if a reachable machine cannot be reset, unless `force` is set.
    """
    fingerprint = identity.cluster_fingerprint(state)
    machines, warnings, recorded = [], [], members.read(state)
    for member in to_remove:
        machine = inventory.find_machine(member.name) or members.to_machine(member, inventory)
        try:
            machine_facts = inspection.gather_facts(machine, state.known_hosts)
        except ssh.Unreachable as error:
            warnings.append(
                f"{error}; KubeForge is still installed on it. If it comes back, run again: "
                f"kubeforge remove {member.name}"
            )
            continue
        # The address of an unrecorded Node comes from its kubelet, and may be another machine's.
        is_known = member.name in recorded or inventory.find_machine(member.name)
        node = kubelet_certificates.node_name(machine_facts)
        other = next((item.name for item in inventory.machines if item.address == machine.address), "")
        if is_known and (owners := {node, other} & recorded.keys() - {member.name}):
            warnings.append(f"{member.name} was not reset, because {min(owners)} has its address now")
        elif not is_known and node != member.name:
            warnings.append(
                f"{member.name} was not reset, because the machine at {machine.ssh_host} has no kubelet "
                "certificate for that Node"
            )
        elif ownership.belongs_to_cluster(machine_facts, fingerprint):
            # The machine's own record of its roles is still valid after the cluster has dropped it.
            reported = machine_facts.identity.role.split(", ") if machine_facts.identity else []
            groups = tuple(group for group in reported if group in model.GROUPS) or member.groups
            machines.append(msgspec.structs.replace(machine, groups=groups))
    if not machines:
        return warnings
    names = {machine.name for machine in machines}
    all_machines = (*(machine for machine in inventory.machines if machine.name not in names), *machines)
    full_inventory = msgspec.structs.replace(inventory, machines=all_machines)
    try:
        # The machines have named their roles themselves, so only this run may see them.
        with playbooks.temporary_inventory(full_inventory, state) as file:
            destruction.reset(full_inventory, state, clearance, sorted(names), progress, file)
    except errors.ConvergeError as error:
        if not force:
            raise
        warnings.append(f"{error.message}; KubeForge is still installed on it")
    return warnings
