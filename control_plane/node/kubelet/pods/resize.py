"""Tracks in-place pod resize through its desired, allocated and actuated stages.

The node allocates the desired resources when they fit. They are then actuated in place, or by a restart if
the resizePolicy requires one. The last two stages are checkpointed in the pod's directory. Pods without
resources cannot be resized and have no checkpoint.

Source: kubernetes pkg/kubelet/allocation (allocation_manager.go, state), pkg/kubelet/kuberuntime
(computePodResizeAction, doPodResizeAction), pkg/apis/core/types.go (PodResizePending, PodResizeInProgress).
"""

import itertools
import logging
import os
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from control_plane.api import meta, quantity, v1
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet import pod_util, resource_conversion
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.node import admission

log = logging.getLogger(__name__)

_FILE: Final = "allocation.json"
POD: Final = ""
"""The key for pod-level resources. All other keys are container names."""

#: Numbers the pending resizes of all pods in the order of their arrival.
_ARRIVALS: Final = itertools.count()

type Resources = dict[str, v1.ResourceRequirements]
type Fits = Callable[[v1.Pod], admission.Rejection | None]
"""Returns why a resize does not fit (Deferred or Infeasible, and a message), or None."""


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The checkpoint of allocated and actuated resources.

    During a resize, ``bounds`` holds the pod-level resources already applied to each container.
    """

    allocated: Resources
    actuated: Resources
    bounds: Resources = {}


def resources_of(pod: v1.Pod) -> Resources:
    resources = {POD: pod_util.spec_of(pod).get("resources") or {}}
    for container in (*pod_util.containers(pod), *pod_util.init_containers(pod)):
        resources[container["name"]] = container.get("resources") or {}
    return resources


def _resources_from_status(pod: v1.Pod) -> Resources:
    """Returns the resources that the pod's status reports, falling back to its spec."""
    resources, status = resources_of(pod), pod.get("status") or {}
    for entry in (*(status.get("containerStatuses") or ()), *(status.get("initContainerStatuses") or ())):
        if entry["name"] in resources:
            resources[entry["name"]] = {**resources[entry["name"]], **(entry.get("resources") or {})}
    if not pod_util.spec_of(pod).get("overhead"):  # the status would include it
        pod_resources = status.get("resources") or {}
        spec_resources, resources[POD] = resources[POD], {}
        for section in ("requests", "limits"):
            if section in spec_resources:
                reported_amounts = pod_resources.get(section) or {}
                resources[POD][section] = {
                    name: reported_amounts.get(name, amount)
                    for name, amount in spec_resources[section].items()
                }
    return resources


def with_resources(pod: v1.Pod, resources: Resources) -> v1.Pod:
    """Returns a copy of the pod with the given ``resources``."""
    spec = pod_util.spec_of(pod).copy()
    for field in ("containers", "initContainers"):
        if spec.get(field):
            spec[field] = [
                {**container, "resources": resources.get(container["name"], container.get("resources") or {})}
                for container in spec[field]
            ]
    if resources.get(POD):
        spec["resources"] = resources[POD]
    return {**pod, "spec": spec}


def are_resources_equal(left: v1.ResourceRequirements, right: v1.ResourceRequirements) -> bool:
    """Compares resources by value, so that 1000m equals 1."""
    return left == right or _parse_amounts(left) == _parse_amounts(right)


def _parse_amounts(resources: v1.ResourceRequirements) -> dict[tuple[str, str], object]:
    return {
        (section, name): quantity.parse(text)
        for section, amounts in (("requests", resources.get("requests")), ("limits", resources.get("limits")))
        for name, text in (amounts or {}).items()
    }


def needs_restart(
    container: v1.Container, before: v1.ResourceRequirements, after: v1.ResourceRequirements
) -> bool:
    """Whether the resizePolicy requires a restart for a changed resource."""
    old, new = _parse_amounts(before), _parse_amounts(after)
    changed_resources = {
        name
        for section, name in old.keys() | new.keys()
        if old.get((section, name)) != new.get((section, name))
    }
    return any(
        rule["resourceName"] in changed_resources and rule["restartPolicy"] == "RestartContainer"
        for rule in container.get("resizePolicy") or ()
    )


def _effective_resources(
    pod_resources: v1.ResourceRequirements, container_resources: v1.ResourceRequirements
) -> v1.ResourceRequirements:
    return resource_conversion.effective_resources(
        {"spec": {"resources": pod_resources}}, container_resources
    )


