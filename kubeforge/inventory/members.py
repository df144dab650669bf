"""Records in the state which machines are in the cluster, even if the inventory no longer lists them.

A machine is recorded before its first change and dropped after its removal. Connection options come from the
remaining machines, because the record is shared through the control plane and nothing in it may be executed
on the admin host.
"""

from collections.abc import Collection

import msgspec

from kubeforge import errors
from kubeforge.inventory import connection, hybrid, model, this_computer, yaml_reader
from kubeforge.state import local as states

ROLES = ("control_plane", "etcd", "workers")


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A machine as of the last `up`. `own` marks a user's machine in a cloud cluster.

    `local` marks the machine that was the admin host. `second` is its address in the second IP family.
    `is_moving` means that `address` is new, and some services may still have the previous one.
    """

    name: str
    address: str
    groups: tuple[str, ...]
    roles: tuple[str, ...]
    host: str
    port: int = 22
    user: str = "root"
    size: str = ""
    own: bool = False
    local: bool = False
    host_key_alias: str = ""
    second: str = ""
    is_moving: bool = False


def from_machine(inventory: model.Inventory, machine: model.Machine) -> Member:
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
        local=machine.is_admin_host,
        host_key_alias=connection.host_key_alias(machine),
        second=machine.second,
    )


def read(state: states.ClusterState) -> dict[str, Member]:
    """Return the cluster's machines by name.

    Raises: errors.StateError if the record is damaged.
    """
    try:
        members = msgspec.json.decode(state.members_file.read_bytes(), type=tuple[Member, ...])
    except FileNotFoundError:
        members = _read_from_generated_inventory(state)
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{state.members_file} is damaged: {error}",
            hint="fetch it again with: kubeforge state pull --force",
        ) from error
    return {member.name: member for member in members}


def _read_from_generated_inventory(state: states.ClusterState) -> tuple[Member, ...]:
    """Read the members from the generated Ansible inventory, for clusters that predate the record."""
    generated_path = state.ansible_dir / "inventory.yml"
    if not generated_path.exists():
        return ()
    all_group = yaml_reader.read(generated_path).value["all"]
    groups = {name: set(group["hosts"]) for name, group in all_group["children"].items()}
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
        for name, host in all_group["hosts"].items()
    )


def _write_members(state: states.ClusterState, by_name: dict[str, Member]) -> None:
    text = msgspec.json.encode(sorted(by_name.values(), key=lambda member: member.name))
    states.write_atomic(state.members_file, msgspec.json.format(text) + b"\n")


def record_members(state: states.ClusterState, inventory: model.Inventory) -> None:
    """Record the inventory's machines, keeping those that have not been removed yet."""
    recorded = read(state)
    for machine in inventory.machines:
        is_moving = machine.name in recorded and recorded[machine.name].is_moving
        recorded[machine.name] = msgspec.structs.replace(
            from_machine(inventory, machine), is_moving=is_moving
        )
    _write_members(state, recorded)


def record_moves(state: states.ClusterState, inventory: model.Inventory, names: Collection[str]) -> None:
    """Record the new addresses of the members `names`. Their roles change later."""
    recorded = read(state)
    for machine in inventory.machines:
        if machine.name in names:
            old = recorded[machine.name]
            recorded[machine.name] = msgspec.structs.replace(
                from_machine(inventory, machine), groups=old.groups, roles=old.roles, is_moving=True
            )
    _write_members(state, recorded)


def finish_moves(state: states.ClusterState, names: Collection[str]) -> None:
    recorded = read(state)
    finished = {name: msgspec.structs.replace(recorded[name], is_moving=False) for name in names}
    _write_members(state, recorded | finished)


def forget_second_addresses(state: states.ClusterState, names: Collection[str]) -> None:
    """Let machines that were recreated report their second address again."""
    recorded = read(state)
    if outdated := [member for member in recorded.values() if member.name in names and member.second]:
        _write_members(
            state, recorded | {item.name: msgspec.structs.replace(item, second="") for item in outdated}
        )


def remove_members(state: states.ClusterState, names: Collection[str]) -> None:
    _write_members(state, {name: member for name, member in read(state).items() if name not in names})


def _is_this_computer(member: Member) -> bool:
    try:
        return member.address in this_computer.addresses()
    except OSError:
        return False  # It was a Linux machine that had the program, so this is another computer.


def to_machine(member: Member, inventory: model.Inventory) -> model.Machine:
    """Return a member as a machine, with the key, jump host and password of a similar remaining one."""
    # The admin host's variables would make us reset this computer instead of the member.
    remote_machines = [item for item in inventory.machines if not item.is_admin_host]
    similar_machines = [item for item in remote_machines if hybrid.is_outside_cloud(item) is member.own]
    same_role_machines = [item for item in similar_machines if set(item.groups) & set(member.groups)]
    similar_machine = next(iter(same_role_machines or similar_machines), None)
    variables = dict(similar_machine.variables) if similar_machine else {}
    connection_vars = {"ansible_host": member.host, "ansible_port": member.port, "ansible_user": member.user}
    if member.local and _is_this_computer(member):
        variables = {"ansible_connection": "local"}
        connection_vars["ansible_user"] = this_computer.user()
    elif not similar_machine and not member.own:
        # A single node has lost its last worker, whose key and jump host were probably set for all hosts.
        inherited = next((item.variables for item in inventory.machines), {})
        variables = {name: value for name, value in inherited.items() if name != "ansible_connection"}
    return model.Machine(
        name=member.name,
        address=member.address,
        groups=member.groups,
        variables=connection.with_host_key_alias(variables, member.host_key_alias) | connection_vars,
        labels=hybrid.LABELS if member.own else {},
    )
