"""Validates the pod, Service and machine networks and the machines' addresses. No I/O."""

import ipaddress
import itertools
from collections.abc import Iterator

from kubeforge.config import families, network_plugins, schema
from kubeforge.inventory import clouds, hybrid, model

Problems = Iterator[tuple[tuple[str, ...], str]]
_SETTINGS = ("all", "vars", "kubeforge")


def machine_key_path(machine: model.Machine) -> tuple[str, ...]:
    group = next((group for group in machine.groups if group in model.GROUPS), "")
    if not group:
        return ("all", "hosts", machine.name)
    return ("all", "children", group, "hosts", machine.name)


def validate_network_settings(inventory: model.Inventory) -> Problems:
    yield from _validate_no_overlaps(inventory.settings)
    yield from _validate_cidr_sizes(inventory.settings)
    yield from _validate_dual_stack(inventory.settings)
    yield from _validate_machine_addresses(inventory)
    yield from _validate_pod_cidr_capacity(inventory)
    yield from _validate_extra_service_cidrs(inventory)


def _validate_extra_service_cidrs(inventory: model.Inventory) -> Problems:
    settings = inventory.settings
    taken = {"pod_cidr": settings.pod_cidr}
    if settings.is_hosted:
        taken[f"{settings.provider}.network"] = settings.hosted_settings.network
    if clouds.is_cloud_provider(settings):
        taken["cloud.network"] = families.Networks(settings.cloud.network)
    for machine in inventory.machines:
        if addresses := [*filter(None, (machine.address, machine.second))]:
            taken[f"the address of {machine.name},"] = families.Networks(
                *map(ipaddress.ip_network, addresses)
            )
    for number, cidr in enumerate(settings.extra_service_cidrs, 1):
        keys = (*_SETTINGS, "extra_service_cidrs", str(number))
        for name, networks in taken.items():
            if overlap := cidr.first_overlap(networks):
                yield keys, f"{overlap[0]} overlaps {name} {overlap[1]}; choose networks that do not overlap"
        for network in cidr.all_networks:
            if network.version not in settings.service_cidr.ip_versions:
                yield keys, f"{network} is IPv{network.version}, but service_cidr is not; remove it"
            elif network.version == 6 and network.prefixlen < 64:
                yield keys, f"{network} is too large for the API server; use /64 or smaller"


def _is_cni_self_managed(settings: schema.ClusterSettings) -> bool:
    """Return whether the user's own CNI plugin assigns pod addresses, often from a part of `pod_cidr`."""
    return settings.network.plugin == network_plugins.NONE


def _validate_no_overlaps(settings: schema.ClusterSettings) -> Problems:
    by_setting = {"pod_cidr": settings.pod_cidr, "service_cidr": settings.service_cidr}
    if settings.is_hosted:
        by_setting[f"{settings.provider}.network"] = settings.hosted_settings.network
    if clouds.is_cloud_provider(settings):
        by_setting["cloud.network"] = families.Networks(settings.cloud.network)
    for first_name, second_name in itertools.combinations(by_setting, 2):
        overlap = by_setting[first_name].first_overlap(by_setting[second_name])
        if overlap and not (
            _is_cni_self_managed(settings) and (first_name, second_name) == ("pod_cidr", "service_cidr")
        ):
            yield (
                (*_SETTINGS, *second_name.split(".")),
                f"{overlap[1]} overlaps {first_name} {overlap[0]}; choose networks that do not overlap",
            )


def _validate_cidr_sizes(settings: schema.ClusterSettings) -> Problems:
    """Check CIDR sizes. Services need at least 10 addresses, and the API server tracks each one."""
    limits = {4: (12, 27), 6: (64, 123)}
    for network in settings.service_cidr.all_networks:
        largest_prefix, smallest_prefix = limits[network.version]
        if network.prefixlen > smallest_prefix:
            text = f"{network} is too small for services; use /{smallest_prefix} or larger"
            yield (*_SETTINGS, "service_cidr"), text
        if network.prefixlen < largest_prefix:
            text = f"{network} is too large for the API server; use /{largest_prefix} or smaller"
            yield (*_SETTINGS, "service_cidr"), text


def _validate_dual_stack(settings: schema.ClusterSettings) -> Problems:
    pods, services = settings.pod_cidr, settings.service_cidr
    if services.ip_versions not in (
        pods.ip_versions,
        pods.ip_versions[:1] if _is_cni_self_managed(settings) else None,
    ):
        yield (
            (*_SETTINGS, "service_cidr"),
            (
                f"this is {_format_ip_families(services)}, but pod_cidr is {_format_ip_families(pods)}; "
                "give both the same IP families, in the same order"
            ),
        )
    if settings.api.vip and settings.api.vip.version != pods.first.version:
        yield (
            (*_SETTINGS, "api", "vip"),
            (
                f"{settings.api.vip} is not in the IP family of pod_cidr {pods.first}, which machines "
                "use to reach each other; choose an address in that family"
            ),
        )
    if settings.is_hosted:
        yield from _validate_local_network_families(settings)
    name = settings.network.plugin
    plugin = network_plugins.PLUGINS.get(name)
    if pods.ipv6 is not None and plugin is not None and not plugin.ipv6:
        text = (
            f"IPv6 is not supported with {name} yet; use network.plugin kubeforge or flannel, or "
            f"set it to none and install {name} yourself"
        )
        yield (*_SETTINGS, "pod_cidr"), text
    if pods.ipv6 is not None and clouds.is_cloud_provider(settings):
        yield (*_SETTINGS, "pod_cidr"), f"IPv6 is not supported in a cloud yet; remove {pods.ipv6}"


