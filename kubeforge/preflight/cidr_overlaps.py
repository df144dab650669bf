"""Finds networks and addresses that `pod_cidr` or `service_cidr` would make unreachable. No I/O.

Nodes route the pod CIDR to pods, and kube-proxy rejects connections to unassigned Service addresses.
"""

import ipaddress
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from kubeforge.config import families, network_plugins
from kubeforge.inventory import clouds, model
from kubeforge.preflight import facts, host_network, setting_addresses

_CALICO_ROUTE_PROTOCOLS = ("bird", "80")
_MIN_PREFIX_LENGTH = 7
"""Shorter routes are parts of a default route, such as the 0.0.0.0/1 of a VPN."""
_SUGGESTED_RANGES = {
    4: ("10.128.0.0/9", "172.20.0.0/14", "172.24.0.0/13", "10.0.0.0/9", "100.64.0.0/10", "192.168.0.0/16"),
    6: ("fd00:100::/24",),
}
"""Private ranges in order of preference, without those that Docker takes first."""
_SUGGESTION_STEP = {4: 16, 6: 32}
_MAX_NAMED = 3
_NEVER_SERVICES = (
    "api.",
    "dns.upstream_servers",
    "http_proxy",
    "network.",
    "libvirt.",
    "software.",
    "backup.",
)
"""The settings whose hosts are needed without a running cluster, and so are not its own Services."""


class _Use(msgspec.Struct, frozen=True):
    """A network that is in use. `owner` is a machine's name, or "inventory"."""

    owner: str
    network: families.Network
    description: str
    route: host_network.Route | None = None
    may_be_service: bool = False


def find(
    inventory: model.Inventory, facts_by_name: Mapping[str, facts.Facts], *, is_installed: bool
) -> tuple[list[str], list[str]]:
    """Return errors and warnings. An installed cluster gets no errors, so that it can still be managed."""
    settings = inventory.settings
    names = [machine.name for machine in inventory.machines if machine.name in facts_by_name]
    uses = _all_uses(inventory, {name: facts_by_name[name] for name in names}, is_installed)
    cidrs = {"pod_cidr": settings.pod_cidr, "service_cidr": settings.service_cidr}
    taken = [use.network for use in uses] + list(_planned_networks(inventory))
    if settings.network.plugin == network_plugins.NONE:
        del cidrs["pod_cidr"]  # Such a plugin may give pods addresses of the machines' network.
    errors: list[str] = []
    warnings: list[str] = []
    for name, networks in cidrs.items():
        for cidr in networks.all_networks:
            overlaps = [use for use in uses if _overlap(use.network, cidr)]
            doubtful = [use for use in overlaps if _may_be_harmless(use, name, cidr)]
            certain = [use for use in overlaps if not _may_be_harmless(use, name, cidr)]
            if is_installed:
                warnings += [
                    f"{text}, and nodes and pods may not reach those addresses; change {name}, "
                    "which restarts pods, or renumber that network"
                    for text in _describe(certain, name, cidr)
                ]
            elif certain:
                remedy = _suggest(name, networks, cidr, taken)
                errors += [
                    f"{text}, so nodes and pods could not reach those addresses; {remedy}"
                    for text in _describe(certain, name, cidr)
                ]
            elif doubtful:
                remedy = _suggest(name, networks, cidr, taken)
                warnings += [
                    f"{text}; if hosts outside the cluster have addresses in {cidr}, {remedy}"
                    for text in _describe(doubtful, name, cidr)
                ]
    return errors, warnings


def service_range_errors(
    inventory: model.Inventory,
    facts_by_name: Mapping[str, facts.Facts],
    old: families.Networks,
    new: families.Networks,
) -> Iterator[str]:
    """Yield what a running cluster could no longer reach with the `new` Service CIDR."""
    uses = _all_uses(inventory, facts_by_name, is_installed=True)
    for cidr in new.all_networks:
        overlaps = [
            use
            for use in uses
            if _overlap(use.network, cidr)
            and not (use.network[0] in old and use.network[-1] in old)
            and not _may_be_harmless(use, "service_cidr", cidr)
        ]
        for text in _describe(overlaps, "service_cidr", cidr):
            yield f"{text}, so nodes and pods could not reach those addresses; choose another range"


