"""Which machines are in the cluster, whatever the inventory says by now: a note in its state.

A machine is noted before anything is done to it, and forgotten once it has left. How it is reached is taken
from the machines that stay: the note travels by the control plane, and nothing in it must ever be run here.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from kubeforge import errors
from kubeforge.inventory import hybrid, model, source
from kubeforge.state import local as states

ROLES = ("control_plane", "etcd", "workers")


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A machine as the last `up` had it; `own`: one of the operator's beside those of a cloud."""

    name: str
    address: str
    groups: tuple[str, ...]
    roles: tuple[str, ...]
    host: str
    port: int = 22
    user: str = "root"
    size: str = ""
    own: bool = False


def of(inventory: model.Inventory, machine: model.Machine) -> Member:
    machines = {
        "control_plane": inventory.control_plane,
        "etcd": inventory.etcd,
        "workers": inventory.workers,
    }
    return Member(
        name=machine.name,
        address=machine.address,
        groups=machine.groups,
        roles=tuple(role for role in ROLES if machine in machines[role]),
        host=machine.ssh_host,
        port=machine.ssh_port,
        user=machine.ssh_user,
        size=machine.size,
        own=hybrid.is_own(machine),
    )


def read(state: states.ClusterState) -> dict[str, Member]:
    """Return the cluster's machines by name.

    Raises: errors.StateError when the note is damaged.
    """
    try:
        found = msgspec.json.decode(state.members.read_bytes(), type=tuple[Member, ...])
    except FileNotFoundError:
        found = _of_last_run(state)
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{state.members} is damaged: {error}", hint="fetch it again with: kubeforge state pull --force"
        ) from error
    return {member.name: member for member in found}


def _of_last_run(state: states.ClusterState) -> tuple[Member, ...]:
    """A cluster that is older than the note: Ansible's inventory has the same."""
    generated = state.ansible / "inventory.yml"
    if not generated.exists():
        return ()
    everything = source.read(generated).value["all"]
    groups = {name: set(group["hosts"]) for name, group in everything["children"].items()}
    return tuple(
        Member(
            name=name,
            address=host["kubeforge_address"],
            groups=tuple(group for group in model.GROUPS if name in groups.get(group, ())),
            roles=tuple(role for role in ROLES if name in groups.get(role, ())),
            host=str(host["ansible_host"]),
            port=int(host.get("ansible_port") or 22),
            user=str(host.get("ansible_user") or "root"),
        )
        for name, host in everything["hosts"].items()
    )


def _write(state: states.ClusterState, found: dict[str, Member]) -> None:
    text = msgspec.json.encode(sorted(found.values(), key=lambda member: member.name))
    states.write_atomic(state.members, msgspec.json.format(text) + b"\n")


def join(state: states.ClusterState, inventory: model.Inventory) -> None:
    """Note all machines of the inventory; those that have not left yet stay noted."""
    _write(state, read(state) | {machine.name: of(inventory, machine) for machine in inventory.machines})


def leave(state: states.ClusterState, names: Collection[str]) -> None:
    _write(state, {name: member for name, member in read(state).items() if name not in names})


def machine(member: Member, inventory: model.Inventory) -> model.Machine:
    """Return a member as a machine that is reached as one that stays: by its key, jump host and password."""
    alike = [one for one in inventory.machines if hybrid.is_own(one) is member.own]
    same = [one for one in alike if set(one.groups) & set(member.groups)]
    neighbour = next(iter(same or alike), None)
    variables = dict(neighbour.variables) if neighbour else {}
    own = {"ansible_host": member.host, "ansible_port": member.port, "ansible_user": member.user}
    return model.Machine(
        name=member.name,
        address=member.address,
        groups=member.groups,
        variables=variables | own,
        labels=hybrid.LABELS if member.own else {},
    )
