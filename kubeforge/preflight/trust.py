"""Decides what each machine's facts may say. No I/O.

Root on a machine can report anything. So a machine describes only itself and the services of its roles, and
facts about the cluster come from the control plane. A worker that disagrees has drifted, and `up` repairs it.
"""

from collections.abc import Collection, Mapping

import msgspec

from kubeforge.inventory import members, model
from kubeforge.preflight import api_address, facts

_CONTROL_PLANE_PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")


def restrict_to_roles(
    inventory: model.Inventory,
    facts_by_name: Mapping[str, facts.Facts],
    recorded: Mapping[str, members.Member],
) -> dict[str, facts.Facts]:
    """Drop each machine's facts about roles that it has neither in the inventory nor as `recorded`."""
    roles = {name: {*member.roles, *member.groups} for name, member in recorded.items()}
    for role, machines in (
        ("control_plane", inventory.control_plane),
        ("etcd", inventory.etcd),
        ("load_balancer", inventory.load_balancer),
    ):
        for machine in machines:
            roles.setdefault(machine.name, set()).add(role)
    return {name: _restrict(found, roles.get(name, ())) for name, found in facts_by_name.items()}


def _restrict(found: facts.Facts, roles: Collection[str]) -> facts.Facts:
    if "control_plane" in roles:
        return found
    foreign_programs = (*_CONTROL_PLANE_PROGRAMS, *(() if "etcd" in roles else ("etcd",)))
    is_load_balancer = "load_balancer" in roles
    return msgspec.structs.replace(
        found,
        flags={},
        network_plugin="",
        has_sqlite_data=False,
        datastore=None,
        api=msgspec.structs.replace(found.api, url="") if is_load_balancer else api_address.ApiAddress(),
        settings=tuple(file for file in found.settings if file.what not in foreign_programs),
        programs={name: item for name, item in found.programs.items() if name not in foreign_programs},
    )


def of_control_plane(
    inventory: model.Inventory, facts_by_name: Mapping[str, facts.Facts]
) -> dict[str, facts.Facts]:
    """Return the facts of the control-plane machines."""
    names = {machine.name for machine in inventory.control_plane}
    return {name: found for name, found in facts_by_name.items() if name in names}


def only_workers(inventory: model.Inventory, names: Collection[str]) -> bool:
    """Return whether none of these machines has another role than that of a worker."""
    others = (*inventory.control_plane, *inventory.etcd, *inventory.load_balancer)
    return not {machine.name for machine in others} & set(names)
