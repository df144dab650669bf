"""Plans the names, sizes, zones and subnets of machines, for any cloud. No I/O."""

from __future__ import annotations

import ipaddress
import itertools
from collections.abc import Sequence
from typing import Any, Literal

import msgspec

from kubeforge.config import cloud, providers

#: The number of subnets in a network. The lower half is public, and the upper half private.
_PARTS = 16


class Planned(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that should exist.

    `pool` is empty outside node pools, `zone` is a zero-based index, and an empty `image` means the official
    Debian image.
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
    labels: dict[str, str] = {}
    taints: tuple[dict[str, str], ...] = ()

    @property
    def node(self) -> bool:
        return self.group in ("control_plane", "workers")

    @property
    def row(self) -> dict[str, Any]:
        """Return the `CloudMachine` fields that are known before the cloud creates it."""
        found: dict[str, Any] = msgspec.to_builtins(self)
        del found["zone"]
        return found


def zones(provider: str, settings: cloud.CloudSettings) -> tuple[str, ...]:
    """Return the configured zones, or the region's first three."""
    return settings.zones or providers.CLOUDS[provider].zones(settings.region)


def with_zones(settings: cloud.CloudSettings, zones: Sequence[str]) -> cloud.CloudSettings:
    """Pin the settings to the zones that already have subnets, unless zones are configured."""
    return settings if settings.zones else msgspec.structs.replace(settings, zones=tuple(zones))


def subnets(network: ipaddress.IPv4Network, count: int, *, public: bool) -> tuple[str, ...]:
    """Return one subnet CIDR for each zone.

    Raises: ValueError if the network is too small or there are too many zones.
    """
    if network.prefixlen > 24 or count > _PARTS // 2:
        raise ValueError(f"{network} is too small for subnets in {count} zones; use a /24 or larger")
    parts = list(network.subnets(new_prefix=network.prefixlen + _PARTS.bit_length() - 1))
    first = 0 if public else _PARTS // 2
    return tuple(str(part) for part in parts[first : first + count])


def machines(
    provider: str, settings: cloud.CloudSettings, present: Sequence[cloud.CloudMachine] = ()
) -> tuple[Planned, ...]:
    """Return every machine that the settings ask for.

    A pool keeps the `present` machines that match it, lowest numbers first, and new ones get free numbers.
    The control plane also keeps outdated machines until they have been replaced, one at a time.

    Raises: ValueError if a pool names a zone that the cluster does not have.
    """
    names = zones(provider, settings)
    control = settings.control_plane
    found = _control_plane(provider, settings, [one for one in present if one.group == "control_plane"])
    for pool in settings.pools:
        found += _pool(provider, settings, pool, [one for one in present if one.pool == pool.name])
    extra: list[tuple[str, Literal["load_balancer", "bastion"], int]] = []
    if settings.api_load_balancer == "haproxy":
        extra += [("lb1", "load_balancer", 0), ("lb2", "load_balancer", 1 % len(names))]
    if settings.access.mode == "bastion":
        extra.append(("bastion", "bastion", 0))
    # These machines are x86_64, but a custom image is built for the control plane's architecture.
    image = settings.image if control.architecture == "x86_64" else ""
    found += [
        Planned(
            name=name,
            group=group,
            zone=zone,
            size=providers.CLOUDS[provider].small_size,
            disk=providers.CLOUDS[provider].small_disk,
            image=image,
        )
        for name, group, zone in extra
    ]
    return tuple(found)


def _control_plane(
    provider: str, settings: cloud.CloudSettings, present: Sequence[cloud.CloudMachine]
) -> list[Planned]:
    """Plan the control plane, keeping each outdated machine until its replacement works.

    Replacements are added one at a time, so etcd temporarily has one extra member and never one too few.
    """
    names, count = zones(provider, settings), settings.control_plane.count
    own = _zone_indexes("the control plane", settings.control_plane.zones, names)
    model = _control_plane_template(provider, settings, own[0])
    taken = {_number(one): one for one in present}
    wrong = replaced(provider, settings, present)
    fitting = [one for _, one in sorted(taken.items()) if one.name not in wrong]
    others = [one for _, one in sorted(taken.items()) if one not in fitting]
    # Prefer machines that have already joined.
    chosen = sorted(fitting, key=lambda one: not one.joined)[:count]
    working = sum(one.joined for one in chosen)
    staying = others[max(0, len(others) - (count - working)) :]
    missing = count - len(chosen)
    if others:
        missing = min(missing, 1) if working == len(chosen) else 0
    places = [zone_of(one, names) for one in chosen]
    new = []
    for number in itertools.islice((one for one in itertools.count(1) if one not in taken), missing):
        places.append(min(own, key=places.count))
        new.append(msgspec.structs.replace(model, name=f"cp{number}", zone=places[-1]))
    found = [*(_as_created(one, names) for one in (*chosen, *staying)), *new]
    return sorted(found, key=_number)


def _control_plane_template(provider: str, settings: cloud.CloudSettings, zone: int) -> Planned:
    """Return the template for control-plane machines."""
    control = settings.control_plane
    return Planned(
        name="cp",
        group="control_plane",
        zone=zone,
        size=control.size or providers.CLOUDS[provider].sizes[control.architecture],
        architecture=control.architecture,
        disk=control.disk,
        image=settings.image,
    )


def _zone_indexes(whose: str, asked: Sequence[str], names: Sequence[str]) -> list[int]:
    """Return the indexes of the requested zones, or of all zones if none are requested."""
    unknown = [zone for zone in asked if zone not in names]
    if unknown:
        raise ValueError(f"{whose}: zone {unknown[0]} is not one of {', '.join(names)}")
    return [names.index(zone) for zone in asked] or list(range(len(names)))


def _pool(
    provider: str, settings: cloud.CloudSettings, pool: cloud.NodePool, present: Sequence[cloud.CloudMachine]
) -> list[Planned]:
    names = zones(provider, settings)
    own = _zone_indexes(f"pool {pool.name}", pool.zones, names)
    model = _pool_template(provider, settings, pool, own[0])
    taken = {_number(one): one for one in present}
    fitting = {
        number: zone_of(one, names)
        for number, one in sorted(taken.items())
        if zone_of(one, names) in own and not difference(one, model) and one.name not in pool.without
    }
    chosen = dict(list(fitting.items())[: pool.count])
    free = (
        number
        for number in itertools.count(1)
        if number not in taken and f"{pool.name}-{number}" not in pool.without
    )
    while len(chosen) < pool.count:
        # Pick the first zone with the fewest machines.
        chosen[next(free)] = min(own, key=list(chosen.values()).count)
    return [
        msgspec.structs.replace(model, name=f"{pool.name}-{number}", zone=zone)
        for number, zone in sorted(chosen.items())
    ]


def _pool_template(provider: str, settings: cloud.CloudSettings, pool: cloud.NodePool, zone: int) -> Planned:
    """Return the template for a pool's machines."""
    return Planned(
        name=pool.name,
        group="workers",
        zone=zone,
        size=pool.size or providers.CLOUDS[provider].sizes[pool.architecture],
        architecture=pool.architecture,
        disk=pool.disk,
        image=pool.image or settings.image,
        pool=pool.name,
        spot=pool.spot,
        labels=pool.labels,
        taints=pool.taints,
    )


def leaving(
    provider: str, settings: cloud.CloudSettings, present: Sequence[cloud.CloudMachine]
) -> tuple[Planned, ...]:
    """Return the existing nodes that are no longer planned, with their original properties."""
    asked = {one.name for one in machines(provider, settings, present)}
    names = zones(provider, settings)
    return tuple(
        _as_created(one, names)
        for one in present
        if one.group in ("control_plane", "workers") and one.name not in asked
    )


def _as_created(machine: cloud.CloudMachine, names: Sequence[str]) -> Planned:
    return Planned(
        name=machine.name,
        group=machine.group,
        zone=zone_of(machine, names),
        size=machine.size,
        architecture=machine.architecture,
        disk=machine.disk,
        image=machine.image,
        pool=machine.pool,
        spot=machine.spot,
        labels=machine.labels,
        taints=machine.taints,
    )


def replaced(
    provider: str, settings: cloud.CloudSettings, present: Sequence[cloud.CloudMachine]
) -> dict[str, str]:
    """Return the control-plane machines that need replacing, with the reason for each."""
    names = zones(provider, settings)
    controllers = [_as_created(one, names) for one in present if one.group == "control_plane"]
    return {one.name: why for one in controllers if (why := reason(provider, settings, one))}


def reason(provider: str, settings: cloud.CloudSettings, machine: Planned) -> str:
    """Return why a machine is being replaced, or an empty string if it is not."""
    if machine.group == "control_plane":
        own = settings.control_plane.zones
        if own and machine.zone not in _zone_indexes("the control plane", own, zones(provider, settings)):
            return "its zone is no longer one of the control plane's"
        return difference(machine, _control_plane_template(provider, settings, machine.zone))
    pool = next((one for one in settings.pools if one.name == machine.pool), None)
    if pool is None:
        return ""
    if pool.zones and zones(provider, settings)[machine.zone] not in pool.zones:
        return "its zone is no longer one of the pool's"
    return difference(machine, _pool_template(provider, settings, pool, machine.zone))


def _number(machine: cloud.CloudMachine | Planned) -> int:
    """Return the number in a name like `<pool>-<number>` or `cp<number>`."""
    return int(machine.name.rpartition("-")[2].removeprefix("cp"))


def zone_of(machine: cloud.CloudMachine, names: Sequence[str]) -> int:
    """Return the index of a machine's zone, or -1. Azure machines report `<region>-<number>`."""
    places = [index for index, name in enumerate(names) if f"-{machine.zone}".endswith(f"-{name}")]
    return places[0] if places else -1


def difference(machine: cloud.CloudMachine | Planned, wanted: Planned) -> str:
    """Describe how a machine differs from the plan, or return an empty string if it matches."""
    pairs = (
        ("architecture", machine.architecture, wanted.architecture),
        ("size", machine.size, wanted.size),
        ("disk", machine.disk, wanted.disk),
        ("image", machine.image, wanted.image),
        ("spot", machine.spot, wanted.spot),
    )
    changes = [
        f"{name} changed from {_word(was)} to {_word(now)}"
        for name, was, now in pairs
        if str(was).lower() != str(now).lower()
    ]
    return ", ".join(changes)


def _word(value: object) -> str:
    return {"True": "yes", "False": "no", "": "Debian's"}.get(str(value), str(value))