def new_pod_cidr_errors(
    inventory: model.Inventory, facts_by_name: Mapping[str, facts.Facts], running: Sequence[families.Network]
) -> Iterator[str]:
    """Yield what an installed cluster reaches now, and would no longer reach with the new `pod_cidr`."""
    uses = _all_uses(inventory, facts_by_name, is_installed=True)
    networks = inventory.settings.pod_cidr
    taken = [*(use.network for use in uses), *_planned_networks(inventory), *running]
    for cidr in networks.all_networks:
        certain = [
            use
            for use in uses
            if _overlap(use.network, cidr)
            and not _may_be_harmless(use, "pod_cidr", cidr)
            and not any(use.network[0] in old and use.network[-1] in old for old in running)
        ]
        remedy = _suggest("pod_cidr", networks, cidr, taken) if certain else ""
        for text in _describe(certain, "pod_cidr", cidr):
            yield f"{text}, so nodes and pods could not reach those addresses; {remedy}"


def _overlap(first: families.Network, second: families.Network) -> bool:
    return first.version == second.version and first.overlaps(second)


def _may_be_harmless(use: _Use, name: str, cidr: families.Network) -> bool:
    """Return whether this is a summary route, a route that was added for the CIDR, or perhaps a ClusterIP."""
    if use.route is None:
        return use.may_be_service and name == "service_cidr"
    return use.network.prefixlen < cidr.prefixlen or (use.network == cidr and not use.route.gateway)


def _describe(uses: Iterable[_Use], name: str, cidr: families.Network) -> Iterator[str]:
    """Yield one line for each owner."""
    by_owner: dict[str, list[str]] = {}
    for use in uses:
        by_owner.setdefault(use.owner, []).append(use.description)
    for owner, descriptions in by_owner.items():
        rest = f" and {len(descriptions) - _MAX_NAMED} more" if len(descriptions) > _MAX_NAMED else ""
        yield f"{owner}: {name} {cidr} overlaps {', '.join(descriptions[:_MAX_NAMED])}{rest}"


def _parse(text: str) -> families.Network | None:
    try:
        return ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None


def _all_uses(
    inventory: model.Inventory, facts_by_name: Mapping[str, facts.Facts], is_installed: bool
) -> list[_Use]:
    node_addresses = {address for node in inventory.cluster for address in (node.address, node.second)}
    # Every node may have a route to every other one, so equal routes are examined only once.
    routes = {route for machine_facts in facts_by_name.values() for route in machine_facts.host.routes}
    outside_routes = {
        route: network
        for route in routes
        if (network := _parse(route.destination))
        and network.prefixlen >= _MIN_PREFIX_LENGTH
        and not _is_cluster_route(inventory, route, network, node_addresses, is_installed)
    }
    uses = list(_inventory_uses(inventory))
    for name, machine_facts in facts_by_name.items():
        uses += _machine_uses(inventory, name, machine_facts.host, outside_routes, is_installed)
    return uses


def _machine_uses(
    inventory: model.Inventory,
    name: str,
    host: host_network.HostNetwork,
    outside_routes: Mapping[host_network.Route, families.Network],
    is_installed: bool,
) -> Iterator[_Use]:
    attached = set()
    for interface, address in host.addresses:
        if (network := _parse(address)) and not host_network.is_pod_interface(interface):
            attached.add(network)
            yield _Use(name, network, f"the network {network} of {interface}")
    for route in host.routes:
        if route in outside_routes and outside_routes[route] not in attached:
            network = outside_routes[route]
            via = f" via {route.gateway or route.interface}" if route.gateway or route.interface else ""
            yield _Use(name, network, f"the route to {network}{via}", route)
    for address in host.name_servers:
        # Before the installation, this is another cluster's DNS, as on a KubeVirt VM.
        is_cluster_dns = is_installed and address == str(inventory.dns_service_ip)
        if (network := _parse(address)) and not is_cluster_dns:
            yield _Use(name, network, f"the name server {address}")


