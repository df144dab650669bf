"""Finds each machine's address in the second IP family, if the inventory does not have it. No I/O.

The other machines' firewalls admit that address, and the machine's certificates may name it. So a machine
reports it only when it joins, and cannot take one that is in use.
"""

import collections
import ipaddress
from collections.abc import Iterator, Mapping

from control_plane.api.validation_names import canonical_ip
from kubeforge.inventory import members, model
from kubeforge.preflight import facts, trust


def choose(machine: model.Machine, found: facts.Facts, recorded: Mapping[str, members.Member]) -> str:
    """Return the address from the inventory, or else from the record, or else from the machine."""
    return machine.second or _recorded_address(machine, recorded) or found.beside.get(machine.address, "")


def _recorded_address(machine: model.Machine, recorded: Mapping[str, members.Member]) -> str:
    member = recorded.get(machine.name)
    return member.second if member and member.address == machine.address else ""


def find_problems(
    inventory: model.Inventory,
    facts_by_name: Mapping[str, facts.Facts],
    recorded: Mapping[str, members.Member],
) -> Iterator[str]:
    """Yield an error for each machine that has lost its recorded address, or reports an unusable one."""
    settings = inventory.settings
    if settings.pod_cidr.second is None:
        return
    machines = [machine for machine in inventory.machines if machine.name in facts_by_name]
    # A machine that does not respond keeps its addresses.
    chosen = {
        machine.name: choose(machine, facts_by_name.get(machine.name, facts.Facts()), recorded)
        for machine in inventory.machines
    }
    in_use = (*chosen.values(), *(machine.address for machine in inventory.machines), settings.api.vip or "")
    uses = collections.Counter(canonical_ip(str(address)) for address in in_use)
    api_addresses = {canonical_ip(name) for name in (settings.api.host, *settings.api.extra_sans) if name}
    for machine in machines:
        address, found = chosen[machine.name], facts_by_name[machine.name]
        if machine.second or not address:
            continue
        remedy = f"set kubeforge_address: {machine.address},ADDRESS with its address in the other IP family"
        if _recorded_address(machine, recorded):
            if (":" in canonical_ip(address)) == (":" in machine.address):
                yield f"{machine.name}: its recorded second address {address} cannot be a machine's; {remedy}"
            elif found.addresses and address not in found.addresses:
                yield f"{machine.name}: no interface has its second address {address} any more; {remedy}"
            continue
        parsed = ipaddress.ip_address(address)
        is_virtual = parsed in settings.pod_cidr or parsed in settings.service_cidr
        is_taken = uses[address] > 1 or (
            address in api_addresses and trust.only_workers(inventory, [machine.name])
        )
        if is_taken or is_virtual or parsed.is_loopback or parsed.is_unspecified:
            yield f"{machine.name}: it reports the second address {address}, which has another use; {remedy}"
