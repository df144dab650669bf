"""Validates cloud and pool settings before machines are planned from them."""

import re
from collections.abc import Iterator, Sequence

from kubeforge.config import cloud, cloud_layout, decode, libvirt, local_machines, providers, schema
from kubeforge.config.providers import interface

MAX_CLOUD_NAME_LENGTH = 20
"""The maximum length of a cluster's name in a cloud, leaving space for `-api` and a random suffix."""
TAINT_EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")
_HOST = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)+")
Problems = Iterator[tuple[tuple[str, ...], str]]


def cloud_problems(settings: schema.ClusterSettings, locate: decode.LocateKey) -> list[str]:
    """Return every error in the cloud settings."""
    checks = (
        _validate_cloud,
        _validate_provider_specific,
        _validate_cloud_pools,
        _validate_cloud_network,
        _validate_cloud_access,
        _validate_cloud_dns,
    )
    return [f"{locate(path)}: {text}" for check in checks for path, text in check(settings)]


def local_pool_problems(settings: schema.ClusterSettings, locate: decode.LocateKey) -> list[str]:
    """Return every error in the local pools."""
    return [f"{locate(path)}: {text}" for path, text in _validate_local_pools(settings)]


def _setting_path(*keys: str) -> tuple[str, ...]:
    return ("all", "vars", "kubeforge", *keys)


def _validate_cloud(settings: schema.ClusterSettings) -> Problems:
    cloud = settings.cloud
    if not cloud.region:
        yield _setting_path("cloud", "region"), f"{settings.provider} needs a region; set cloud.region"
    for provider, cloud_provider in providers.CLOUDS.items():
        key = cloud_provider.account
        is_set = bool(key and getattr(cloud, key))
        if is_set and settings.provider != provider:
            yield (
                _setting_path("cloud", key),
                f"{key} is a setting for {provider}, but the provider is {settings.provider}",
            )
        if cloud_provider.needs_account and not is_set and settings.provider == provider:
            yield _setting_path("cloud", key), f"{provider} needs a {key}; set cloud.{key}"
    if len(settings.name) > MAX_CLOUD_NAME_LENGTH:
        yield (
            _setting_path("name"),
            (
                f"{settings.name} is too long for load balancer names; "
                f"use at most {MAX_CLOUD_NAME_LENGTH} characters"
            ),
        )
    if not settings.name[0].isalpha():
        yield _setting_path("name"), f"{settings.name}: in a cloud the name must begin with a letter"
    if len(set(cloud.zones)) < len(cloud.zones):
        yield _setting_path("cloud", "zones"), "a zone is listed twice; remove one"
    if settings.datastore == "sqlite" and cloud.control_plane.count > 1:
        yield (
            _setting_path("datastore"),
            (
                "sqlite supports one control-plane machine; set cloud.control_plane.count: 1 or "
                "datastore: etcd"
            ),
        )


def _validate_provider_specific(settings: schema.ClusterSettings) -> Problems:
    """Run the provider-specific checks."""
    cloud_provider = providers.CLOUDS[settings.provider]
    try:
        cloud_provider.check_tags(settings.cloud)
    except ValueError as error:
        yield _setting_path("cloud", "tags"), str(error)
    for registry in settings.cloud.registries:
        try:
            cloud_provider.registry.parse(registry)
        except ValueError as error:
            yield _setting_path("cloud", "registries"), str(error)
    if len({registry.lower() for registry in settings.cloud.registries}) < len(settings.cloud.registries):
        yield _setting_path("cloud", "registries"), "a registry is listed twice; remove one"
    for key, text in cloud_provider.problems(settings.cloud):
        yield _setting_path("cloud", *key.split(".")), text


def _validate_cloud_access(settings: schema.ClusterSettings) -> Problems:
    access_settings = settings.cloud.access
    providers_by_mode = {
        cloud_provider.tunnel.mode: name
        for name, cloud_provider in providers.CLOUDS.items()
        if cloud_provider.tunnel
    }
    if providers_by_mode.get(access_settings.mode, settings.provider) != settings.provider:
        tunnel = providers.CLOUDS[settings.provider].tunnel
        alternatives = f"{tunnel.mode} or bastion" if tunnel else "bastion"
        yield (
            _setting_path("cloud", "access", "mode"),
            (
                f"{access_settings.mode} is only available in {providers_by_mode[access_settings.mode]}; "
                f"in {settings.provider} use {alternatives}"
            ),
        )
    elif (
        access_settings.mode in providers_by_mode
        and access_settings.ssh_from != cloud.AccessSettings().ssh_from
    ):
        yield (
            _setting_path("cloud", "access", "ssh_from"),
            (
                f"with mode {access_settings.mode}, the account's permissions control SSH access instead of "
                "networks; remove this setting"
            ),
        )


def _validate_cloud_dns(settings: schema.ClusterSettings) -> Problems:
    dns = settings.cloud.dns
    if bool(dns.name) is not bool(dns.zone):
        yield (
            _setting_path("cloud", "dns"),
            "a DNS name for the API needs both cloud.dns.name and cloud.dns.zone",
        )
    elif dns.name and not _HOST.fullmatch(dns.name):
        yield _setting_path("cloud", "dns", "name"), f"{dns.name} is not a DNS name such as api.example.org"


