"""Checks the `LoadBalancer` address pools for conflicts with other settings. No I/O."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

from control_plane.api.address_ranges import AddressRange, largest_family, to_text
from kubeforge.config import families, metal
from kubeforge.inventory import model

API_ROUTER_ID = 51
"""The keepalived role's default virtual router ID, which the API's VIP uses."""
Found = Iterator[tuple[tuple[str, ...], str]]


def problems(inventory: model.Inventory) -> Found:
    """Yield each error in `metal_load_balancer`."""
    settings = inventory.settings.metal_load_balancer
    place = ("all", "vars", "kubeforge", "metal_load_balancer")
    here = (*place, "addresses")
    if not settings.all_addresses:
        if settings != metal.MetalLoadBalancerSettings():
            yield (
                here,
                ("the list is empty, so nothing is announced; add addresses or remove metal_load_balancer"),
            )
        return
    if inventory.settings.provider not in ("none", "local", "libvirt"):
        yield (
            place,
            (
                f"with provider {inventory.settings.provider}, Services use the cloud's own load "
                "balancers; remove this setting"
            ),
        )
    seen = {metal.POOL} if settings.addresses else set()
    for number, pool in enumerate(settings.pools, start=1):
        if pool.name in seen:
            yield (
                (*place, "pools", str(number)),
                f"the pool name {pool.name} is used twice; names must be unique",
            )
        if not pool.addresses:
            yield (
                (*place, "pools", str(number)),
                f"the pool {pool.name} has no addresses; add some or remove it",
            )
        seen.add(pool.name)
    try:
        ranges = settings.ranges
    except ValueError as error:
        yield here, str(error)
        return
    is_routed = inventory.settings.network.bgp.has_load_balancers
    if is_routed:
        for name in ("interface", "router_ids"):
            if getattr(settings, name) != getattr(metal.MetalLoadBalancerSettings(), name):
                yield (
                    (*place, name),
                    "this setting is for keepalived, but network.bgp announces the addresses; remove it",
                )
    first, last = settings.first_and_last_id
    if not 1 <= first <= last <= 255:
        yield (
            (*place, "router_ids"),
            f"{settings.router_ids} is not a range within 1-255; write it like 100-250",
        )
    elif first <= API_ROUTER_ID <= last:
        yield (
            (*place, "router_ids"),
            f"{API_ROUTER_ID} is reserved for the API's virtual IP; choose a range without it",
        )
    has_ipv6 = any(one.is_ipv6 for one in ranges)
    if has_ipv6 and inventory.settings.pod_cidr.ipv6 is None:
        yield here, "IPv6 addresses require an IPv6 pod_cidr; remove them, or add one"
    if inventory.settings.pod_cidr.ipv4 is None and not all(one.is_ipv6 for one in ranges):
        yield here, "IPv4 addresses require an IPv4 pod_cidr; remove them, or add one"
    count = largest_family(ranges)
    if first <= last and not is_routed and count > last - first + 1:
        yield (
            here,
            (
                f"{count} addresses need a virtual router ID each, but router_ids {settings.router_ids} "
                f"has only {last - first + 1}; list fewer addresses or more IDs"
            ),
        )
    for one in ranges:
        for text in _conflicts(inventory, one):
            yield here, text


def _conflicts(inventory: model.Inventory, one: AddressRange) -> Iterator[str]:
    settings = inventory.settings
    for name, networks in (("pod_cidr", settings.pod_cidr), ("service_cidr", settings.service_cidr)):
        for taken in networks.all:
            if one.overlaps(metal.as_range(taken)):
                yield f"{one} overlaps {name} {taken}; choose free addresses of the machines' network"
    if settings.is_hosted:
        first = settings.hosted.network.first
        second = families.for_machines(settings.hosted.network, is_dual=settings.pod_cidr.second is not None)
        network = second if second and one.is_ipv6 != (first.version == 6) else first
        is_elsewhere = settings.network.bgp.has_load_balancers and not one.overlaps(metal.as_range(network))
        if not is_elsewhere and not (int(network[2]) <= one.first and one.last <= int(network[-2])):
            yield (
                f"{one} is not within {network[2]}-{network[-2]}, the usable range of "
                f"{settings.provider}.network {network}"
            )
    owners = {
        text: machine.name for machine in inventory.machines for text in (machine.address, machine.second)
    }
    if settings.api.vip:
        owners[str(settings.api.vip)] = "the API (api.vip)"
    for text, owner in owners.items():
        try:
            address = int(ipaddress.ip_address(text))
        except ValueError:
            continue
        if address in one:
            yield f"{to_text(address)} is the address of {owner}; Services need unused addresses"
