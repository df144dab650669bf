"""Describes the pools to the autoscaler, and turns its decisions into pool sizes for `up`."""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping, Sequence

from control_plane.api import quantity
from control_plane.services.cluster_autoscaler import messages
from kubeforge.config import cloud, cloud_layout, kubelets, local_machines, providers, schema
from kubeforge.config.watch import WatchSettings
from kubeforge.inventory import clouds, local_pools, members, model, pool_sizes
from kubeforge.state import local as states

Pool = cloud.NodePool | local_machines.LocalPool
EVICTION = 100 * 1024**2
"""Bytes that a kubelet keeps free."""
_GUEST_MEMORY = 0.94
"""An estimate of the share of a VM's memory that its kernel reports as capacity."""


def scaling(inventory: model.Inventory) -> list[Pool]:
    """The pools that may be scaled: those with a maximum."""
    return [pool for pool in pool_sizes.pools(inventory.settings) if pool.max is not None]


def nodes(inventory: model.Inventory, pool: str) -> tuple[str, ...]:
    return tuple(one.name for one in inventory.machines if one.labels.get(clouds.POOL_LABEL) == pool)


def described(
    inventory: model.Inventory, state: states.ClusterState, paused: Sequence[str]
) -> tuple[messages.Pool, ...]:
    """Describe the scalable pools. `paused` names those whose last scale-up failed."""
    largest = _largest(inventory, state)
    found = []
    for pool in scaling(inventory):
        have = nodes(inventory, pool.name)
        coming = [
            one for one in largest if one.labels[clouds.POOL_LABEL] == pool.name and one.name not in have
        ]
        found.append(
            messages.Pool(
                name=pool.name,
                min=pool.min or 0,
                max=pool.max or 0,
                nodes=have,
                coming=tuple(coming),
                allocatable=_allocatable(inventory.settings, pool)
                if isinstance(pool, local_machines.LocalPool)
                else {},
                paused=pool.name in paused,
            )
        )
    return tuple(found)


def _largest(inventory: model.Inventory, state: states.ClusterState) -> list[messages.Machine]:
    """Return the machines that the pools would have at their maximum size."""
    settings = inventory.settings
    notes = {
        pool.name: pool_sizes.PoolSize(asked=pool.count, count=pool.max or 0) for pool in scaling(inventory)
    }
    settings = pool_sizes.apply(settings, notes)
    if not clouds.is_cloud(settings):
        hosts = [one for one in inventory.machines if clouds.POOL_LABEL not in one.labels]
        planned = local_pools.planned(settings, hosts, members.read(state))
        return [_machine(one.name, one.labels, one.taints or ()) for one in planned]
    outputs = clouds.read_outputs(state)
    present = outputs.machines if outputs else ()
    return [
        _machine(one.name, _cloud_labels(settings, one), one.taints)
        for one in cloud_layout.machines(settings.provider, settings.cloud, present)
        if one.pool
    ]


def _machine(name: str, labels: Mapping[str, str], taints: Sequence[Mapping[str, str]]) -> messages.Machine:
    return messages.Machine(name=name, labels=dict(labels), taints=tuple(dict(taint) for taint in taints))


def _cloud_labels(settings: schema.ClusterSettings, machine: cloud_layout.Planned) -> dict[str, str]:
    """Return the labels that a new node will have, including those that the cloud adds."""
    region = settings.cloud.region
    zone = cloud_layout.zones(settings.provider, settings.cloud)[machine.zone]
    return {
        "topology.kubernetes.io/region": region,
        "topology.kubernetes.io/zone": providers.CLOUDS[settings.provider].zone_label(region, zone),
        "node.kubernetes.io/instance-type": machine.size,
        clouds.POOL_LABEL: machine.pool,
        **machine.labels,
    }


def _allocatable(settings: schema.ClusterSettings, pool: local_machines.LocalPool) -> dict[str, str]:
    if settings.provider == "libvirt":
        size = settings.libvirt.size(("workers",), pool.size)
        size = local_machines.Size(size.cpu, int((size.memory or 0) * _GUEST_MEMORY))
    else:
        size = local_machines.parse_size(pool.size)
    kept = kubelets.total_reserved(pool.kubelet)
    memory = (size.memory or local_machines.computer_memory()) - EVICTION
    return {
        "cpu": quantity.subtract(str(size.cpu or os.cpu_count() or 1), kept.get("cpu", "0")),
        "memory": quantity.subtract(str(memory), kept.get("memory", "0")),
    }


def options(settings: WatchSettings, *, scale_down: bool = True) -> messages.Options:
    return messages.Options(
        scale_down_enabled=settings.scale_down_enabled and scale_down,
        scale_down_unneeded_time=settings.scale_down_unneeded_time.total_seconds(),
        scale_down_delay_after_add=settings.scale_down_delay_after_add.total_seconds(),
        scale_down_utilization_threshold=settings.scale_down_utilization_threshold,
        skip_nodes_with_local_storage=settings.skip_nodes_with_local_storage,
        skip_nodes_with_system_pods=settings.skip_nodes_with_system_pods,
        expendable_pods_priority_cutoff=settings.expendable_pods_priority_cutoff,
    )


def notes(
    inventory: model.Inventory,
    before: pool_sizes.Notes,
    present: Collection[str],
    *,
    sizes: Mapping[str, int] | None = None,
    removed: Sequence[str] = (),
    replaced: Sequence[str] = (),
) -> dict[str, pool_sizes.PoolSize]:
    """Return the pool size records for new `sizes`, excluding `removed` and `replaced` machines.

    An excluded name can be used again once its machine is no longer `present`.
    """
    found = dict(before)
    for pool in pool_sizes.pools(inventory.settings):
        have = nodes(inventory, pool.name)
        gone = [name for name in have if name in removed or name in replaced]
        count = (sizes or {}).get(pool.name, len(have) - sum(name in removed for name in have))
        if count == len(have) and not gone:
            continue
        going = before[pool.name].without if pool.name in before else ()
        found[pool.name] = pool_sizes.PoolSize(
            asked=inventory.counts.get(pool.name, pool.count),
            count=count,
            without=(*(name for name in going if name in present), *gone),
        )
    return found
