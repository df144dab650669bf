"""Lists the kubelet's background loops by name."""

import asyncio
import contextlib
import functools
from collections.abc import Callable, Coroutine
from typing import Any, Final

from control_plane.api import v1
from control_plane.node.kubelet import machine as machines
from control_plane.node.kubelet.assembly.base import Base
from control_plane.node.kubelet.assembly.membership import Membership
from control_plane.node.kubelet.assembly.parts import Parts
from control_plane.node.kubelet.assembly.plugins import Plugins
from control_plane.node.kubelet.assembly.pods import Pods
from control_plane.node.kubelet.devices.pod_resources import PodResources
from control_plane.node.kubelet.node import allocatable_enforcement
from control_plane.node.kubelet.node.oom_events import OomWatcher
from control_plane.node.kubelet.pods import static
from control_plane.node.kubelet.runtime.cgroups import CgroupManager
from control_plane.node.kubelet.server.pods_api import PodsApi
lazy from control_plane.node.kubelet.node.system_cgroups import SystemCgroups

_MIRRORS_SECONDS: Final = 5.0

type Loops = dict[str, Callable[[], Coroutine[Any, Any, None]]]
type StaticPods = dict[str, dict[str, v1.Pod]]
"""Static pods by source kind and UID."""


def build_loops(parts: Parts) -> Loops:
    return _standalone_loops(parts) | (
        _cluster_loops(parts.plugins, parts.membership) if parts.membership else {}
    )


def _standalone_loops(parts: Parts) -> Loops:
    """Returns the loops that also run in standalone mode."""
    base_deps, storage, node = parts.base, parts.storage, parts.node
    options, workers = base_deps.host.options, base_deps.workers
    pod_resources = PodResources(
        options.root_dir, parts.plugins.devices, parts.plugins.claims, node.placement, workers.active_pods
    )
    pods_api = PodsApi(options.root_dir, workers, parts.pods.status, base_deps.host.clock)
    loops: Loops = {
        "pleg": base_deps.cache.run,
        "runtime-events": base_deps.cache.watch_runtime_events,
        "runtime-health": base_deps.health.run,
        "housekeeping": parts.pods.manager.run,
        "eviction": storage.eviction.run,
        "gc": storage.gc.run,
        "log-rotation": storage.log_rotation.run,
        "storage": storage.local.run,
        "volume-stats": storage.volume_stats.run,
        "serving-files": parts.listener.watch_tls_files,
        "oom": OomWatcher(base_deps.report.node).run,
        "devices": parts.plugins.devices.run,
        "pod-resources": pod_resources.run,
        "pods-api": pods_api.run,
    }
    if (cgroups := base_deps.cgroups) is not None:
        loops["node-allocatable"] = lambda: _enforce_allocatable(base_deps, cgroups)
    if options.config.kubelet_cgroups or options.config.system_cgroups:
        system_cgroups = SystemCgroups(
            options.config.kubelet_cgroups, options.config.system_cgroups, base_deps.host.clock
        )
        loops["own-cgroups"] = system_cgroups.run
    if node.shutdown.is_enabled:
        loops["shutdown"] = node.shutdown.run
    if node.placement.needs_reconcile_loop:
        loops["placement"] = node.placement.run
    pods_by_source: StaticPods = {}
    for source in base_deps.static:
        follow_static_pods = functools.partial(
            _follow_static_pods, base_deps, parts.pods, source, pods_by_source
        )
        loops[f"static-pods-{source.kind}"] = follow_static_pods
    return loops


def _cluster_loops(plugins: Plugins, member: Membership) -> Loops:
    return {
        "csi": member.csi.run,
        "resource-claims": plugins.claims.run,
        "events": member.api.recorder.run,
        "node": member.keeper.run,
        "certificates": member.certificates.run,
        "lease": member.lease.run,
        **{f"informer-{informer.resource.resource}": informer.run for informer in member.api.informers.all},
    }


async def _enforce_allocatable(base_deps: Base, cgroups: CgroupManager) -> None:
    config, machine = base_deps.host.options.config, base_deps.host.machine
    desired_limits = allocatable_enforcement.kubepods_limits(
        machine.cpus,
        machine.memory,
        allocatable_enforcement.sum_reservations(config.system_reserved, config.kube_reserved),
        enforced="pods" in config.enforce_node_allocatable,
        pids=machines.pid_stats()[0],
        huge_pages=machine.huge_pages,
    )
    await allocatable_enforcement.enforce_kubepods_limits(
        cgroups, desired_limits, base_deps.host.clock, base_deps.report.node
    )


async def _follow_static_pods(
    base_deps: Base, pods: Pods, source: static.Source, pods_by_source: StaticPods
) -> None:
    """Follows a static pod source.

    If pods are already running, it first waits briefly for the mirror pods, which hold their last status.
    """

    def on_pods_changed(source_pods: dict[str, v1.Pod]) -> None:
        pods_by_source[source.kind] = source_pods
        pods.manager.sync_static_pods(
            {uid: pod for by_uid in pods_by_source.values() for uid, pod in by_uid.items()}
        )

    if base_deps.api is not None and any(pod.running_containers for pod in base_deps.cache.all()):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_MIRRORS_SECONDS):
                await base_deps.api.informers.pods.wait_for_sync()
    await source.run(on_pods_changed)
