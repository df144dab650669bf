"""Plans the names, sizes, zones and subnets of machines, for any cloud. No I/O."""

import ipaddress
import itertools
from collections.abc import Sequence
from typing import Any, Literal

import msgspec

from kubeforge.config import cloud, providers

#: The number of subnets in a network. The lower half is public, and the upper half private.
_SUBNET_COUNT = 16


class PlannedMachine(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that should exist.

    `pool` is empty outside node pools, `zone` is a zero-based index, and an empty `image` means the official
    Debian image. `registry_access` is set only in clouds where a running machine cannot gain or lose it.
    """

    name: str
    group: Literal["control_plane", "workers", "load_balancer", "bastion"]
    zone: int
    size: str
    architecture: cloud.Architecture = "x86_64"
    disk: int
    image: str = ""
    pool: str = ""
    spot: bool = False
    registry_access: bool = False
    labels: dict[str, str] = {}
    taints: tuple[dict[str, str], ...] = ()

    @property
    def is_node(self) -> bool:
        return self.group in ("control_plane", "workers")

    @property
    def to_machine_fields(self) -> dict[str, Any]:
        """Return the `CloudMachine` fields that are known before the cloud creates it."""
        fields: dict[str, Any] = msgspec.to_builtins(self)
        del fields["zone"]
        return fields


def effective_zones(provider: str, settings: cloud.CloudSettings) -> tuple[str, ...]:
    """Return the configured zones, or the region's first three."""
    return settings.zones or providers.CLOUDS[provider].zones(settings.region)


def pin_to_zones(settings: cloud.CloudSettings, zones: Sequence[str]) -> cloud.CloudSettings:
    """Pin the settings to the zones that already have subnets, unless zones are configured."""
    return settings if settings.zones else msgspec.structs.replace(settings, zones=tuple(zones))


def subnet_cidrs(network: ipaddress.IPv4Network, count: int, *, public: bool) -> tuple[str, ...]:
    """Return one subnet CIDR for each zone.

    Raises: ValueError if the network is too small or there are too many zones.
    """
    if network.prefixlen > 24 or count > _SUBNET_COUNT // 2:
        raise ValueError(f"{network} is too small for subnets in {count} zones; use a /24 or larger")
    parts = list(network.subnets(new_prefix=network.prefixlen + _SUBNET_COUNT.bit_length() - 1))
    first_index = 0 if public else _SUBNET_COUNT // 2
    return tuple(str(subnet) for subnet in parts[first_index : first_index + count])


def plan_machines(
    provider: str, settings: cloud.CloudSettings, existing: Sequence[cloud.CloudMachine] = ()
) -> tuple[PlannedMachine, ...]:
    """Return every machine that the settings ask for.

    A pool keeps the `existing` machines that match it, lowest numbers first, and new ones get free numbers.
    The control plane also keeps outdated machines until they have been replaced, one at a time.

    Raises: ValueError if a pool names a zone that the cluster does not have.
    """
    names = effective_zones(provider, settings)
    planned_machines = _plan_control_plane(
        provider, settings, [machine for machine in existing if machine.group == "control_plane"]
    )
    for pool in settings.pools:
        planned_machines += _plan_pool(
            provider, settings, pool, [machine for machine in existing if machine.pool == pool.name]
        )
    extra_machines: list[tuple[str, Literal["load_balancer", "bastion"], int]] = []
    if settings.api_load_balancer == "haproxy":
        extra_machines += [("lb1", "load_balancer", 0), ("lb2", "load_balancer", 1 % len(names))]
    if settings.access.mode == "bastion":
        extra_machines.append(("bastion", "bastion", 0))
    sizes = {"bastion": settings.bastion_size, "load_balancer": settings.haproxy_size}
    # Moving one to a zone that was appended would change the API's address.
    current_zones = {machine.name: max(0, zone_index_of(machine, names)) for machine in existing}
    planned_machines += [
        PlannedMachine(
            name=name,
            group=group,
            zone=current_zones.get(name, zone),
            size=sizes[group] or providers.CLOUDS[provider].small_size,
            disk=providers.CLOUDS[provider].small_disk,
            image=settings.image_for("x86_64"),
        )
        for name, group, zone in extra_machines
    ]
    return tuple(planned_machines)


def _plan_control_plane(
    provider: str, settings: cloud.CloudSettings, existing_machines: Sequence[cloud.CloudMachine]
) -> list[PlannedMachine]:
    """Plan the control plane, keeping each outdated machine until its replacement works.

    Replacements are added one at a time, so etcd temporarily has one extra member and never one too few.
    """
    names, count = effective_zones(provider, settings), settings.control_plane.count
    allowed_zones = _zone_indexes("the control plane", settings.control_plane.zones, names)
    template = _control_plane_template(provider, settings, allowed_zones[0])
    by_number = {_machine_number(machine): machine for machine in existing_machines}
    outdated_machines = control_plane_replacements(provider, settings, existing_machines)
    up_to_date = [
        machine for _, machine in sorted(by_number.items()) if machine.name not in outdated_machines
    ]
    stale_machines = [machine for _, machine in sorted(by_number.items()) if machine not in up_to_date]
    # Prefer machines that have already joined.
    selected_machines = sorted(up_to_date, key=lambda machine: not machine.joined)[:count]
    working_count = sum(machine.joined for machine in selected_machines)
    retained_machines = stale_machines[max(0, len(stale_machines) - (count - working_count)) :]
    missing_count = count - len(selected_machines)
    if stale_machines:
        missing_count = min(missing_count, 1) if working_count == len(selected_machines) else 0
    used_zones = [zone_index_of(machine, names) for machine in selected_machines]
    new_machines = []
    for number in itertools.islice(
        (candidate for candidate in itertools.count(1) if candidate not in by_number), missing_count
    ):
        used_zones.append(min(allowed_zones, key=used_zones.count))
        new_machines.append(msgspec.structs.replace(template, name=f"cp{number}", zone=used_zones[-1]))
    planned_machines = [
        *(_planned_from_existing(machine, names) for machine in (*selected_machines, *retained_machines)),
        *new_machines,
    ]
    return sorted(planned_machines, key=_machine_number)


def _control_plane_template(provider: str, settings: cloud.CloudSettings, zone: int) -> PlannedMachine:
    """Return the template for control-plane machines."""
    control_plane = settings.control_plane
    return PlannedMachine(
        name="cp",
        group="control_plane",
        zone=zone,
        size=control_plane.size or providers.CLOUDS[provider].sizes[control_plane.architecture],
        architecture=control_plane.architecture,
        disk=control_plane.disk,
        image=settings.image,
        registry_access=_has_fixed_registry_access(provider, settings),
    )


def _has_fixed_registry_access(provider: str, settings: cloud.CloudSettings) -> bool:
    return bool(settings.registries) and providers.CLOUDS[provider].registry.needs_new_machines


def _zone_indexes(owner: str, requested_zones: Sequence[str], names: Sequence[str]) -> list[int]:
    """Return the indexes of the requested zones, or of all zones if none are requested."""
    unknown_zones = [zone for zone in requested_zones if zone not in names]
    if unknown_zones:
        raise ValueError(f"{owner}: zone {unknown_zones[0]} is not one of {', '.join(names)}")
    return [names.index(zone) for zone in requested_zones] or list(range(len(names)))


def _plan_pool(
    provider: str,
    settings: cloud.CloudSettings,
    pool: cloud.NodePool,
    existing_machines: Sequence[cloud.CloudMachine],
) -> list[PlannedMachine]:
    names = effective_zones(provider, settings)
    allowed_zones = _zone_indexes(f"pool {pool.name}", pool.zones, names)
    template = _pool_template(provider, settings, pool, allowed_zones[0])
    by_number = {_machine_number(machine): machine for machine in existing_machines}
    up_to_date = {
        number: zone_index_of(machine, names)
        for number, machine in sorted(by_number.items())
        if zone_index_of(machine, names) in allowed_zones
        and not describe_difference(machine, template)
        and machine.name not in pool.without
    }
    selected_machines = dict(list(up_to_date.items())[: pool.count])
    free_numbers = (
        number
        for number in itertools.count(1)
        if number not in by_number and f"{pool.name}-{number}" not in pool.without
    )
    while len(selected_machines) < pool.count:
        # Pick the first zone with the fewest machines.
        selected_machines[next(free_numbers)] = min(allowed_zones, key=list(selected_machines.values()).count)
    return [
        msgspec.structs.replace(template, name=f"{pool.name}-{number}", zone=zone)
        for number, zone in sorted(selected_machines.items())
    ]


def _pool_template(
    provider: str, settings: cloud.CloudSettings, pool: cloud.NodePool, zone: int
) -> PlannedMachine:
    """Return the template for a pool's machines."""
    return PlannedMachine(
        name=pool.name,
        group="workers",
        zone=zone,
        size=pool.size or providers.CLOUDS[provider].sizes[pool.architecture],
        architecture=pool.architecture,
        disk=pool.disk,
        image=pool.image or settings.image_for(pool.architecture),
        pool=pool.name,
        spot=pool.spot,
        registry_access=_has_fixed_registry_access(provider, settings),
        labels=pool.labels,
        taints=pool.taints,
    )


def nodes_to_remove(
    provider: str, settings: cloud.CloudSettings, existing: Sequence[cloud.CloudMachine]
) -> tuple[PlannedMachine, ...]:
    """Return the existing nodes that are no longer planned, with their original properties."""
    planned_names = {machine.name for machine in plan_machines(provider, settings, existing)}
    names = effective_zones(provider, settings)
    return tuple(
        _planned_from_existing(machine, names)
        for machine in existing
        if machine.group in ("control_plane", "workers") and machine.name not in planned_names
    )


def _planned_from_existing(machine: cloud.CloudMachine, names: Sequence[str]) -> PlannedMachine:
    return PlannedMachine(
        name=machine.name,
        group=machine.group,
        zone=zone_index_of(machine, names),
        size=machine.size,
        architecture=machine.architecture,
        disk=machine.disk,
        image=machine.image,
        pool=machine.pool,
        spot=machine.spot,
        registry_access=machine.registry_access,
        labels=machine.labels,
        taints=machine.taints,
    )


def control_plane_replacements(
    provider: str, settings: cloud.CloudSettings, existing: Sequence[cloud.CloudMachine]
) -> dict[str, str]:
    """Return the control-plane machines that need replacing, with the reason for each."""
    names = effective_zones(provider, settings)
    controllers = [
        _planned_from_existing(machine, names) for machine in existing if machine.group == "control_plane"
    ]
    return {
        controller.name: cause
        for controller in controllers
        if (cause := replacement_reason(provider, settings, controller))
    }


def replacement_reason(provider: str, settings: cloud.CloudSettings, machine: PlannedMachine) -> str:
    """Return why a machine is being replaced, or an empty string if it is not."""
    if machine.group == "control_plane":
        allowed_zones = settings.control_plane.zones
        if allowed_zones and machine.zone not in _zone_indexes(
            "the control plane", allowed_zones, effective_zones(provider, settings)
        ):
            return "its zone is no longer one of the control plane's"
        return describe_difference(machine, _control_plane_template(provider, settings, machine.zone))
    pool = next((pool for pool in settings.pools if pool.name == machine.pool), None)
    if pool is None:
        return ""
    if pool.zones and effective_zones(provider, settings)[machine.zone] not in pool.zones:
        return "its zone is no longer one of the pool's"
    return describe_difference(machine, _pool_template(provider, settings, pool, machine.zone))


def _machine_number(machine: cloud.CloudMachine | PlannedMachine) -> int:
    """Return the number in a name like `<pool>-<number>` or `cp<number>`."""
    return int(machine.name.rpartition("-")[2].removeprefix("cp"))


def zone_index_of(machine: cloud.CloudMachine, names: Sequence[str]) -> int:
    """Return the index of a machine's zone, or -1. Azure machines report `<region>-<number>`."""
    matches = [index for index, name in enumerate(names) if f"-{machine.zone}".endswith(f"-{name}")]
    return matches[0] if matches else -1


def describe_difference(machine: cloud.CloudMachine | PlannedMachine, desired: PlannedMachine) -> str:
    """Describe how a machine differs from the plan, or return an empty string if it matches."""
    pairs = (
        ("architecture", machine.architecture, desired.architecture),
        ("size", machine.size, desired.size),
        ("disk", machine.disk, desired.disk),
        ("image", machine.image, desired.image),
        ("spot", machine.spot, desired.spot),
        ("registry access", machine.registry_access, desired.registry_access),
    )
    changes = [
        f"{name} changed from {_format_setting_value(old_value)} to {_format_setting_value(new_value)}"
        for name, old_value, new_value in pairs
        if str(old_value).lower() != str(new_value).lower()
    ]
    return ", ".join(changes)


def _format_setting_value(value: object) -> str:
    return {"True": "yes", "False": "no", "": "Debian's"}.get(str(value), str(value))
