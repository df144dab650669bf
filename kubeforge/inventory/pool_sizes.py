"""Records the pool sizes that `kubeforge watch` has set, so that `up` keeps them.

Changing a pool's `count` in the inventory overrides the recorded size.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeVar

import msgspec

from kubeforge import errors
from kubeforge.config import cloud, local_machines, schema
from kubeforge.state import local as states

Pool = TypeVar("Pool", cloud.NodePool, local_machines.LocalPool)


class PoolSize(msgspec.Struct, frozen=True, kw_only=True):
    """A pool's autoscaled size. `asked` is the inventory's count, and `without` lists removed machines."""

    asked: int
    count: int
    without: tuple[str, ...] = ()


Notes = Mapping[str, PoolSize]
"""The recorded sizes, by pool name."""


def read(state: states.ClusterState) -> Notes:
    """Return the recorded sizes.

    Raises: errors.StateError if the file is damaged.
    """
    try:
        return msgspec.json.decode(state.pools.read_bytes(), type=dict[str, PoolSize])
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise errors.StateError(
            f"{state.pools} is damaged: {error}",
            hint="remove it; the pools then return to the counts in the inventory",
        ) from error


def write(state: states.ClusterState, notes: Notes) -> None:
    text = msgspec.json.encode(dict(notes), order="sorted")
    states.write_atomic(state.pools, msgspec.json.format(text) + b"\n")


def pools(settings: schema.ClusterSettings) -> Sequence[cloud.NodePool | local_machines.LocalPool]:
    """The pools of the cluster's provider."""
    if settings.is_hosted:
        return settings.hosted.pools
    return settings.cloud.pools if settings.provider != "none" else ()


def apply(settings: schema.ClusterSettings, notes: Notes) -> schema.ClusterSettings:
    """Return the settings with the recorded pool sizes."""
    if not notes:
        return settings
    replace = msgspec.structs.replace
    return replace(
        settings,
        local=replace(settings.local, pools=tuple(_scaled(pool, notes) for pool in settings.local.pools)),
        libvirt=replace(
            settings.libvirt, pools=tuple(_scaled(pool, notes) for pool in settings.libvirt.pools)
        ),
        cloud=replace(settings.cloud, pools=tuple(_scaled(pool, notes) for pool in settings.cloud.pools)),
    )


def _scaled(pool: Pool, notes: Notes) -> Pool:
    if pool.name not in notes:
        return pool
    count, without = _size(pool, notes[pool.name])
    return msgspec.structs.replace(pool, count=count, without=without)


def _size(pool: cloud.NodePool | local_machines.LocalPool, note: PoolSize) -> tuple[int, tuple[str, ...]]:
    count = note.count if note.asked == pool.count else pool.count
    if pool.max is not None:
        count = min(count, pool.max)
    return max(count, pool.min or 0), tuple(dict.fromkeys((*pool.without, *note.without)))