def resize_event_message(pod: v1.Pod, outcome: str, generation: int, error: str = "") -> str:
    """Formats a resize Event, which lists the resources of each container as JSON."""
    summary: dict[str, object] = {}
    for field, containers in (
        ("initContainers", pod_util.init_containers(pod)),
        ("containers", pod_util.containers(pod)),
    ):
        if containers:
            summary[field] = [
                {"name": container["name"], "resources": container.get("resources") or {}}
                for container in containers
            ]
    summary["generation"] = generation
    if error:
        summary["error"] = error
    return f"Pod resize {outcome}: {msgspec.json.encode(summary).decode()}"


def _limit_or_infinity(resources: v1.ResourceRequirements, name: str) -> float:
    return float(quantity.parse((resources.get("limits") or {}).get(name, "0"))) or float("inf")


class Allocation:
    """One pod's resource allocation. Each sync uses the pod that ``allocate_desired`` returns."""

    def __init__(self, pod: v1.Pod, directory: str) -> None:
        self._checkpoint_path = os.path.join(directory, _FILE)
        self._checkpoint = self._read_checkpoint(pod) or Record(
            allocated=resources_of(pod), actuated=resources_of(pod)
        )
        self._saved_checkpoint: Record | None = None
        self._last_result: tuple[v1.Pod, Resources, v1.Pod] | None = None
        self.pending_rejection: admission.Rejection | None = None
        self.arrival_order = 0
        """Orders the pending resizes: an older one has a smaller number."""
        self.allocated_generation = _generation_in_progress(pod)
        """The pod's generation when its resources were last allocated."""
        self.resize_error = ""

    def _has_new_desired_resources(self, pod: v1.Pod) -> bool:
        desired_resources = resources_of(pod)
        return any(
            not are_resources_equal(desired_resources[name], self._checkpoint.allocated.get(name, {}))
            for name in desired_resources
        )

    def allocate_desired(self, pod: v1.Pod, fits: Fits) -> v1.Pod:
        """Allocates the desired resources if they fit, and returns the pod with its allocation."""
        if self.pending_rejection is None:
            self.arrival_order = next(_ARRIVALS)
        self.pending_rejection = fits(pod) if self._has_new_desired_resources(pod) else None
        if self.pending_rejection is None and self._has_new_desired_resources(pod):
            self._checkpoint = msgspec.structs.replace(self._checkpoint, allocated=resources_of(pod))
            self.allocated_generation = meta.metadata(pod).get("generation") or 0
            self.resize_error = ""
        return self.pod_with_allocated_resources(pod)

    def pod_with_allocated_resources(self, pod: v1.Pod) -> v1.Pod:
        """Returns the pod with its allocated resources."""
        allocated = self._checkpoint.allocated
        # Admission and housekeeping ask this of every pod.
        if (
            self._last_result is None
            or self._last_result[0] is not pod
            or self._last_result[1] is not allocated
        ):
            result = with_resources(pod, allocated) if self._has_new_desired_resources(pod) else pod
            self._last_result = pod, allocated, result
        return self._last_result[2]

    # ---- containers

    @property
    def is_in_progress(self) -> bool:
        allocated_resources, actuated_resources = self._checkpoint.allocated, self._checkpoint.actuated
        # After an error, the pod's cgroup may still be waiting although all containers are resized.
        differences = (
            not are_resources_equal(desired_resources, actuated_resources.get(name, {}))
            for name, desired_resources in allocated_resources.items()
        )
        return bool(self.resize_error) or any(differences)

    def pod_with_actuated_resources(self, pod: v1.Pod) -> v1.Pod | None:
        """Returns the pod with its actuated resources while a resize is in progress."""
        return with_resources(pod, self._checkpoint.actuated) if self.is_in_progress else None

    @property
    def actuated_resources(self) -> Mapping[str, v1.ResourceRequirements]:
        return self._checkpoint.actuated

    def containers_to_resize(
        self, pod: v1.Pod, runtime: state.PodRuntimeStatus
    ) -> tuple[dict[str, v1.Container], dict[str, str]]:
        """Returns the containers to resize in place and the names of those to restart, both by ID.

        Containers that shrink come first, so that they make room for those that grow.
        """
        shrinking_containers: dict[str, v1.Container] = {}
        growing_containers: dict[str, v1.Container] = {}
        restart = {}
        for container in (*pod_util.containers(pod), *pod_util.init_containers(pod)):
            name = container["name"]
            new_resources = _effective_resources(
                self._checkpoint.allocated[POD], self._checkpoint.allocated.get(name, {})
            )
            pod_bounds = self._checkpoint.bounds.get(name, self._checkpoint.actuated[POD])
            old_resources = _effective_resources(pod_bounds, self._checkpoint.actuated.get(name, {}))
            status = runtime.find(name)
            if (
                are_resources_equal(new_resources, old_resources)
                or status is None
                or status.state is not state.State.RUNNING
            ):
                continue
            if needs_restart(container, old_resources, new_resources):
                restart[status.id] = name
            else:
                limits = [
                    (_limit_or_infinity(requirements, "memory"), _limit_or_infinity(requirements, "cpu"))
                    for requirements in (new_resources, old_resources)
                ]
                (shrinking_containers if limits[0] < limits[1] else growing_containers)[status.id] = container
        return shrinking_containers | growing_containers, restart

    def mark_stopped_as_actuated(self, runtime: state.PodRuntimeStatus) -> None:
        """Marks stopped containers as resized, because their next instance gets the allocated resources."""
        statuses = {name: runtime.find(name) for name in self._checkpoint.allocated if name != POD}
        self.mark_actuated(
            *(
                name
                for name, last_status in statuses.items()
                if not last_status or last_status.state is state.State.EXITED
            )
        )

    def mark_actuated(self, *names: str) -> None:
        """Marks these containers' allocations as actuated."""
        updates = {
            name: self._checkpoint.allocated[name] for name in names if name in self._checkpoint.allocated
        }
        bounds = {**self._checkpoint.bounds, **dict.fromkeys(updates, self._checkpoint.allocated[POD])}
        actuated_resources = {**self._checkpoint.actuated, **updates}
        self._checkpoint = msgspec.structs.replace(
            self._checkpoint, actuated=actuated_resources, bounds=bounds
        )

    def mark_complete(self) -> None:
        """Marks the resize as complete. Containers that start later get the allocated resources."""
        self._checkpoint = msgspec.structs.replace(
            self._checkpoint, actuated=self._checkpoint.allocated, bounds={}
        )

    # ---- checkpoint

    @property
    def has_unsaved_changes(self) -> bool:
        return self._checkpoint is not self._saved_checkpoint and any(self._checkpoint.allocated.values())

    def save(self) -> None:
        """Writes the checkpoint if it has changed. Blocks until it is on disk. Raises OSError."""
        record = self._checkpoint
        if self.has_unsaved_changes:
            atomic_write.write(self._checkpoint_path, msgspec.json.encode(record))
            self._saved_checkpoint = record

    def _read_checkpoint(self, pod: v1.Pod) -> Record | None:
        try:
            with open(self._checkpoint_path, "rb") as stream:
                return msgspec.json.decode(stream.read(), type=Record)
        except FileNotFoundError:
            return None
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.error(
                "checkpoint %s is damaged (%s); restoring it from the pod's status",
                self._checkpoint_path,
                error,
            )
            return Record(allocated=_resources_from_status(pod), actuated=_resources_from_status(pod))

    # ---- the status

    def resize_conditions(self) -> list[v1.PodCondition]:
        conditions: list[v1.PodCondition] = []
        if self.pending_rejection is not None:
            reason, message = self.pending_rejection
            conditions.append(
                {"type": "PodResizePending", "status": "True", "reason": reason, "message": message}
            )
        if self.is_in_progress:
            details: v1.PodCondition = (
                {"reason": "Error", "message": self.resize_error} if self.resize_error else {}
            )
            if self.allocated_generation:
                details["observedGeneration"] = self.allocated_generation
            conditions.append({"type": "PodResizeInProgress", "status": "True", **details})
        return conditions


def _generation_in_progress(pod: v1.Pod) -> int:
    """Recovers the generation of a resize that began before the kubelet restarted."""
    for condition in (pod.get("status") or {}).get("conditions") or ():
        if condition["type"] == "PodResizeInProgress" and condition.get("observedGeneration"):
            return condition["observedGeneration"]
    return meta.metadata(pod).get("generation") or 0
