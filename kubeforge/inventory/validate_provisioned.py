"""Validates cloud and pool settings before machines are planned from them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from kubeforge.config import cloud, cloud_layout, decode, libvirt, local_machines, providers, schema
from kubeforge.config.providers import interface

CLOUD_NAME = 20
"""The maximum length of a cluster's name in a cloud, leaving space for `-api` and a random suffix."""
TAINT_EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")
_HOST = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)+")
Found = Iterator[tuple[tuple[str, ...], str]]


def in_cloud(settings: schema.ClusterSettings, where: decode.Where) -> list[str]:
    """Return every error in the cloud settings."""
    checks = (_cloud, _provider_specific, _cloud_pools, _cloud_network, _cloud_access, _cloud_dns)
    return [f"{where(path)}: {text}" for check in checks for path, text in check(settings)]


def in_local_pools(settings: schema.ClusterSettings, where: decode.Where) -> list[str]:
    """Return every error in the local pools."""
    return [f"{where(path)}: {text}" for path, text in _local_pools(settings)]


def _setting(*keys: str) -> tuple[str, ...]:
    return ("all", "vars", "kubeforge", *keys)


def _cloud(settings: schema.ClusterSettings) -> Found:
    cloud = settings.cloud
    if not cloud.region:
        yield _setting("cloud", "region"), f"{settings.provider} needs a region; set cloud.region"
    for provider, known in providers.CLOUDS.items():
        key = known.account
        given = bool(key and getattr(cloud, key))
        if given and settings.provider != provider:
            yield (
                _setting("cloud", key),
                f"{key} is a setting for {provider}, but the provider is {settings.provider}",
            )
        if known.needs_account and not given and settings.provider == provider:
            yield _setting("cloud", key), f"{provider} needs a {key}; set cloud.{key}"
    if len(settings.name) > CLOUD_NAME:
        yield (
            _setting("name"),
            (f"{settings.name} is too long for load balancer names; use at most {CLOUD_NAME} characters"),
        )
    if not settings.name[0].isalpha():
        yield _setting("name"), f"{settings.name}: in a cloud the name must begin with a letter"
    if len(set(cloud.zones)) < len(cloud.zones):
        yield _setting("cloud", "zones"), "a zone is listed twice; remove one"
    if settings.datastore == "sqlite" and cloud.control_plane.count > 1:
        yield (
            _setting("datastore"),
            (
                "sqlite supports one control-plane machine; set cloud.control_plane.count: 1 or "
                "datastore: etcd"
            ),
        )


def _provider_specific(settings: schema.ClusterSettings) -> Found:
    """Run the provider-specific checks."""
    known = providers.CLOUDS[settings.provider]
    try:
        known.check_tags(settings.cloud)
    except ValueError as error:
        yield _setting("cloud", "tags"), str(error)
    for key, text in known.problems(settings.cloud):
        yield _setting("cloud", *key.split(".")), text


def _cloud_access(settings: schema.ClusterSettings) -> Found:
    access = settings.cloud.access
    own = {known.tunnel.mode: name for name, known in providers.CLOUDS.items() if known.tunnel}
    if own.get(access.mode, settings.provider) != settings.provider:
        tunnel = providers.CLOUDS[settings.provider].tunnel
        other = f"{tunnel.mode} or bastion" if tunnel else "bastion"
        yield (
            _setting("cloud", "access", "mode"),
            (f"{access.mode} is only available in {own[access.mode]}; in {settings.provider} use {other}"),
        )
    elif access.mode in own and access.ssh_from != cloud.AccessSettings().ssh_from:
        yield (
            _setting("cloud", "access", "ssh_from"),
            (
                f"with mode {access.mode}, the account's permissions control SSH access instead of "
                "networks; remove this setting"
            ),
        )


def _cloud_dns(settings: schema.ClusterSettings) -> Found:
    dns = settings.cloud.dns
    if bool(dns.name) is not bool(dns.zone):
        yield _setting("cloud", "dns"), "a DNS name for the API needs both cloud.dns.name and cloud.dns.zone"
    elif dns.name and not _HOST.fullmatch(dns.name):
        yield _setting("cloud", "dns", "name"), f"{dns.name} is not a DNS name such as api.example.org"


