"""Describes the pools to the autoscaler, and turns its decisions into pool sizes for `up`."""

import os
from collections.abc import Collection, Mapping, Sequence

from control_plane.api import quantity
from control_plane.services.cluster_autoscaler import messages
from kubeforge.config import cloud, cloud_layout, kubelets, local_machines, providers, schema
from kubeforge.config.watch import WatchSettings
from kubeforge.inventory import clouds, local_pools, members, model, pool_sizes, reserved_memory
from kubeforge.state import local as states

type Pool = cloud.NodePool | local_machines.LocalPool
EVICTION_THRESHOLD_BYTES = 100 * 1024**2
"""Bytes that a kubelet keeps free."""
_GUEST_MEMORY_FRACTION = 0.94
"""An estimate of the share of a VM's memory that its kernel reports as capacity."""


def scalable_pools(inventory: model.Inventory) -> list[Pool]:
    """The pools that may be scaled: those with a maximum."""
    return [pool for pool in pool_sizes.provider_pools(inventory.settings) if pool.max is not None]


def node_names(inventory: model.Inventory, pool: str) -> tuple[str, ...]:
    return tuple(
        machine.name for machine in inventory.machines if machine.labels.get(clouds.POOL_LABEL) == pool
    )


def describe_pools(
    inventory: model.Inventory, state: states.ClusterState, paused: Sequence[str]
) -> tuple[messages.Pool, ...]:
    """Describe the scalable pools. `paused` names those whose last scale-up failed."""
    max_size_machines = _machines_at_max_size(inventory, state)
    descriptions = []
    for pool in scalable_pools(inventory):
        existing_names = node_names(inventory, pool.name)
        upcoming_machines = [
            machine
            for machine in max_size_machines
            if machine.labels[clouds.POOL_LABEL] == pool.name and machine.name not in existing_names
        ]
        descriptions.append(
            messages.Pool(
                name=pool.name,
                min=pool.min or 0,
                max=pool.max or 0,
                nodes=existing_names,
                coming=tuple(upcoming_machines),
                allocatable=_pool_allocatable(inventory.settings, pool)
                if isinstance(pool, local_machines.LocalPool)
                else {},
                paused=pool.name in paused,
            )
        )
    return tuple(descriptions)


def _machines_at_max_size(inventory: model.Inventory, state: states.ClusterState) -> list[messages.Machine]:
    """Return the machines that the pools would have at their maximum size."""
    settings = inventory.settings
    size_records = {
        pool.name: pool_sizes.PoolSize(asked=pool.count, count=pool.max or 0)
        for pool in scalable_pools(inventory)
    }
    settings = pool_sizes.apply(settings, size_records)
    if not clouds.is_cloud_provider(settings):
        hosts = [machine for machine in inventory.machines if clouds.POOL_LABEL not in machine.labels]
        planned_machines = local_pools.planned_machines(settings, hosts, members.read(state))
        return [
            _machine_message(machine.name, machine.labels, machine.taints or ())
            for machine in planned_machines
        ]
    outputs = clouds.read_outputs(state)
    present_machines = outputs.machines if outputs else ()
    return [
        _machine_message(machine.name, _cloud_labels(settings, machine), machine.taints)
        for machine in cloud_layout.plan_machines(settings.provider, settings.cloud, present_machines)
        if machine.pool
    ]


def _machine_message(
    name: str, labels: Mapping[str, str], taints: Sequence[Mapping[str, str]]
) -> messages.Machine:
    return messages.Machine(name=name, labels=dict(labels), taints=tuple(dict(taint) for taint in taints))


def _cloud_labels(settings: schema.ClusterSettings, machine: cloud_layout.PlannedMachine) -> dict[str, str]:
    """Return the labels that a new node will have, including those that the cloud adds."""
    region = settings.cloud.region
    zone = cloud_layout.effective_zones(settings.provider, settings.cloud)[machine.zone]
    return {
        "topology.kubernetes.io/region": region,
        "topology.kubernetes.io/zone": providers.CLOUDS[settings.provider].zone_label(region, zone),
        "node.kubernetes.io/instance-type": machine.size,
        clouds.POOL_LABEL: machine.pool,
        **machine.labels,
    }


def _pool_allocatable(settings: schema.ClusterSettings, pool: local_machines.LocalPool) -> dict[str, str]:
    if settings.provider == "libvirt":
        size = settings.libvirt.vm_size(("workers",), pool.size)
        size = local_machines.Size(size.cpu, int((size.memory or 0) * _GUEST_MEMORY_FRACTION))
    else:
        size = local_machines.parse_size(pool.size)
    reserved_resources = kubelets.total_reserved(pool.kubelet)
    capacity = size.memory or local_machines.host_memory_bytes()
    memory = capacity - EVICTION_THRESHOLD_BYTES
    if reserved_memory.has_default(settings, pool.kubelet, pool.size, is_control_plane=False):
        memory -= reserved_memory.default_bytes(capacity, is_control_plane=False)
    return {
        "cpu": quantity.subtract(str(size.cpu or os.cpu_count() or 1), reserved_resources.get("cpu", "0")),
        "memory": quantity.subtract(str(memory), reserved_resources.get("memory", "0")),
    }


def autoscaler_options(settings: WatchSettings, *, scale_down: bool = True) -> messages.Options:
    return messages.Options(
        scale_down_enabled=settings.scale_down_enabled and scale_down,
        scale_down_unneeded_time=settings.scale_down_unneeded_time.total_seconds(),
        scale_down_delay_after_add=settings.scale_down_delay_after_add.total_seconds(),
        scale_down_utilization_threshold=settings.scale_down_utilization_threshold,
        skip_nodes_with_local_storage=settings.skip_nodes_with_local_storage,
        skip_nodes_with_system_pods=settings.skip_nodes_with_system_pods,
        expendable_pods_priority_cutoff=settings.expendable_pods_priority_cutoff,
    )


def pool_size_records(
    inventory: model.Inventory,
    before: pool_sizes.PoolSizes,
    current_members: Collection[str],
    *,
    sizes: Mapping[str, int] | None = None,
    removed: Sequence[str] = (),
    replaced: Sequence[str] = (),
) -> dict[str, pool_sizes.PoolSize]:
    """Return the pool size records for new `sizes`, excluding `removed` and `replaced` machines.

    An excluded name can be used again once its machine is no longer in `current_members`.
    """
    records = dict(before)
    for pool in pool_sizes.provider_pools(inventory.settings):
        existing_names = node_names(inventory, pool.name)
        dropped_names = [name for name in existing_names if name in removed or name in replaced]
        count = (sizes or {}).get(
            pool.name, len(existing_names) - sum(name in removed for name in existing_names)
        )
        if count == len(existing_names) and not dropped_names:
            continue
        excluded_names = before[pool.name].without if pool.name in before else ()
        records[pool.name] = pool_sizes.PoolSize(
            asked=inventory.counts.get(pool.name, pool.count),
            count=count,
            without=(*(name for name in excluded_names if name in current_members), *dropped_names),
        )
    return records
