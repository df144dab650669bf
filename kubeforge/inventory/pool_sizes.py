"""Records the pool sizes that `kubeforge watch` has set, so that `up` keeps them.

Changing a pool's `count` in the inventory overrides the recorded size.
"""

from collections.abc import Mapping, Sequence

import msgspec

from kubeforge import errors
from kubeforge.config import cloud, local_machines, schema
from kubeforge.state import local as states


class PoolSize(msgspec.Struct, frozen=True, kw_only=True):
    """A pool's autoscaled size. `asked` is the inventory's count, and `without` lists removed machines."""

    asked: int
    count: int
    without: tuple[str, ...] = ()


PoolSizes = Mapping[str, PoolSize]
"""The recorded sizes, by pool name."""


def read(state: states.ClusterState) -> PoolSizes:
    """Return the recorded sizes.

    Raises: errors.StateError if the file is damaged.
    """
    try:
        return msgspec.json.decode(state.pool_sizes_file.read_bytes(), type=dict[str, PoolSize])
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{state.pool_sizes_file} is damaged: {error}",
            hint="remove it; the pools then return to the counts in the inventory",
        ) from error


def write(state: states.ClusterState, sizes: PoolSizes) -> None:
    text = msgspec.json.encode(dict(sizes), order="sorted")
    states.write_atomic(state.pool_sizes_file, msgspec.json.format(text) + b"\n")


def provider_pools(settings: schema.ClusterSettings) -> Sequence[cloud.NodePool | local_machines.LocalPool]:
    """The pools of the cluster's provider."""
    if settings.is_hosted:
        return settings.hosted_settings.pools
    return settings.cloud.pools if settings.provider != "none" else ()


def apply(settings: schema.ClusterSettings, sizes: PoolSizes) -> schema.ClusterSettings:
    """Return the settings with the recorded pool sizes."""
    if not sizes:
        return settings
    replace = msgspec.structs.replace
    return replace(
        settings,
        local=replace(
            settings.local, pools=tuple(_with_recorded_size(pool, sizes) for pool in settings.local.pools)
        ),
        libvirt=replace(
            settings.libvirt, pools=tuple(_with_recorded_size(pool, sizes) for pool in settings.libvirt.pools)
        ),
        cloud=replace(
            settings.cloud, pools=tuple(_with_recorded_size(pool, sizes) for pool in settings.cloud.pools)
        ),
    )


def _with_recorded_size[Pool: (cloud.NodePool, local_machines.LocalPool)](
    pool: Pool, sizes: PoolSizes
) -> Pool:
    if pool.name not in sizes:
        return pool
    count, excluded_names = _effective_size(pool, sizes[pool.name])
    return msgspec.structs.replace(pool, count=count, without=excluded_names)


def _effective_size(
    pool: cloud.NodePool | local_machines.LocalPool, recorded_size: PoolSize
) -> tuple[int, tuple[str, ...]]:
    count = recorded_size.count if recorded_size.asked == pool.count else pool.count
    if pool.max is not None:
        count = min(count, pool.max)
    return max(count, pool.min or 0), tuple(dict.fromkeys((*pool.without, *recorded_size.without)))
