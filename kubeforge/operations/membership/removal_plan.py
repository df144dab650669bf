"""Decides which machines must be removed, and whether that is safe. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from kubeforge.inventory import clouds, members, model

Members = Mapping[str, members.Member]


class Removals(msgspec.Struct, frozen=True, kw_only=True):
    """The machines to remove.

    `gone` are no longer in the inventory. `changed` have new roles or a new address, so they are removed and
    join again.
    """

    gone: tuple[members.Member, ...] = ()
    changed: tuple[members.Member, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.gone or self.changed)

    @property
    def all_members(self) -> tuple[members.Member, ...]:
        return (*self.gone, *self.changed)


def find_removals(inventory: model.Inventory, current: Members) -> Removals:
    """Compare the inventory with the members. In a cloud, the provider tracks the workers."""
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
            and _must_rejoin(member, desired_members[name], current)
        ):
            changed_members.append(member)
    return Removals(gone=tuple(removed_members), changed=tuple(changed_members))


def split_before_and_after_converge(
    inventory: model.Inventory, current: Members
) -> tuple[tuple[members.Member, ...], tuple[members.Member, ...]]:
    """Return the machines to remove before converging, and those to remove afterwards.

    etcd members are removed before new ones join, as etcd recommends. If nodes join in the same run, workers
    are removed last, so that their pods can move there.
    """
    removals = find_removals(inventory, current)
    has_new_machines = any(machine.name not in current for machine in inventory.cluster)
    deferred_members = tuple(
        member for member in removals.gone if has_new_machines and member.roles == ("workers",)
    )
    return tuple(
        member for member in removals.all_members if member not in deferred_members
    ), deferred_members


def _must_rejoin(old_member: members.Member, new_member: members.Member, current_members: Members) -> bool:
    if set(old_member.roles) - set(new_member.roles):
        return True
    # A sole control-plane machine holds all data, so it changes its address in place.
    is_only_control_plane = [
        member for member in current_members.values() if "control_plane" in member.roles
    ] == [old_member]
    return old_member.address != new_member.address and not is_only_control_plane


def describe_removal(member: members.Member, inventory: model.Inventory) -> str:
    """Say in a few words what `up` does to a machine that leaves."""
    new_machine = inventory.find_machine(member.name)
    if new_machine is None and clouds.is_cloud_provider(inventory.settings) and not member.own:
        return "leaves the cluster: the settings no longer include it"
    if new_machine is None:
        return "leaves the cluster: it is no longer in the inventory"
    new_member = members.from_machine(inventory, new_machine)
    if member.address != new_member.address:
        return f"leaves and rejoins: its address changed from {member.address} to {new_member.address}"
    return (
        "leaves and rejoins: its role changed from "
        f"{', '.join(member.roles)} to {', '.join(new_member.roles)}"
    )


def removal_problems(inventory: model.Inventory, current: Members) -> list[str]:
    """Return why the inventory's removals are invalid, regardless of the machines' health."""
    removals = find_removals(inventory, current)
    lines = []
    holders = {member.name for member in datastore_members(current)}
    to_remove = {member.name for member in removals.all_members}
    if holders and holders <= to_remove:
        lines.append(
            f"{', '.join(sorted(holders))}: every machine with the cluster's data would be removed; "
            "keep one of them unchanged in the inventory, and change it in a separate run"
        )
    controllers = [member for member in removals.changed if "control_plane" in member.roles]
    if len(controllers) > 1:
        names = ", ".join(member.name for member in controllers)
        lines.append(
            f"{names}: only one control-plane machine at a time can change its role or address; "
            "revert all but one, run up, and then continue with the next"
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
    is_growing = (
        len(holders) == 1 and len(inventory.etcd) > 1 and not clouds.is_cloud_provider(inventory.settings)
    )
    for member in datastore_members(current) if is_growing else ():
        new_machine = inventory.find_machine(member.name)
        if new_machine and new_machine.address != member.address and member.name not in to_remove:
            lines.append(
                f"{member.name}: the only machine with the cluster's data cannot change its address while "
                "etcd members are added; run up with the new address first, then add them"
            )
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
    for machine in inventory.machines:
        if machine.name not in current:
            yield f"{machine.name} is in the inventory but not in the cluster; `kubeforge up` adds it."
    for name in nodes:
        if name not in current and not inventory.find_machine(name):
            yield f"{name} is a node that KubeForge did not add; `kubeforge remove {name}` removes it."
