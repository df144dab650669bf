"""Decides which machines move or must be removed, and whether that is safe. No I/O."""

from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from kubeforge.inventory import clouds, members, model

type Members = Mapping[str, members.Member]
_IF_LOST = "; if they are lost, run kubeforge restore FILE, or kubeforge up --start-empty"


class Removals(msgspec.Struct, frozen=True, kw_only=True):
    """The machines to remove.

    `gone` are no longer in the inventory. `changed` have lost a role or were replaced by a new machine at
    another address, so they are removed and join again.
    """

    gone: tuple[members.Member, ...] = ()
    changed: tuple[members.Member, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.gone or self.changed)

    @property
    def all_members(self) -> tuple[members.Member, ...]:
        return (*self.gone, *self.changed)


def find_removals(inventory: model.Inventory, current: Members, replaced: Collection[str] = ()) -> Removals:
    """Compare the inventory with the members. In a cloud, the provider tracks the workers.

    Only the machines can show which members are `replaced`; see `recognition`.
    """
    desired_members = {
        machine.name: members.from_machine(inventory, machine) for machine in inventory.machines
    }
    by_cloud = clouds.is_cloud_provider(inventory.settings)
    removed_members, changed_members = [], []
    for name, member in current.items():
        is_user_provided = member.own or not by_cloud
        if name not in desired_members and (is_user_provided or "control_plane" in member.roles):
            removed_members.append(member)
        elif (
            name in desired_members
            and is_user_provided
            and (name in replaced or set(member.roles) - set(desired_members[name].roles))
        ):
            changed_members.append(member)
    return Removals(gone=tuple(removed_members), changed=tuple(changed_members))


def with_new_address(inventory: model.Inventory, current: Members) -> tuple[members.Member, ...]:
    """Return the members that the inventory lists at another address. A cloud's machines never move."""
    by_cloud = clouds.is_cloud_provider(inventory.settings)
    return tuple(
        member
        for machine in inventory.machines
        if (member := current.get(machine.name))
        and member.address != machine.address
        and (member.own or not by_cloud)
    )


def find_moves(
    inventory: model.Inventory, current: Members, replaced: Collection[str] = ()
) -> tuple[members.Member, ...]:
    """Return the members that change their address in place, including those of an interrupted run."""
    leaving = {member.name for member in find_removals(inventory, current, replaced).all_members}
    moving = {member.name for member in with_new_address(inventory, current)}
    return tuple(
        member
        for name, member in current.items()
        if (member.is_moving or name in moving) and name not in leaving
    )


def _moves_api(moves: Iterable[members.Member]) -> bool:
    """Return whether the API may be unavailable until these members have moved."""
    return any(member.roles != ("workers",) or "load_balancer" in member.groups for member in moves)


def split_before_and_after_converge(
    inventory: model.Inventory, current: Members, replaced: Collection[str] = ()
) -> tuple[tuple[members.Member, ...], tuple[members.Member, ...]]:
    """Return the machines to remove before converging, and those to remove afterwards.

    etcd members are removed before new ones join, as etcd recommends. If nodes join or move in the same run,
    workers are removed last, so that their pods can go there. No machine is removed while the API moves:
    a new one then takes a `replaced` member's place as it would at the same address.
    """
    removals, moves = find_removals(inventory, current, replaced), find_moves(inventory, current, replaced)
    has_new_nodes = bool(moves) or any(machine.name not in current for machine in inventory.cluster)
    deferred_members = tuple(
        member
        for member in removals.gone
        if _moves_api(moves) or (has_new_nodes and member.roles == ("workers",))
    )
    early_members = (member for member in removals.all_members if member not in deferred_members)
    return () if _moves_api(moves) else tuple(early_members), deferred_members


def describe_move(member: members.Member, inventory: model.Inventory) -> str:
    """Say in a few words what `up` does to a member that has a new address."""
    machine = inventory.find_machine(member.name)
    if machine is None or machine.address == member.address:
        return f"finishes its move to {member.address}"
    return f"moves from {member.address} to {machine.address}, and keeps its data"


