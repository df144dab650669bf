"""The inputs from which a pod's status is computed."""

import functools
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import cast

import msgspec

from control_plane.api import v1
from control_plane.node.kubelet import pod_actions, pod_util, restart_rules
from control_plane.node.kubelet.cri.state import PodRuntimeStatus


class Probes(msgspec.Struct, frozen=True):
    """The latest probe results by container ID. A missing ID has no result yet."""

    readiness: Mapping[str, bool]
    startup: Mapping[str, bool]


class StatusInputs(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """Everything that a pod status depends on.

    - ``ending``: the pod is being killed. ``terminal``: all its containers have stopped.
    - ``disruption``: the message if the node caused the pod to fail.
    - ``waiting``: the reason and message of each container that could not start.
    - ``actuated``: the containers' current resources during a resize. ``resize``: its conditions.
    - ``devices``: the health of each container's devices.
    """

    pod: v1.Pod
    runtime: PodRuntimeStatus
    old: v1.PodStatus
    probes: Probes
    waiting: Mapping[str, tuple[str, str]]
    host_ips: tuple[str, ...]
    now: datetime
    terminal: bool = False
    ending: bool = False
    failure: tuple[str, str] | None = None
    #: Whether a pod whose containers all exit with 0 succeeds despite ``failure``.
    may_succeed: bool = False
    disruption: str = ""
    actuated: Mapping[str, v1.ResourceRequirements] = msgspec.field(default_factory=dict)
    resize: Sequence[v1.PodCondition] = ()
    #: The pod with the resources that it still has, while a resize is in progress.
    before_resize: v1.Pod | None = None
    #: The IDs of containers that the kubelet kills in order to start them again.
    replaced: frozenset[str] = frozenset()
    #: Whether the pod's runtime handler supports recursive read-only mounts.
    recursive_read_only: bool = False
    devices: Mapping[str, list[v1.ResourceStatus]] = msgspec.field(default_factory=dict)

    # The status of each container needs these, so they are computed once.
    @functools.cached_property
    def old_container_statuses(self) -> Mapping[str, v1.ContainerStatus]:
        fields = ("ephemeralContainerStatuses", "initContainerStatuses", "containerStatuses")
        old = cast("Mapping[str, list[v1.ContainerStatus]]", self.old)
        return {entry.get("name", ""): entry for field in fields for entry in old.get(field) or ()}

    @functools.cached_property
    def init_container_names(self) -> frozenset[str]:
        return frozenset(container["name"] for container in pod_util.init_containers(self.pod))

    @functools.cached_property
    def is_initialized(self) -> bool:
        return pod_actions.is_initialized(self.pod, self.runtime)

    @functools.cached_property
    def is_restarting_all(self) -> bool:
        if self.terminal or not restart_rules.can_restart_all_containers(self.pod):
            return False
        has_condition = any(
            item["type"] == "AllContainersRestarting" and item["status"] == "True"
            for item in self.old.get("conditions") or ()
        )
        return has_condition or bool(pod_actions.restart_all_triggers(self.pod, self.runtime))


def is_restarting_all_containers(inputs: StatusInputs) -> bool:
    """Whether a RestartAllContainers is in progress. It lasts until all containers are removed."""
    return inputs.is_restarting_all