def _is_cluster_route(
    inventory: model.Inventory,
    route: host_network.Route,
    network: families.Network,
    node_addresses: set[str],
    is_installed: bool,
) -> bool:
    """Return whether a route leads to the cluster's own pods or Services."""
    if route.protocol in host_network.OWN_ROUTE_PROTOCOLS or host_network.is_pod_interface(route.interface):
        return True
    settings = inventory.settings
    cidrs = (*settings.pod_cidr.all_networks, *settings.service_cidr.all_networks)
    if not any(network[0] in cidr and network[-1] in cidr for cidr in cidrs):
        return False
    if route.gateway and route.gateway in node_addresses:
        return True
    # flannel and Cilium do not mark their routes, and not all of a node's addresses are in the inventory.
    node_prefix = settings.node_cidr_mask_size if network.version == 4 else settings.node_cidr_mask_size_ipv6
    return (
        is_installed
        and network[0] in settings.pod_cidr
        and (
            route.protocol in _CALICO_ROUTE_PROTOCOLS
            or route.interface.startswith(("lxc", "veth"))
            or (network_plugins.is_third_party(settings) and network.prefixlen == node_prefix)
        )
    )


def _inventory_uses(inventory: model.Inventory) -> Iterator[_Use]:
    """Yield the addresses in the settings. Validation covers the machines' own and the LoadBalancer pools."""
    for key, address in setting_addresses.find(inventory.settings):
        may_be_service = not key.startswith(_NEVER_SERVICES)
        yield _Use("inventory", ipaddress.ip_network(address), f"{address} in {key}", None, may_be_service)
    for machine in inventory.machines:
        if ssh_address := setting_addresses.host_address(machine.ssh_host):
            description = f"{ssh_address} in ansible_host of {machine.name}"
            yield _Use("inventory", ipaddress.ip_network(ssh_address), description)


def _planned_networks(inventory: model.Inventory) -> Iterator[families.Network]:
    """Yield the networks that validation would not let a suggestion overlap."""
    settings = inventory.settings
    yield from (*settings.pod_cidr.all_networks, *settings.service_cidr.all_networks)
    yield from filter(None, (_parse(machine.address) for machine in inventory.machines))
    for text in settings.metal_load_balancer.all_addresses:
        yield from filter(None, (_parse(end.strip()) for end in text.split("-")))
    if clouds.is_cloud_provider(settings):
        yield settings.cloud.network


def _suggest(
    name: str, networks: families.Networks, cidr: families.Network, taken: list[families.Network]
) -> str:
    """Return the remedy, and add the suggested range to `taken`."""
    # 65,000 Services are plenty, and a smaller range is easier to find.
    length = max(cidr.prefixlen, 16) if name == "service_cidr" else cidr.prefixlen
    free = _free_network(cidr.version, length, taken)
    if free is None:
        return f"set {name} to a range that none of your networks uses"
    taken.append(free)
    value = ",".join(str(free if network == cidr else network) for network in networks.all_networks)
    return f"set {name} to a range that is free on all machines, such as {value}"


def _free_network(version: int, length: int, taken: Sequence[families.Network]) -> families.Network | None:
    distinct = set(taken)
    step = min(length, _SUGGESTION_STEP[version])
    for pool in map(ipaddress.ip_network, _SUGGESTED_RANGES[version]):
        for block in pool.subnets(new_prefix=step) if pool.prefixlen <= step else ():
            candidate = ipaddress.ip_network(f"{block[0]}/{length}")
            if not any(_overlap(candidate, network) for network in distinct):
                return candidate
    return None
