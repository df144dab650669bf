"""Builds the components that manage volumes, images, logs and disk space."""

import msgspec

from control_plane.node.kubelet import (
    config_map_and_secret_watches,
    eviction,
    image_pull_setup,
    local_storage,
    projections,
)
from control_plane.node.kubelet import image_gc as gc
from control_plane.node.kubelet.assembly.base import ApiServer, Base
from control_plane.node.kubelet.assembly.plugins import Plugins
from control_plane.node.kubelet.eviction import EvictionManager
from control_plane.node.kubelet.image_gc import GarbageCollector
from control_plane.node.kubelet.pods.references import References
from control_plane.node.kubelet.runtime import credential_providers, log_rotation
from control_plane.node.kubelet.runtime.image_pulls import ImageManager
from control_plane.node.kubelet.runtime.log_rotation import LogRotation
from control_plane.node.kubelet.runtime.pull_records import PullRecords
from control_plane.node.kubelet.server.volume_stats import VolumeStats
from control_plane.node.kubelet.volumes.csi import expansion
from control_plane.node.kubelet.volumes.csi.plugin import CsiPlugin
from control_plane.node.kubelet.volumes.manager import VolumeManager


class Storage(msgspec.Struct, frozen=True, kw_only=True):
    """The components that use or reclaim the node's disk space."""

    images: ImageManager
    pull_records: PullRecords
    csi: CsiPlugin | None
    references: References
    volumes: VolumeManager
    volume_stats: VolumeStats
    local: local_storage.LocalStorage
    log_rotation: LogRotation
    gc: GarbageCollector
    eviction: EvictionManager


def build_storage_managers(base: Base, plugins: Plugins) -> Storage:
    host, api, workers = base.host, base.api, base.workers
    options, clock, runtime = host.options, host.clock, host.runtime
    config = options.config
    accounts = credential_providers.Accounts(api.client, api.tokens) if api else None
    image_manager, records = image_pull_setup.build_image_pull_managers(
        options, runtime, clock, accounts, host.identity.name
    )
    references = _build_object_references(base)
    expander = None
    if api:
        expander = expansion.Expander(api.client, clock, options.node_name, api.recorder.event)
    csi = _build_csi_plugin(base, api, expander, plugins) if api and expander else None
    volumes = VolumeManager(
        options.root_dir,
        references,
        host.machine.memory,
        base.report.pod,
        csi,
        expander,
        host.machine.selinux,
        base.cached_node,
    )
    # Upstream turns the measurements off with 0, and the storage limits with them.
    stats_interval = max(float(config.volume_stats_agg_period) or 60.0, 1.0)
    storage_monitor = local_storage.LocalStorage(
        runtime,
        clock,
        log_root=config.pod_logs_dir,
        pods=workers.active_pods,
        pod_dir=volumes.pod_dir,
        is_running=lambda uid, container_id: any(
            container.id == container_id for container in base.cache.get(uid).running_containers
        ),
        interval=stats_interval,
    )
    collector = gc.GarbageCollector(
        runtime, base.cache, clock, config, host.image_fs, base.report.node, records.prune
    )
    return Storage(
        images=image_manager,
        pull_records=records,
        csi=csi,
        references=references,
        volumes=volumes,
        volume_stats=VolumeStats(volumes, workers.active_pods, clock, stats_interval),
        local=storage_monitor,
        log_rotation=log_rotation.LogRotation(
            runtime,
            base.cache,
            clock,
            max_size=config.container_log_max_size,
            max_files=config.container_log_max_files,
            interval=float(config.container_log_monitor_interval),
        ),
        gc=collector,
        eviction=eviction.EvictionManager(
            config,
            options.root_dir,
            host.image_fs,
            clock,
            base.cgroups,
            eviction.EvictionCallbacks(
                active=workers.active_pods,
                evict=workers.evict,
                record=base.report.pod,
                record_node=base.report.node,
                reclaim_disk=collector.delete_unused_images,
                disk_usage=storage_monitor.pod_usage,
                running=lambda uid: base.cache.get(uid).running_containers,
                on_pressure=base.node_changed.set,
                measure_disk=storage_monitor.measure_pod_usage,
                released=workers.are_pods_released,
                remove_containers=workers.free_disk_space,
                record_annotated=base.report.pod,
                measure_containers=storage_monitor.measure_containers,
                container_stats=runtime.list_container_stats,
            ),
            host.container_fs,
        ),
    )


def _build_object_references(base_deps: Base) -> References:
    api, clock, wake_workers = base_deps.api, base_deps.host.clock, base_deps.workers.wake_many
    if api is None:
        return References(None, None, None)
    projected_sources = projections.build_projections(
        api.client,
        base_deps.group,
        clock,
        api.tokens,
        node_name=base_deps.host.options.node_name,
        node=base_deps.cached_node,
        wake=wake_workers,
        record=base_deps.report.pod,
    )
    return References(
        api.client,
        config_map_and_secret_watches.ObjectCache(api.client, base_deps.group, clock, wake_workers),
        projected_sources,
    )


def _build_csi_plugin(
    base_deps: Base, api: ApiServer, expander: expansion.Expander, plugins: Plugins
) -> CsiPlugin:
    options = base_deps.host.options
    return CsiPlugin(
        api.client,
        base_deps.host.clock,
        root_dir=options.root_dir,
        node_name=options.node_name,
        node=api.informers.node,
        drivers=api.informers.csi_drivers,
        token_manager=api.tokens,
        on_in_use_change=base_deps.node_changed.set,
        expander=expander,
        others={"DRAPlugin": plugins.claims, "DevicePlugin": plugins.devices},
        runtime_status=base_deps.cache.get,
        record=base_deps.report.pod,
    )
