"""Builds pod admission and the components that track the node's resources."""

import contextlib
import os
from collections.abc import Sequence
from typing import Final

import msgspec

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.node.kubelet import metrics, pod_util, shutdown, swap
from control_plane.node.kubelet import resource_manager_setup as placement
from control_plane.node.kubelet.assembly.base import Base
from control_plane.node.kubelet.assembly.plugins import Plugins
from control_plane.node.kubelet.assembly.storage import Storage
from control_plane.node.kubelet.devices.default_placement import Placement
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.node import (
    admission,
    pod_size,
    preemption,
    readiness,
    resize_admission,
    status,
)
from control_plane.node.kubelet.node.facts import NodeFacts
from control_plane.node.kubelet.runtime import cgroups
from control_plane.node.kubelet.shutdown import Shutdown

_POLL_SECONDS: Final = 0.1
_DELETED_POD_SECONDS: Final = 60.0
_PREEMPTION_FAILED_MESSAGE: Final = (
    "Unexpected error while attempting to recover from admission failure: "
    "preemption: error finding a set of pods to preempt"
)


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """Admits pods and resizes, and preempts pods for critical ones."""

    base: Base
    storage: Storage
    placement: Placement
    shutdown: Shutdown
    facts: NodeFacts
    devices: DeviceManager | None = None

    def admit(self, pod: v1.Pod, others: Sequence[v1.Pod]) -> admission.Rejection | None:
        if self.shutdown.is_shutting_down:
            return shutdown.REJECTION
        if size_rejection := pod_size.check(pod):
            return size_rejection
        security_rejection = admission.check_security_support(
            pod,
            strict_groups=self.base.health.runtime_features.supplemental_groups_policy,
            apparmor=self.base.host.machine.apparmor,
        )
        spec = pod_util.spec_of(pod)
        return security_rejection or admission.check(
            # ``prepare`` checks these two fields.
            {**pod, "spec": {**spec, "nodeSelector": {}, "affinity": {}}},
            self.base.cached_node(),
            others,
            self._allocatable_resources(),
            self.storage.eviction.pressure_conditions,
            self.base.host.options.config.allowed_unsafe_sysctls,
        )

    def _allocatable_resources(self) -> dict[str, str]:
        """Leaves out device plugin resources: the device manager knows which devices are free."""
        devices = self.devices.capacity_and_allocatable() if self.devices is not None else {}
        return {name: amount for name, amount in self.facts.allocatable().items() if name not in devices}

    async def _wait_for_deleted_pods(self, pod: v1.Pod) -> None:
        """Lets force-deleted pods stop first, because the scheduler counts their devices and CPUs as free."""
        needs_devices = self.devices is not None and any(
            map(self.devices.wanted, pod_util.all_containers(pod))
        )
        if not needs_devices and not (
            self.placement.needs_reconcile_loop and pod_util.qos_class(pod) == "Guaranteed"
        ):
            return
        clock = self.base.host.clock
        deadline = clock.monotonic() + _DELETED_POD_SECONDS
        while clock.monotonic() < deadline and any(
            worker.removed for worker in self.base.workers.workers_holding_resources()
        ):
            await clock.sleep(_POLL_SECONDS)

    async def prepare(self, pod: v1.Pod) -> admission.Rejection | None:
        await self._wait_for_deleted_pods(pod)
        return (
            self._recheck_against_running_pods(pod)
            or await self._check_taints_and_affinity(pod)
            or await self._preempt_for_critical_pod(pod)
        )

    def _recheck_against_running_pods(self, pod: v1.Pod) -> admission.Rejection | None:
        """Repeats admission if running pods were listed after this one, as happens after a restart."""
        earlier_pods, later_pods, is_past_pod = [], [], False
        for worker in self.base.workers.workers_holding_resources():
            is_past_pod = is_past_pod or worker.uid == meta.uid_of(pod)
            if worker.removed or worker.uid == meta.uid_of(pod):
                continue
            if not is_past_pod:
                earlier_pods.append(worker)
            elif self.base.cache.get(worker.uid).sandboxes:
                later_pods.append(worker)
        return (
            self.admit(pod, [worker.allocated_pod for worker in (*earlier_pods, *later_pods)])
            if later_pods
            else None
        )

    async def _check_taints_and_affinity(self, pod: v1.Pod) -> admission.Rejection | None:
        """Checks taints and node affinity. A mismatch rereads the Node, whose cached labels may be stale."""
        api, options = self.base.api, self.base.host.options
        # At startup, pods can arrive before the Node does, or before it is registered again.
        while api is not None and not pod_util.is_static(pod) and self.base.cached_node() is None:
            worker = self.base.workers.get(meta.uid_of(pod))
            if worker is not None and worker.is_terminating:
                return None
            await self.base.host.clock.sleep(_POLL_SECONDS)
        labels = status.default_labels(self.base.host.machine, options.node_name) | options.node_labels
        node: v1.Node = self.base.cached_node() or {"metadata": {"name": options.node_name, "labels": labels}}
        mismatch = admission.check_node_affinity(pod, node)
        if mismatch is not None and api is not None:
            with contextlib.suppress(errors.StatusError, rest.Unavailable):
                mismatch = admission.check_node_affinity(
                    pod, await api.client.get(resources.NODES, options.node_name)
                )
        return mismatch or (None if pod_util.is_static(pod) else admission.check_no_execute_taints(pod, node))

    async def _preempt_for_critical_pod(self, pod: v1.Pod) -> admission.Rejection | None:
        """Preempts other pods if a critical pod does not fit."""
        if not pod_util.is_critical(pod):
            return None
        workers, other_pods = self.base.workers, self.base.workers.other_active_pods(meta.uid_of(pod))
        resource_shortfall = preemption.resource_shortfall(pod, other_pods, self._allocatable_resources())
        try:
            victims = preemption.select_victims(pod, other_pods, resource_shortfall)
        except preemption.NoVictims as error:
            return "UnexpectedAdmissionError", f"{_PREEMPTION_FAILED_MESSAGE}: {error}"
        for victim in victims:
            self.base.report.pod(victim, "Warning", "Preempting", preemption.MESSAGE, "")
            metrics.PREEMPTIONS.labels(next(iter(resource_shortfall))).inc()
            workers.preempt(meta.uid_of(victim), preemption.MESSAGE)
        while not workers.are_pods_released([meta.uid_of(victim) for victim in victims]):
            await self.base.host.clock.sleep(_POLL_SECONDS)
        return None

    def check_resize_fits(self, pod: v1.Pod) -> admission.Rejection | None:
        """Returns why a resized pod does not fit, or None."""
        workers, uid = self.base.workers, meta.uid_of(pod)
        worker = workers.get(uid)
        allocated_pod = worker.allocated_pod if worker is not None else pod
        problem = self.placement.resize_rejection_reason(pod, allocated_pod)
        behavior = self.base.host.options.config.memory_swap.swap_behavior
        if behavior == "LimitedSwap" and cgroups.is_cgroup_v2() and swap.has_swap_accounting():
            problem = resize_admission.swap_resize_problem(pod, allocated_pod) or problem
        return resize_admission.check_resize(
            pod, workers.other_active_pods(uid), self._allocatable_resources(), problem
        )


