"""Finds the LoadBalancer Services whose address `metal_load_balancer` no longer offers."""

import ipaddress
from collections.abc import Collection, Iterator

from control_plane.api import address_ranges, load_balancer_annotations, meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge.config import metal


async def changes(api: rest.Client, settings: metal.MetalLoadBalancerSettings) -> list[str]:
    """Return a note for each such Service, which includes those of the gateway.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    services = (await api.list(resources.SERVICES, field_selector="spec.type=LoadBalancer")).items
    nodes = (await api.list(resources.NODES)).items if services and settings.node_addresses else ()
    of_nodes = {item["address"] for node in nodes for item in node["status"].get("addresses") or ()}
    return [note for service in services for note in describe(service, settings, of_nodes)]


def describe(
    service: Object, settings: metal.MetalLoadBalancerSettings, of_nodes: Collection[str]
) -> Iterator[str]:
    if service["spec"].get("loadBalancerClass"):
        return
    annotations = meta.annotations_of(service)
    pools = {metal.POOL: settings.addresses} | {pool.name: pool.addresses for pool in settings.pools}
    pool = annotations.get(load_balancer_annotations.POOL)
    ranges = address_ranges.parse_all(pools.get(pool, ()) if pool else settings.all_addresses)
    requests = [
        service["spec"].get("loadBalancerIP") or "",
        annotations.get(load_balancer_annotations.ADDRESSES, ""),
    ]
    requests += load_balancer_annotations.values_of(
        annotations, load_balancer_annotations.THIRD_PARTY_ADDRESSES
    ).values()
    requested = {text.strip() for request in requests for text in request.split(",")}
    for entry in ((service.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ():
        try:
            number = int(ipaddress.ip_address(address := entry.get("ip", "")))
        except ValueError:
            continue
        if address not in of_nodes and not any(item.first <= number <= item.last for item in ranges):
            gets_none = not settings.node_addresses and (address in requested or not ranges)
            result = "none" if gets_none else "another one; update its clients and DNS records"
            yield (
                f"Service {meta.key_of(service)} loses the address {address}, which metal_load_balancer no "
                f"longer has, and gets {result}"
            )