def _validate_cloud_pools(settings: schema.ClusterSettings) -> Problems:
    cloud = settings.cloud
    yield from _validate_pools(cloud.pools, _setting_path("cloud", "pools"))
    zones = cloud_layout.effective_zones(settings.provider, cloud)
    for zone in cloud.control_plane.zones:
        if zone not in zones:
            yield (
                _setting_path("cloud", "control_plane", "zones"),
                f"zone {zone} is not one of the cluster's ({', '.join(zones)})",
            )
    for number, pool in enumerate(cloud.pools, start=1):
        for zone in pool.zones:
            if zone not in zones:
                yield (
                    _setting_path("cloud", "pools", str(number), "zones"),
                    f"pool {pool.name}: zone {zone} is not one of the cluster's ({', '.join(zones)})",
                )


def _validate_local_pools(settings: schema.ClusterSettings) -> Problems:
    if settings.local.pools and settings.provider != "local":
        yield (
            _setting_path("local", "pools"),
            (f"these pools are for provider local, but the provider is {settings.provider}; remove them"),
        )
        return
    yield from _validate_pools(settings.hosted_settings.pools, _setting_path(settings.provider, "pools"))
    if settings.libvirt.pool_addresses:
        try:
            settings.libvirt.pool_range()
        except ValueError as error:
            yield _setting_path("libvirt", "pool_addresses"), str(error)
    parse_size = libvirt.parse_size if settings.provider == "libvirt" else local_machines.parse_size
    for number, pool in enumerate(settings.hosted_settings.pools, start=1):
        try:
            parse_size(pool.size)
        except ValueError as error:
            yield _setting_path(settings.provider, "pools", str(number), "size"), f"pool {pool.name}: {error}"


def _validate_pools(
    pools: Sequence[cloud.NodePool | local_machines.LocalPool], key_path: tuple[str, ...]
) -> Problems:
    seen: set[str] = set()
    for number, pool in enumerate(pools, start=1):
        path_keys = (*key_path, str(number))
        if pool.name in seen:
            yield (*path_keys, "name"), f"the pool name {pool.name} is used twice; names must be unique"
        seen.add(pool.name)
        min_size, max_size = pool.min or 0, pool.count if pool.max is None else pool.max
        if not min_size <= pool.count <= max_size:
            bounds = f"min {min_size}" if pool.max is None else f"min {min_size} and max {max_size}"
            yield (
                (*path_keys, "count"),
                f"pool {pool.name}: count {pool.count} is not within {bounds}",
            )
        for name in pool.without:
            if not name.removeprefix(f"{pool.name}-").isdecimal():
                yield (*path_keys, "without"), f"pool {pool.name}: {name} is not one of its machines"
        for taint in pool.taints:
            if not {"key", "effect"} <= set(taint) <= {"key", "value", "effect"}:
                yield (
                    (*path_keys, "taints"),
                    f"pool {pool.name}: a taint has the keys key, effect and optionally value",
                )
            elif taint["effect"] not in TAINT_EFFECTS:
                yield (
                    (*path_keys, "taints"),
                    f"pool {pool.name}: the effect {taint['effect']} is not one of "
                    f"{', '.join(TAINT_EFFECTS)}",
                )


def _validate_cloud_network(settings: schema.ClusterSettings) -> Problems:
    cloud = settings.cloud
    for key, text in _validate_existing_network(providers.CLOUDS[settings.provider], cloud):
        yield _setting_path("cloud", *key.split(".")), text
    try:
        if not cloud.existing.network_id:
            cloud_layout.subnet_cidrs(
                cloud.network, len(cloud_layout.effective_zones(settings.provider, cloud)), public=True
            )
    except ValueError as error:
        yield _setting_path("cloud", "network"), str(error)
    if settings.network.mode != "vxlan":
        yield (
            _setting_path("network", "mode"),
            "cloud machines are in several subnets; set network.mode: vxlan, or omit it",
        )
    for key in ("ssh_from", "api_from"):
        if not getattr(cloud.access, key):
            yield (
                _setting_path("cloud", "access", key),
                (
                    "the list is empty, so nobody could connect; name a network, such as your own "
                    "address with /32"
                ),
            )


def _validate_existing_network(
    cloud_provider: interface.Cloud, settings: cloud.CloudSettings
) -> interface.Problems:
    """Check the settings of an existing network."""
    existing_network = settings.existing
    if existing_network.vpc and existing_network.network:
        yield "existing.vpc", "is the same as cloud.existing.network; remove one of the two"
    elif existing_network.network_id:
        yield from cloud_provider.network_problems(settings)
    else:
        if existing_network.private or existing_network.public or existing_network.security_groups:
            yield (
                "existing.network",
                f"subnets and security groups belong to a network; name it in {cloud_provider.network}",
            )
        if settings.access.mode == "private":
            yield (
                "access.mode",
                (
                    "a new network cannot be reached with private addresses only; use the mode "
                    "bastion, or name your network in cloud.existing"
                ),
            )
