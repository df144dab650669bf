"""Builds pod admission and the components that track the node's resources."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.node.kubelet import metrics, pod_util, shutdown
from control_plane.node.kubelet import resource_manager_setup as placement
from control_plane.node.kubelet.assembly.base import Base
from control_plane.node.kubelet.assembly.plugins import Plugins
from control_plane.node.kubelet.assembly.storage import Storage
from control_plane.node.kubelet.devices.default_placement import Placement
from control_plane.node.kubelet.node import admission, preemption, readiness, resize_admission
from control_plane.node.kubelet.node.facts import NodeFacts

_LOOK_SECONDS: Final = 0.1
_NO_ROOM: Final = (
    "Unexpected error while attempting to recover from admission failure: "
    "preemption: error finding a set of pods to preempt"
)


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """Admits pods and resizes, and preempts pods for critical ones."""

    base: Base
    storage: Storage
    placement: Placement
    shutdown: shutdown.Shutdown
    facts: NodeFacts

    def admit(self, pod: v1.Pod, others: Sequence[v1.Pod]) -> admission.Rejection | None:
        if self.shutdown.now:
            return shutdown.REJECTION
        lacking = admission.check_security_support(
            pod,
            strict_groups=self.base.health.features.supplemental_groups_policy,
            apparmor=self.base.host.machine.apparmor,
        )
        spec = pod_util.spec_of(pod)
        return lacking or admission.check(
            # ``prepare`` checks these two fields.
            {**pod, "spec": {**spec, "nodeSelector": {}, "affinity": {}}},
            self.base.own_node(),
            others,
            self.facts.allocatable(),
            self.storage.eviction.pressure,
            self.base.host.options.config.allowed_unsafe_sysctls,
        )

    async def prepare(self, pod: v1.Pod) -> admission.Rejection | None:
        return await self._check_affinity(pod) or await self._preempt_for(pod)

    async def _check_affinity(self, pod: v1.Pod) -> admission.Rejection | None:
        """Checks node affinity. On a mismatch it rereads the Node, because the cached labels may be stale."""
        api, node = self.base.api, self.base.own_node()
        if api is None or node is None or pod_util.is_static(pod):
            return None
        refusal = admission.affinity(pod, node)
        if refusal is None:
            return None
        try:
            return admission.affinity(pod, await api.client.get(resources.NODES, meta.name_of(node)))
        except (errors.StatusError, rest.Unavailable):
            return refusal

    async def _preempt_for(self, pod: v1.Pod) -> admission.Rejection | None:
        """Preempts other pods if a critical pod does not fit."""
        if not pod_util.is_critical(pod):
            return None
        workers, others = self.base.workers, self.base.workers.beside(meta.uid_of(pod))
        short = preemption.missing(pod, others, self.facts.allocatable())
        try:
            victims = preemption.victims(pod, others, short)
        except preemption.NoVictims as error:
            return "UnexpectedAdmissionError", f"{_NO_ROOM}: {error}"
        for victim in victims:
            self.base.report.pod(victim, "Warning", "Preempting", preemption.MESSAGE, "")
            metrics.PREEMPTIONS.labels(next(iter(short))).inc()
            workers.preempt(meta.uid_of(victim), preemption.MESSAGE)
        while not workers.gone([meta.uid_of(victim) for victim in victims]):
            await self.base.host.clock.sleep(_LOOK_SECONDS)
        return None

    def fits(self, pod: v1.Pod) -> admission.Rejection | None:
        """Returns why a resized pod does not fit, or None."""
        others = [other for other in self.base.workers.active() if meta.uid_of(other) != meta.uid_of(pod)]
        problem = self.placement.resize_problem(pod)
        return resize_admission.resize(pod, others, self.facts.allocatable(), problem)


def build(base: Base, plugins: Plugins, storage: Storage) -> Node:
    """Builds the shutdown manager, the resource managers and the node status inputs.

    Raises: UsageError.
    """
    host, workers = base.host, base.workers
    options, clock = host.options, host.clock
    down = shutdown.Shutdown(
        shutdown.periods(options.config),
        clock,
        active=workers.active,
        end=workers.shut_down,
        gone=workers.gone,
        changed=base.node_changed.set,
        record=base.report.node,
    )
    return Node(
        base=base,
        storage=storage,
        placement=placement.of(
            options,
            plugins.devices,
            host.runtime,
            base.cache,
            clock,
            workers.present,
            storage.eviction.reserved,
        ),
        shutdown=down,
        facts=NodeFacts(
            options,
            host.machine,
            host.addresses,
            host.runtime,
            clock,
            problems=lambda: readiness.problems(base.health, base.cache, down.problems),
            eviction_manager=storage.eviction,
            volumes_in_use=storage.volumes.in_use,
            own_node=base.own_node,
            devices=plugins.devices.offered,
            health=base.health,
        ),
    )
