"""Removes machines: drains them, removes them from etcd and the API, and resets them.

An interrupted removal can be repeated, because a machine stays recorded as a member until the last step.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator, Sequence

import msgspec
import paramiko

from kubeforge import errors
from kubeforge.inventory import members, model
from kubeforge.operations.membership import etcd, quorum_check, removal_plan
from kubeforge.ssh import client as ssh
from kubeforge.stages.builtin_objects import drain, local_volume_cleanup
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.preflight import ownership
from kubeforge.stages.preflight import stage as preflight
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import identity
from kubeforge.state import local as states

RESET = "playbooks/reset.yml"
Progress = Callable[[str, str], None]


def find(
    inventory: model.Inventory, state: states.ClusterState, names: Sequence[str]
) -> tuple[members.Member, ...]:
    """Look up the members `names`.

    The inventory and the API cover machines that the state does not know, such as one that was removed while
    dead and came back.

    Raises: errors.ConfigError when one is not in the cluster.
    """
    present = members.read(state)
    if set(names) - set(present):
        known = {machine.name: members.of(inventory, machine) for machine in inventory.machines}
        present = drain.nodes(state) | known | present
    if missing := [name for name in names if name not in present]:
        raise errors.ConfigError(
            [f"{name} is not in the cluster" for name in missing],
            hint=f"its machines are {', '.join(sorted(present))}",
        )
    return tuple(present[name] for name in dict.fromkeys(names))


def remove_machines(
    inventory: model.Inventory,
    state: states.ClusterState,
    leaving: Sequence[members.Member],
    progress: Progress,
    *,
    force: bool = False,
    rejoining: Collection[str] = (),
    timeout: float = drain.DEADLINE,
) -> tuple[str, ...]:
    """Remove machines, control-plane ones one at a time, and return notes for the administrator.

    `inventory` says how to reach them. `force` does not wait for evictions. Machines that KubeForge created
    are deleted, unless they are `rejoining`.

    Raises: errors.VerifyError if etcd would lose quorum or pods are not evicted within `timeout` seconds.
    """
    holders = {member.name for member in removal_plan.data_holders(members.read(state))}
    if holders and holders <= {member.name for member in leaving}:
        raise errors.VerifyError(
            f"removing {', '.join(sorted(holders))} would lose all of the cluster's data",
            hint="to delete the whole cluster, run: kubeforge down",
        )
    controllers = [member for member in leaving if "control_plane" in member.roles or "etcd" in member.roles]
    others = [member for member in leaving if member not in controllers]
    if sum("etcd" in member.roles for member in controllers) > 1:
        with _connect_to_remaining_member(inventory, state, leaving) as (client, asked):
            controllers = quorum_check.dead_first(controllers, etcd.members(client, asked))
    provider = provisioning.provider(inventory, state)
    notes: list[str] = []
    for group in ([others] if others else []) + [[member] for member in controllers]:
        names = [member.name for member in group]
        with contextlib.ExitStack() as stack:
            member = group[0]
            voter = (
                stack.enter_context(_connect_to_remaining_member(inventory, state, leaving))
                if "etcd" in member.roles
                else None
            )
            if voter:
                etcd.check(*voter, member.name)
            if not force:
                drain.drain_all(inventory, state, names, progress, timeout=timeout, control_plane=True)
            if voter:
                progress(member.name, "leaving etcd")
                etcd.remove(*voter, member.name)
        made = [member.name for member in group if not member.own]
        deleted = [name for name in made if provider and name not in rejoining]
        wiped = [member for member in group if member.name not in deleted]
        notes += _wipe(inventory, state, wiped, progress, force=force)
        if provider and deleted:
            provider.retire(progress, deleted)
        notes += local_volume_cleanup.release(state, names)
        drain.delete_nodes(state, names)
        members.leave(state, names)
    return tuple(notes)


@contextlib.contextmanager
def _connect_to_remaining_member(
    inventory: model.Inventory, state: states.ClusterState, leaving: Sequence[members.Member]
) -> Iterator[tuple[paramiko.SSHClient, model.Machine]]:
    """Connect to a remaining etcd member.

    Raises: errors.VerifyError if none responds.
    """
    present, names = members.read(state), {member.name for member in leaving}
    staying = [
        machine
        for machine in inventory.etcd
        if machine.name not in names and machine.name in present and "etcd" in present[machine.name].roles
    ]
    problems = []
    for machine in staying:
        with contextlib.ExitStack() as stack:
            try:
                client = stack.enter_context(ssh.connect(machine, state.known_hosts))
                etcd.members(client, machine)  # its etcd may be down although SSH works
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


def _wipe(
    inventory: model.Inventory,
    state: states.ClusterState,
    leaving: Sequence[members.Member],
    progress: Progress,
    *,
    force: bool,
) -> list[str]:
    """Uninstall KubeForge from the machines, and return a note for each that was skipped.

    Raises: errors.ConvergeError if a reachable machine cannot be reset, unless `force` is set.
    """
    own = identity.own(state)
    machines, notes = [], []
    for member in leaving:
        machine = inventory.machine(member.name) or members.machine(member, inventory)
        try:
            fact = preflight.gather_facts(machine, state.known_hosts)
        except ssh.Unreachable as error:
            notes.append(
                f"{error}; KubeForge is still installed on it. If it comes back, run again: "
                f"kubeforge remove {member.name}"
            )
            continue
        if ownership.is_ours(fact, own):
            # The machine's own record of its roles is still valid after the cluster has dropped it.
            groups = tuple(fact.identity.role.split(", ")) if fact.identity else member.groups
            machines.append(msgspec.structs.replace(machine, groups=groups))
    if not machines:
        return notes
    names = {machine.name for machine in machines}
    everybody = (*(one for one in inventory.machines if one.name not in names), *machines)
    whole = msgspec.structs.replace(inventory, machines=everybody)
    converge.prepare(whole, state, {})
    arguments = ("--limit", ",".join(sorted(names)), "--skip-tags", "save")
    try:
        converge.play(whole, state, progress, playbook=RESET, log_name="reset", arguments=arguments)
    except errors.ConvergeError as error:
        if not force:
            raise
        notes.append(f"{error.message}; KubeForge is still installed on it")
    return notes