def _format_ip_families(networks: families.Networks) -> str:
    return " and ".join(f"IPv{version}" for version in networks.ip_versions)


def _validate_local_network_families(settings: schema.ClusterSettings) -> Problems:
    """Check that the local machines' network has the cluster's IP families in the same order."""
    pods, network = settings.pod_cidr, settings.hosted_settings.network
    secondary_network = families.secondary_machine_network(network, is_dual=pods.second is not None)
    machine_networks = families.Networks(network.first, secondary_network)
    if machine_networks.ip_versions[: len(pods.ip_versions)] != pods.ip_versions:
        example = ",".join({4: "10.77.0.0/24", 6: "fd00:77::/64"}[version] for version in pods.ip_versions)
        yield (
            (*_SETTINGS, settings.provider, "network"),
            (
                f"{network} gives machines {_format_ip_families(machine_networks)}, "
                f"but pod_cidr is {_format_ip_families(pods)}; use a network like {example}"
            ),
        )


def _validate_machine_addresses(inventory: model.Inventory) -> Problems:
    settings = inventory.settings
    for machine in inventory.machines:
        if not machine.address:
            continue
        if ipaddress.ip_address(machine.address).version != settings.pod_cidr.first.version:
            yield (
                machine_key_path(machine),
                (
                    f"{machine.address} is not in the IP family of pod_cidr {settings.pod_cidr.first}, "
                    "which machines use to reach each other; set kubeforge_address to an address in "
                    "that family, or change pod_cidr and service_cidr"
                ),
            )
            continue
        reserved_cidrs = {} if _is_cni_self_managed(settings) else {"pod_cidr": settings.pod_cidr}
        for name, networks in (reserved_cidrs | {"service_cidr": settings.service_cidr}).items():
            for text in filter(None, (machine.address, machine.second)):
                if ipaddress.ip_address(text) in networks:
                    yield (
                        machine_key_path(machine),
                        (f"the machine's address {text} is inside {name} {networks}; choose another {name}"),
                    )
        if settings.is_hosted and (text := _address_range_violation(settings, machine.address)):
            yield (
                machine_key_path(machine),
                f"{machine.address} is not {text}; give the machine an address from it",
            )
        allowed_sources = settings.cloud.access.nodes_from
        if hybrid.is_outside_cloud(machine) and not any(
            ipaddress.ip_address(machine.address) in allowed_network for allowed_network in allowed_sources
        ):
            yield (
                machine_key_path(machine),
                (
                    f"the cloud's firewall does not allow {machine.address}; add its network to "
                    "cloud.access.nodes_from"
                ),
            )


def _address_range_violation(settings: schema.ClusterSettings, text: str) -> str:
    """Name the range that a local machine's address must be in, or return "" if it is valid.

    Its secondary address has the same offset in the secondary network, which may be smaller.
    """
    network, address = settings.hosted_settings.network, ipaddress.ip_address(text)
    if address not in network:
        return f"in {settings.provider}.network {network}"
    capacity = families.address_count(network, is_dual=settings.pod_cidr.second is not None)
    last_address = network.first[capacity - 2]
    if int(address) <= int(last_address):
        return ""
    return f"within {network.first[2]}-{last_address}, for which {network} has two addresses"


def _validate_pod_cidr_capacity(inventory: model.Inventory) -> Problems:
    settings = inventory.settings
    flags = settings.component_flags.get("kube-controller-manager", {})
    if _is_cni_self_managed(settings) and flags.get("allocate-node-cidrs", "").lower() == "false":
        return
    for network in settings.pod_cidr.all_networks:
        name = "node_cidr_mask_size" if network.version == 4 else "node_cidr_mask_size_ipv6"
        mask = getattr(settings, name)
        if mask < network.prefixlen:
            yield (
                (*_SETTINGS, name),
                f"a /{mask} for each node is larger than pod_cidr {network}; change one of the two",
            )
            continue
        capacity = 2 ** (mask - network.prefixlen)
        nodes = len(inventory.cluster)
        if nodes > capacity:
            yield (
                (*_SETTINGS, "pod_cidr"),
                (
                    f"{network} is large enough for {capacity} nodes (a /{mask} each), but there are "
                    f"{nodes}; use a larger network or a larger {name}"
                ),
            )
