"""Decides what a pod's status and probes may see of a plan that is still being applied.

Two things are true of the runtime in the middle of a plan and must not be reported. A container that is being
started does not run until its postStart hook has returned. One that was killed to be replaced has not
finished, whatever its restart policy, and the API server would not let it leave the terminated state again.
"""

import msgspec

from control_plane.node.kubelet import pod_actions
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.runtime import manager


class PlanProgress:
    """Follows a plan that was made for the state ``planned_from``. Applying it fills in ``result``."""

    def __init__(self, plan: pod_actions.PodActions, planned_from: state.PodRuntimeStatus) -> None:
        self._plan = plan
        self._planned_from = planned_from
        self.result = manager.SyncResult()

    def visible_state(self, runtime: state.PodRuntimeStatus) -> state.PodRuntimeStatus:
        """Returns the runtime's state without the container that is being started."""
        if self._plan.restart_all:
            return (
                self._planned_from
            )  # The pod is already unready, and each removal would count as a restart.
        earlier_ids = {container.id for container in self._planned_from.all_of(self.result.starting)}
        visible_containers = tuple(
            container
            for container in runtime.containers
            if container.name != self.result.starting or container.id in earlier_ids
        )
        return msgspec.structs.replace(runtime, containers=visible_containers)

    def replaced_containers(self) -> frozenset[str]:
        """Returns the IDs, as the status shows them, of the containers that are killed and started again."""
        names = {*self._plan.init_to_start, *self._plan.to_start}
        return frozenset(
            container.container_id
            for container in self._planned_from.running_containers
            if container.name in names
        )