def _cloud_pools(settings: schema.ClusterSettings) -> Found:
    cloud = settings.cloud
    yield from _pools(cloud.pools, _setting("cloud", "pools"))
    zones = cloud_layout.zones(settings.provider, cloud)
    for zone in cloud.control_plane.zones:
        if zone not in zones:
            yield (
                _setting("cloud", "control_plane", "zones"),
                f"zone {zone} is not one of the cluster's ({', '.join(zones)})",
            )
    for number, pool in enumerate(cloud.pools, start=1):
        for zone in pool.zones:
            if zone not in zones:
                yield (
                    _setting("cloud", "pools", str(number), "zones"),
                    f"pool {pool.name}: zone {zone} is not one of the cluster's ({', '.join(zones)})",
                )


def _local_pools(settings: schema.ClusterSettings) -> Found:
    if settings.local.pools and settings.provider != "local":
        yield (
            _setting("local", "pools"),
            (f"these pools are for provider local, but the provider is {settings.provider}; remove them"),
        )
        return
    yield from _pools(settings.hosted.pools, _setting(settings.provider, "pools"))
    if settings.libvirt.pool_addresses:
        try:
            settings.libvirt.pool_range()
        except ValueError as error:
            yield _setting("libvirt", "pool_addresses"), str(error)
    parse_size = libvirt.parse_size if settings.provider == "libvirt" else local_machines.parse_size
    for number, pool in enumerate(settings.hosted.pools, start=1):
        try:
            parse_size(pool.size)
        except ValueError as error:
            yield _setting(settings.provider, "pools", str(number), "size"), f"pool {pool.name}: {error}"


def _pools(pools: Sequence[cloud.NodePool | local_machines.LocalPool], place: tuple[str, ...]) -> Found:
    seen: set[str] = set()
    for number, pool in enumerate(pools, start=1):
        here = (*place, str(number))
        if pool.name in seen:
            yield (*here, "name"), f"the pool name {pool.name} is used twice; names must be unique"
        seen.add(pool.name)
        low, high = pool.min or 0, pool.count if pool.max is None else pool.max
        if not low <= pool.count <= high:
            bounds = f"min {low}" if pool.max is None else f"min {low} and max {high}"
            yield (
                (*here, "count"),
                f"pool {pool.name}: count {pool.count} is not within {bounds}",
            )
        for name in pool.without:
            if not name.removeprefix(f"{pool.name}-").isdecimal():
                yield (*here, "without"), f"pool {pool.name}: {name} is not one of its machines"
        for taint in pool.taints:
            if not {"key", "effect"} <= set(taint) <= {"key", "value", "effect"}:
                yield (
                    (*here, "taints"),
                    f"pool {pool.name}: a taint has the keys key, effect and optionally value",
                )
            elif taint["effect"] not in TAINT_EFFECTS:
                yield (
                    (*here, "taints"),
                    f"pool {pool.name}: the effect {taint['effect']} is not one of "
                    f"{', '.join(TAINT_EFFECTS)}",
                )


def _cloud_network(settings: schema.ClusterSettings) -> Found:
    cloud = settings.cloud
    for key, text in _existing(providers.CLOUDS[settings.provider], cloud):
        yield _setting("cloud", *key.split(".")), text
    try:
        if not cloud.existing.given:
            cloud_layout.subnets(
                cloud.network, len(cloud_layout.zones(settings.provider, cloud)), public=True
            )
    except ValueError as error:
        yield _setting("cloud", "network"), str(error)
    if settings.network.mode != "vxlan":
        yield (
            _setting("network", "mode"),
            "cloud machines are in several subnets; set network.mode: vxlan, or omit it",
        )
    for key in ("ssh_from", "api_from"):
        if not getattr(cloud.access, key):
            yield (
                _setting("cloud", "access", key),
                (
                    "the list is empty, so nobody could connect; name a network, such as your own "
                    "address with /32"
                ),
            )


def _existing(known: interface.Cloud, settings: cloud.CloudSettings) -> interface.Problems:
    """Check the settings of an existing network."""
    existing = settings.existing
    if existing.vpc and existing.network:
        yield "existing.vpc", "is the same as cloud.existing.network; remove one of the two"
    elif existing.given:
        yield from known.network_problems(settings)
    else:
        if existing.private or existing.public or existing.security_groups:
            yield (
                "existing.network",
                f"subnets and security groups belong to a network; name it in {known.network}",
            )
        if settings.access.mode == "private":
            yield (
                "access.mode",
                (
                    "a new network cannot be reached with private addresses only; use the mode "
                    "bastion, or name your network in cloud.existing"
                ),
            )
