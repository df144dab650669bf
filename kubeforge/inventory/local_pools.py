"""The machines of `local.pools` or `libvirt.pools`, with their addresses; pure."""

import itertools
from collections.abc import Iterator, Mapping, Sequence

from kubeforge.config import families, local_machines, schema
from kubeforge.inventory import clouds, members, model


def planned_machines(
    settings: schema.ClusterSettings, hosts: Sequence[model.Machine], present: Mapping[str, members.Member]
) -> tuple[model.Machine, ...]:
    """Return the machines that the pools add to the inventory's `hosts`.

    A pool keeps its existing machines that still match, lowest numbers first. New ones get free numbers and
    addresses.

    Raises: ValueError when the network has no address left.
    """
    free_addresses = _free_addresses(settings, hosts, present)
    host_names = {host.name for host in hosts}
    machines = []
    for pool in settings.hosted_settings.pools:
        for name in _pool_machine_names(pool, host_names, present):
            address = present[name].address if name in present else next(free_addresses, "")
            if not address:
                addresses = settings.libvirt.pool_addresses or settings.hosted_settings.network
                raise ValueError(f"{addresses} has no address left for pool {pool.name}")
            machines.append(
                model.Machine(
                    name=name,
                    address=address,
                    groups=("workers",),
                    labels={clouds.POOL_LABEL: pool.name, **pool.labels},
                    taints=pool.taints or None,
                    size=pool.size,
                    kubelet=pool.kubelet,
                )
            )
    return tuple(machines)


def _pool_machine_names(
    pool: local_machines.LocalPool, host_names: set[str], existing_members: Mapping[str, members.Member]
) -> list[str]:
    by_number = {
        int(number): member
        for name, member in existing_members.items()
        if name not in host_names and (number := name.removeprefix(f"{pool.name}-")).isdecimal()
    }
    numbers = [
        number
        for number, member in sorted(by_number.items())
        if member.size == pool.size and member.name not in pool.without
    ][: pool.count]
    excluded_names = host_names | set(pool.without)
    new = (
        number
        for number in itertools.count(1)
        if number not in by_number and f"{pool.name}-{number}" not in excluded_names
    )
    numbers += itertools.islice(new, pool.count - len(numbers))
    return [f"{pool.name}-{number}" for number in sorted(numbers)]


def _free_addresses(
    settings: schema.ClusterSettings,
    hosts: Sequence[model.Machine],
    existing_members: Mapping[str, members.Member],
) -> Iterator[str]:
    """Yield unused addresses from the top down, because users assign theirs from the bottom."""
    used_addresses = {host.address for host in hosts} | {
        member.address for member in existing_members.values()
    }
    used_addresses |= {str(settings.api.vip), str(settings.libvirt.gateway)}
    try:
        reserved_ranges = settings.metal_load_balancer.parsed_ranges
    except ValueError:
        reserved_ranges = ()  # validation reports this error
    capacity = families.address_count(
        settings.hosted_settings.network, is_dual=settings.pod_cidr.second is not None
    )
    lowest_offset, highest_offset = 2, capacity - 2
    if settings.provider == "libvirt" and settings.libvirt.pool_addresses:
        allowed_range, start = settings.libvirt.pool_range(), int(settings.hosted_settings.network.first[0])
        lowest_offset, highest_offset = (
            max(lowest_offset, allowed_range.first - start),
            min(highest_offset, allowed_range.last - start),
        )
    for number in range(highest_offset, lowest_offset - 1, -1):
        address = settings.hosted_settings.network.first[number]
        if str(address) not in used_addresses and not any(
            int(address) in address_range for address_range in reserved_ranges
        ):
            yield str(address)