def describe_removal(member: members.Member, inventory: model.Inventory) -> str:
    """Say in a few words what `up` does to a machine that leaves."""
    new_machine = inventory.find_machine(member.name)
    if new_machine is None and clouds.is_cloud_provider(inventory.settings) and not member.own:
        return "leaves the cluster: the settings no longer include it"
    if new_machine is None:
        return "leaves the cluster: it is no longer in the inventory"
    new_member = members.from_machine(inventory, new_machine)
    if set(member.roles) <= set(new_member.roles):
        return (
            f"leaves and rejoins: the machine at {new_member.address} is a new one, and replaces the one at "
            f"{member.address}"
        )
    return (
        "leaves and rejoins: its role changed from "
        f"{', '.join(member.roles)} to {', '.join(new_member.roles)}"
    )


def removal_problems(
    inventory: model.Inventory, current: Members, replaced: Collection[str] = ()
) -> list[str]:
    """Return why the inventory's removals are invalid, regardless of the machines' health."""
    removals = find_removals(inventory, current, replaced)
    lines = []
    holders = {member.name for member in datastore_members(current)}
    to_remove = {member.name for member in removals.all_members}
    if holders and holders <= to_remove:
        lines.append(
            f"{', '.join(sorted(holders))}: every machine with the cluster's data would be removed; "
            "keep one of them unchanged in the inventory, and change it in a separate run"
            + ("" if holders & {member.name for member in removals.changed} else _IF_LOST)
        )
    controllers = [member for member in removals.changed if "control_plane" in member.roles]
    role_changes = find_removals(inventory, current).changed
    # Lost machines cannot be put back, so several can be replaced at once.
    if len(controllers) > 1 and any(member in role_changes for member in controllers):
        names = ", ".join(member.name for member in controllers)
        lines.append(
            f"{names}: only one control-plane machine at a time can change its role; "
            "revert the other changes, run up, and then continue with the next"
        )
    for member in removals.changed:
        new_machine = inventory.find_machine(member.name)
        if (
            new_machine
            and "control_plane" in new_machine.groups
            and "etcd" in set(member.roles) - set(members.from_machine(inventory, new_machine).roles)
        ):
            lines.append(
                f"{member.name}: stacked etcd cannot move to dedicated machines; remove the group etcd"
            )
    moves = find_moves(inventory, current, replaced)
    if _moves_api(moves):
        lines += [
            f"{member.name}: its role cannot change while the control plane changes addresses; run up with "
            "the new addresses first, then change it"
            for member in role_changes
        ]
    lines += [
        f"{member.name}: the only machine with the cluster's data cannot change its address while etcd "
        "members are added; run up with the new address first, then add them"
        for member in moves
        if holders == {member.name} and len(inventory.etcd) > 1
    ]
    names_by_address = {machine.address: machine.name for machine in inventory.machines}
    for member in removals.gone:
        if (name := names_by_address.get(member.address)) and name not in current:
            lines.append(
                f"{name}: its address belongs to {member.name}, which is in the cluster; to rename "
                f"the machine, first run: kubeforge remove {member.name}"
            )
    return lines


def datastore_members(current: Members) -> tuple[members.Member, ...]:
    """Return the etcd members, or the machine with the embedded datastore if there are none."""
    etcd = tuple(member for member in current.values() if "etcd" in member.roles)
    return etcd or tuple(member for member in current.values() if "control_plane" in member.roles)


def membership_differences(
    inventory: model.Inventory, current: Members, nodes: Iterable[str]
) -> Iterator[str]:
    """Yield each difference between the inventory's and the cluster's machines, with its fix."""
    if clouds.is_cloud_provider(inventory.settings):
        return
    for member in find_removals(inventory, current).all_members:
        yield f"{member.name} {describe_removal(member, inventory)}; `kubeforge up` does that."
    for member in find_moves(inventory, current):
        yield f"{member.name} {describe_move(member, inventory)}; `kubeforge up` does that."
    for machine in inventory.machines:
        if machine.name not in current:
            yield f"{machine.name} is in the inventory but not in the cluster; `kubeforge up` adds it."
    for name in nodes:
        if name not in current and not inventory.find_machine(name):
            yield f"{name} is a node that KubeForge did not add; `kubeforge remove {name}` removes it."
