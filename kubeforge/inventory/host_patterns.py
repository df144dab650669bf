"""Resolves Ansible's host patterns, such as `workers:!w1`, with Ansible's own code."""

lazy from ansible.errors import AnsibleError
lazy from ansible.inventory import manager
lazy from ansible.parsing.dataloader import DataLoader

from kubeforge import errors
from kubeforge.inventory import model


def resolve_host_pattern(inventory: model.Inventory, pattern: str, option: str = "--limit") -> frozenset[str]:
    """Return the names of the machines that match. Errors name the `option`.

    Raises: errors.UsageError if a part of the pattern or all of it matches nothing.
    """
    hosts = manager.InventoryManager(DataLoader(), parse=False)
    groups = {name: getattr(inventory, name) for name in (*model.GROUPS, "cluster")}
    groups |= {
        name: inventory.machines_in_group(name)
        for machine in inventory.machines
        for name in machine.groups
        if name not in groups
    }
    for group, machines in groups.items():
        hosts.add_group(group)
        for machine in machines:
            hosts.add_host(machine.name, group)
    hosts.reconcile_inventory()
    hint = f"use the names of machines, or the groups {', '.join(name for name in groups if groups[name])}"
    try:
        for subpattern in manager.split_host_pattern(pattern):
            name = subpattern.lstrip("!&")
            if not name.startswith("@") and not hosts._match_list(
                [*hosts.hosts, *hosts.groups], hosts._split_subscript(name)[0]
            ):
                raise errors.UsageError(f"{option}: {name!r} matches no machine or group", hint=hint)
        hosts.subset(pattern)
        names = frozenset(host.name for host in hosts.get_hosts()) if pattern.strip() else frozenset()
    except AnsibleError as error:
        raise errors.UsageError(f"{option}: {error}", hint=hint) from error
    if not names:
        raise errors.UsageError(f"{option} {pattern!r} leaves no machine", hint=hint)
    return names