def build_node_managers(base: Base, plugins: Plugins, storage: Storage) -> Node:
    """Builds the shutdown manager, the resource managers and the node status inputs.

    Raises: UsageError.
    """
    host, workers = base.host, base.workers
    options, clock = host.options, host.clock
    shutdown_manager = shutdown.Shutdown(
        shutdown.shutdown_periods(options.config),
        clock,
        active=workers.active_pods,
        end=workers.terminate_for_shutdown,
        gone=workers.are_pods_released,
        changed=base.node_changed.set,
        record=base.report.node,
        state_file=os.path.join(options.root_dir, "graceful_node_shutdown_state"),
    )

    def device_capacity() -> dict[str, tuple[int, int]]:
        plugins.devices.forget_expired_resources(base.cached_node())
        return plugins.devices.capacity_and_allocatable()

    return Node(
        base=base,
        storage=storage,
        placement=placement.build_placement(
            options,
            plugins.devices,
            host.runtime,
            base.cache,
            clock,
            workers.active_pod_uids,
            storage.eviction.reserved_resources,
        ),
        shutdown=shutdown_manager,
        devices=plugins.devices,
        facts=NodeFacts(
            options,
            host.machine,
            host.addresses,
            host.runtime,
            clock,
            problems=lambda: readiness.not_ready_reasons(
                base.health, base.cache, shutdown_manager.not_ready_reasons
            ),
            eviction_manager=storage.eviction,
            volumes_in_use=storage.volumes.volumes_in_use,
            own_node=base.cached_node,
            devices=device_capacity,
            health=base.health,
        ),
    )
