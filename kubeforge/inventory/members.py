"""Records in the state which machines are in the cluster, even if the inventory no longer lists them.

A machine is recorded before its first change and dropped after its removal. Connection options come from the
remaining machines, because the record is shared through the control plane and nothing in it may be executed
on the admin host.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from kubeforge import errors
from kubeforge.inventory import hybrid, model, yaml_reader
from kubeforge.state import local as states

ROLES = ("control_plane", "etcd", "workers")


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A machine as of the last `up`. `own` marks a user's machine in a cloud cluster."""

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
        own=hybrid.is_outside_cloud(machine),
    )


def read(state: states.ClusterState) -> dict[str, Member]:
    """Return the cluster's machines by name.

    Raises: errors.StateError if the record is damaged.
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
    """Read the members from the generated Ansible inventory, for clusters that predate the record."""
    generated = state.ansible / "inventory.yml"
    if not generated.exists():
        return ()
    everything = yaml_reader.read(generated).value["all"]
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
    """Record the inventory's machines, keeping those that have not been removed yet."""
    _write(state, read(state) | {machine.name: of(inventory, machine) for machine in inventory.machines})


def leave(state: states.ClusterState, names: Collection[str]) -> None:
    _write(state, {name: member for name, member in read(state).items() if name not in names})


def machine(member: Member, inventory: model.Inventory) -> model.Machine:
    """Return a member as a machine, with the key, jump host and password of a similar remaining one."""
    alike = [one for one in inventory.machines if hybrid.is_outside_cloud(one) is member.own]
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
