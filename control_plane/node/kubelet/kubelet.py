"""Starts and runs a kubelet. One task group owns every task.

``startup`` waits for the runtime and the client certificate, and ``assembly`` builds the components. The
kubelet then reads the existing containers and starts its pod sources, node updates and server. Static pods
need no API server.

Source: kubernetes pkg/kubelet/kubelet.go (NewMainKubelet, Run).
"""

import asyncio
import contextlib
import logging
import os

from control_plane.client import rest
from control_plane.component_base import app
from control_plane.lib import tasks
from control_plane.lib.clock import RealClock
from control_plane.node.kubelet import host_checks, machine, metrics, node_ip, startup, tracing
from control_plane.node.kubelet.assembly import loops, parts
from control_plane.node.kubelet.assembly.base import Host
from control_plane.node.kubelet.cri.client import RuntimeCallError, RuntimeClient
from control_plane.node.kubelet.node import allocatable_enforcement
from control_plane.node.kubelet.node.status import VERSION
from control_plane.node.kubelet.options import Options
from control_plane.node.kubelet.runtime import dns, pleg
from control_plane.node.kubelet.volumes import mounts

log = logging.getLogger(__name__)


class _Stopped(Exception):
    """Cancels the task group on a normal shutdown."""


async def serve(options: Options, stop: asyncio.Event) -> None:
    """Runs until ``stop`` is set. Raises: UsageError."""
    config, clock = options.config, RealClock()
    host_checks.check_host(config)
    os.makedirs(options.root_dir, mode=0o750, exist_ok=True)
    mounts.make_shared(options.root_dir)
    # Node agents such as Rook's CSI plugin mount these as hostPath volumes of the type Directory.
    for name in ("pods", "plugins"):
        os.makedirs(os.path.join(options.root_dir, name), mode=0o750, exist_ok=True)
    spans = tracing.build_spans(config.tracing, options.node_name)
    runtime = RuntimeClient(
        config.container_runtime_endpoint,
        image_endpoint=config.image_service_endpoint,
        timeout=config.runtime_request_timeout,
        spans=spans,
    )
    addresses = node_ip.node_addresses(options)
    try:
        # On a slow machine the controller manager, which signs the certificate, may start much later.
        async with app.extend_start_timeout(clock):
            identity = await startup.wait_for_runtime(runtime, config.container_runtime_endpoint, clock, stop)
            if identity is None or stop.is_set():
                return
            credentials = await startup.wait_for_credentials(options, clock, stop)
            if stop.is_set():
                return
        client = rest.Client(credentials, f"kubelet/{VERSION}") if credentials else None
        try:
            host = Host(
                options=options,
                clock=clock,
                machine=machine.discover_machine(),
                addresses=addresses,
                runtime=runtime,
                identity=identity,
                cgroup_driver=await startup.detect_cgroup_driver(runtime, config.cgroup_driver),
                image_fs=await startup.image_directory(runtime, options.root_dir),
                container_fs=await startup.writable_layer_directory(runtime),
                spans=spans,
            )
            await _run_kubelet(host, client, stop)
        finally:
            if client is not None:
                await client.close()
    finally:
        await runtime.close()
        await asyncio.to_thread(spans.close)


async def _read_existing_pods(cache: pleg.RuntimeCache) -> None:
    """Fills the cache. A single unreadable pod does not keep the others from running.

    Raises: RuntimeCallError if the runtime cannot list its pods.
    """
    try:
        await cache.relist()
    except RuntimeCallError as error:
        if not any(map(cache.last_read_error, cache.pod_uids())):
            raise
        log.warning("cannot read all existing pods: %s", error)


async def _run_kubelet(host: Host, client: rest.Client | None, stop: asyncio.Event) -> None:
    try:
        async with contextlib.AsyncExitStack() as exit_stack, tasks.IsolatingTaskGroup() as group:
            components = parts.build_kubelet(host, client, group)
            base_deps = components.base
            components.node.facts.check()
            await _read_existing_pods(base_deps.cache)
            await components.storage.pull_records.recover_intents(host.runtime.list_images)
            await base_deps.health.check()
            if base_deps.cgroups is not None:
                await base_deps.cgroups.ensure_qos_cgroups()
                if host.options.config.memory_reservation_policy != "TieredReservation":
                    await base_deps.cgroups.clear_memory_protection()
                await allocatable_enforcement.limit_reserved_cgroups(
                    host.options.config, base_deps.cgroups, base_deps.report.node
                )
            for name, loop_function in loops.build_loops(components).items():
                tasks.start_loop(name, loop_function, host.clock, group)
            exit_stack.push_async_callback(components.listener.stop)
            await components.listener.start()
            metrics.NODE_NAME.labels(host.options.node_name).set(1)
            base_deps.report.node("Normal", "Starting", "Starting kubelet.")
            config = host.options.config
            if warning := dns.host_search_warning(config.resolv_conf, config.cluster_domain):
                base_deps.report.node("Warning", "CheckLimitsForResolvConf", warning)
            if warning := host_checks.swappable_volumes_warning(host.machine.swap, host.options.root_dir):
                base_deps.report.node("Warning", "PossibleMemoryBackedVolumesOnDisk", warning)
            app.notify("READY=1")
            await stop.wait()
            # Only the kubelet's tasks stop. Pods keep running.
            raise _Stopped
    except* _Stopped:
        log.info("stopped")
