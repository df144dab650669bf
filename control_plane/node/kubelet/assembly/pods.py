"""Builds the components that run pods."""

import glob

import msgspec

from control_plane.api import node_addresses, quantity
from control_plane.node.kubelet import swap
from control_plane.node.kubelet.assembly.base import Base
from control_plane.node.kubelet.assembly.node import Node
from control_plane.node.kubelet.assembly.plugins import Plugins
from control_plane.node.kubelet.assembly.storage import Storage
from control_plane.node.kubelet.pods.manager import PodManager
from control_plane.node.kubelet.pods.worker_dependencies import PodServices
from control_plane.node.kubelet.probes.manager import ProbeManager
from control_plane.node.kubelet.runtime import cgroups, cri_translation
from control_plane.node.kubelet.runtime.containers import ContainerRunner
from control_plane.node.kubelet.runtime.manager import RuntimeManager
from control_plane.node.kubelet.runtime.probe_and_hook_actions import ActionRunner
from control_plane.node.kubelet.status.manager import StatusManager


class Pods(msgspec.Struct, frozen=True, kw_only=True):
    """The managers that run pods and report their status."""

    manager: PodManager
    status: StatusManager


def _runtime_node_settings(base_deps: Base, node: Node) -> cri_translation.Node:
    """Collects the node settings that affect container configuration."""
    config, machine, v2 = base_deps.host.options.config, base_deps.host.machine, cgroups.is_cgroup_v2()
    return cri_translation.Node(
        name=base_deps.host.options.node_name,
        memory_capacity=machine.memory,
        root_dir=base_deps.host.options.root_dir,
        log_root=config.pod_logs_dir,
        cluster_domain=config.cluster_domain,
        seccomp_default=config.seccomp_default,
        enforce_cpu_limits=config.cpu_cfs_quota,
        cpu_period=int(config.cpu_cfs_quota_period * 1_000_000),
        cgroup_v2=v2,
        swap_counted=swap.has_swap_accounting(),
        swap_for_pods=machine.swap if config.memory_swap.swap_behavior == "LimitedSwap" else 0,
        huge_pages=machine.huge_pages,
        tiered_memory=v2 and config.memory_reservation_policy == "TieredReservation",
        throttling=config.memory_throttling_factor if v2 else None,
        allocatable_memory=lambda: quantity.value(node.facts.allocatable()["memory"]),
        kill_alone=config.single_process_oom_kill,
        runtime=lambda: base_deps.health.runtime_version,
        selinux=machine.selinux is not None,
        # These counters are a side channel between containers.
        more_masked_paths=tuple(sorted(glob.glob("/sys/devices/system/cpu/cpu[0-9]*/thermal_throttle"))),
    )


def build_pod_managers(base: Base, plugins: Plugins, storage: Storage, node: Node) -> Pods:
    runtime, clock, record = base.host.runtime, base.host.clock, base.report.pod
    api, config = base.api, base.host.options.config
    actions = ActionRunner(runtime, clock)
    runtime_node = _runtime_node_settings(base, node)
    runner = ContainerRunner(
        runtime,
        base.cache,
        storage.images,
        actions,
        runtime_node,
        clock,
        record,
        plugins.devices,
        plugins.claims,
        node.placement,
        crash_loop_maximum=config.crash_loop_back_off.max_container_restart_period,
        host_ips=base.host.addresses,
    )
    status = StatusManager(api.client if api else None, base.group, clock, base.mirrors.api_object_for)
    services = PodServices(
        clock=clock,
        config=config,
        node=runtime_node,
        runtime=RuntimeManager(runtime, base.cache, runner, runtime_node, record, base.cgroups),
        cache=base.cache,
        status=status,
        probes=ProbeManager(
            actions,
            clock,
            base.group,
            record,
            base.workers.wake,
            base.host.addresses,
            base.host.options.root_dir,
        ),
        volumes=storage.volumes,
        cgroup_manager=base.cgroups,
        references=storage.references,
        mirrors=base.mirrors,
        record=record,
        service_informer=api.informers.services if api else None,
        runtime_classes=api.informers.runtime_classes if api else None,
        host_ips=base.host.addresses,
        allocatable=node.facts.allocatable,
        network_error=lambda: base.health.network_problem,
        fits=node.check_resize_fits,
        devices=plugins.devices,
        claims=plugins.claims,
        placement=node.placement,
        handlers=lambda: base.health.features_by_handler,
        spans=base.host.spans,
        record_node=base.report.node,
        pod_cidrs=lambda: node_addresses.routed_pod_cidrs(base.cached_node() or {}),
    )
    manager = PodManager(base.workers, services, base.mirrors, base.group, node)
    if api:
        api.informers.pods.add_handler(
            on_add=manager.add_api_pod,
            on_update=lambda _, pod: manager.add_api_pod(pod),
            on_delete=manager.on_delete,
        )
    return Pods(manager=manager, status=status)
