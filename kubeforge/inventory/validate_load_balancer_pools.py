"""Checks the `LoadBalancer` address pools for conflicts with other settings. No I/O."""

import ipaddress
from collections.abc import Iterator

from control_plane.api.address_ranges import AddressRange, format_address, largest_family_size
from kubeforge.config import families, metal
from kubeforge.inventory import model, upstream

API_ROUTER_ID = 51
"""The keepalived role's default virtual router ID, which the API's VIP uses."""
Problems = Iterator[tuple[tuple[str, ...], str]]


def validate_load_balancer_pools(inventory: model.Inventory) -> Problems:
    """Yield each error in `metal_load_balancer`."""
    settings = inventory.settings.metal_load_balancer
    key_path = ("all", "vars", "kubeforge", "metal_load_balancer")
    path_keys = (*key_path, "addresses")
    if not settings.all_addresses and not settings.node_addresses:
        if settings != metal.MetalLoadBalancerSettings():
            yield (
                path_keys,
                ("the list is empty, so nothing is announced; add addresses or remove metal_load_balancer"),
            )
        return
    if inventory.settings.provider not in ("none", "local", "libvirt"):
        yield (
            key_path,
            (
                f"with provider {inventory.settings.provider}, Services use the cloud's own load "
                "balancers; remove this setting"
            ),
        )
    if settings.node_addresses:
        yield from (((*key_path, "node_addresses"), text) for text in _node_address_problems(inventory))
        return
    seen = {metal.POOL} if settings.addresses else set()
    for number, pool in enumerate(settings.pools, start=1):
        if pool.name in seen:
            yield (
                (*key_path, "pools", str(number)),
                f"the pool name {pool.name} is used twice; names must be unique",
            )
        if not pool.addresses:
            yield (
                (*key_path, "pools", str(number)),
                f"the pool {pool.name} has no addresses; add some or remove it",
            )
        seen.add(pool.name)
    try:
        ranges = settings.parsed_ranges
    except ValueError as error:
        yield path_keys, str(error)
        return
    is_routed = inventory.settings.network.bgp.announces_load_balancers
    if is_routed:
        for name in ("interface", "router_ids"):
            if getattr(settings, name) != getattr(metal.MetalLoadBalancerSettings(), name):
                yield (
                    (*key_path, name),
                    "this setting is for keepalived, but network.bgp announces the addresses; remove it",
                )
    first_id, last_id = settings.router_id_range
    if not 1 <= first_id <= last_id <= 255:
        yield (
            (*key_path, "router_ids"),
            f"{settings.router_ids} is not a range within 1-255; write it like 100-250",
        )
    elif first_id <= API_ROUTER_ID <= last_id:
        yield (
            (*key_path, "router_ids"),
            f"{API_ROUTER_ID} is reserved for the API's virtual IP; choose a range without it",
        )
    has_ipv6 = any(address_range.is_ipv6 for address_range in ranges)
    if has_ipv6 and inventory.settings.pod_cidr.ipv6 is None:
        yield path_keys, "IPv6 addresses require an IPv6 pod_cidr; remove them, or add one"
    if inventory.settings.pod_cidr.ipv4 is None and not all(
        address_range.is_ipv6 for address_range in ranges
    ):
        yield path_keys, "IPv4 addresses require an IPv4 pod_cidr; remove them, or add one"
    count = largest_family_size(ranges)
    if first_id <= last_id and not is_routed and count > last_id - first_id + 1:
        yield (
            path_keys,
            (
                f"{count} addresses need a virtual router ID each, but router_ids {settings.router_ids} "
                f"has only {last_id - first_id + 1}; list fewer addresses or more IDs"
            ),
        )
    for address_range in ranges:
        for text in _address_range_conflicts(inventory, address_range):
            yield path_keys, text


def _node_address_problems(inventory: model.Inventory) -> Iterator[str]:
    settings = inventory.settings
    if settings.metal_load_balancer != metal.MetalLoadBalancerSettings(node_addresses=True):
        yield "cannot be combined with address pools; remove it, or the rest of metal_load_balancer"
    if not settings.kube_proxy or upstream.uses_upstream(inventory, "kube-proxy"):
        yield "requires KubeForge's kube-proxy; remove it"
    elif settings.proxy_mode == "ipvs":
        yield "does not work with proxy_mode: ipvs; remove one of them"


def _address_range_conflicts(inventory: model.Inventory, address_range: AddressRange) -> Iterator[str]:
    settings = inventory.settings
    for name, networks in (
        ("pod_cidr", settings.pod_cidr),
        ("service_cidr", settings.service_cidr),
        *(("extra_service_cidrs", cidr) for cidr in settings.extra_service_cidrs),
    ):
        for reserved_network in networks.all_networks:
            if address_range.overlaps(metal.to_address_range(reserved_network)):
                yield (
                    f"{address_range} overlaps {name} {reserved_network}; "
                    "choose free addresses of the machines' network"
                )
    if settings.is_hosted:
        machine_network = settings.hosted_settings.network.first
        secondary_network = families.secondary_machine_network(
            settings.hosted_settings.network, is_dual=settings.pod_cidr.second is not None
        )
        network = (
            secondary_network
            if secondary_network and address_range.is_ipv6 != (machine_network.version == 6)
            else machine_network
        )
        is_bgp_routed = settings.network.bgp.announces_load_balancers and not address_range.overlaps(
            metal.to_address_range(network)
        )
        if not is_bgp_routed and not (
            int(network[2]) <= address_range.first and address_range.last <= int(network[-2])
        ):
            yield (
                f"{address_range} is not within {network[2]}-{network[-2]}, the usable range of "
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
        if address in address_range:
            yield f"{format_address(address)} is the address of {owner}; Services need unused addresses"
