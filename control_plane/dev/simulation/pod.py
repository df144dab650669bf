"""The state machine of a simulated pod, driven by the kubelet's own decision functions.

There is no I/O: ``advance`` takes the current time and returns when to call it again.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from control_plane.api import meta, v1
from control_plane.dev.simulation.behaviour import Behaviour
from control_plane.lib.backoff import Backoff
from control_plane.node.kubelet import pod_actions, pod_util
from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, SandboxStatus, State

RUNTIME: Final = "simulated"
#: The bounds of CrashLoopBackOff in seconds, as in the kubelet.
_FIRST_BACKOFF, _LAST_BACKOFF = 10.0, 300.0
_KILLED_EXIT_CODE: Final = 137
_NANO: Final = 1_000_000_000
_DEADLINE = ("DeadlineExceeded", "Pod was active on the node longer than the specified deadline")


class Event(msgspec.Struct, frozen=True):
    """An Event for the fleet to record on the pod."""

    kind: str
    reason: str
    message: str
    field: str


class SimulatedPod:
    """The simulated runtime state of one pod.

    ``is_terminal`` means that no container will run again. ``ready_by_container_id`` has the probe results by
    container ID, and ``waiting_reasons`` the waiting reasons by container name.
    """

    def __init__(self, pod: v1.Pod, new_address: Callable[[], str]) -> None:
        self.runtime_status = _runtime_status_from_pod(pod)
        self.is_terminal = False
        self.failure_reason_message: tuple[str, str] | None = None
        self.waiting_reasons: dict[str, tuple[str, str]] = {}
        self.ready_by_container_id: dict[str, bool] = {}
        self.events: list[Event] = []
        self._allocate_pod_ip = new_address
        self._backoff = Backoff(_FIRST_BACKOFF, _LAST_BACKOFF)
        self._pull_started_at: dict[str, float] = {}
        self._container_id_counter = len(self.runtime_status.containers)
        self._next_transition_time = 0.0

    def advance_to_time(self, pod: v1.Pod, behaviour: Behaviour, now: float) -> float:
        """Advances the pod to the Unix time ``now``. Returns the time of its next transition, or 0."""
        self._next_transition_time = 0.0
        self.waiting_reasons = {}
        if meta.is_deleting(pod) or self._is_past_deadline(pod, now):
            self._stop_containers(pod, behaviour, now)
            return self._next_transition_time
        while not self.is_terminal:
            self._terminate_finished_containers(pod, behaviour, now)
            self._update_probe_results(behaviour, now)
            started_by_id = {
                identity: True for identity, is_ready in self.ready_by_container_id.items() if is_ready
            }
            plan = pod_actions.compute_pod_actions(
                pod, self.runtime_status, pod_actions.ProbeResults({}, started_by_id)
            )
            if plan.restart_all:
                self._update_runtime_status(containers=())
                continue
            if plan.kill_pod and not plan.create_sandbox:
                self._kill_and_mark_terminal(now)
            elif not self._execute_actions(pod, plan, behaviour, now):
                break
        self._update_probe_results(behaviour, now)
        return self._next_transition_time

    def _is_past_deadline(self, pod: v1.Pod, now: float) -> bool:
        deadline = pod_util.spec_of(pod).get("activeDeadlineSeconds")
        start_time = (pod.get("status") or {}).get("startTime")
        if self.is_terminal or not deadline or not start_time:
            return False
        end = meta.parse_time(start_time).timestamp() + deadline
        if now < end:
            self._schedule_wakeup(end)
            return False
        self.failure_reason_message = _DEADLINE
        return True

    def _execute_actions(
        self, pod: v1.Pod, plan: pod_actions.PodActions, behaviour: Behaviour, now: float
    ) -> bool:
        """Executes the planned actions and returns whether anything changed."""
        has_changed = plan.create_sandbox
        if plan.create_sandbox:
            self._create_sandbox(pod, plan.attempt, now)
        for name in (*plan.ephemeral_to_start, *plan.init_to_start, *plan.to_start):
            has_changed = self._start_container(pod, name, behaviour, now) or has_changed
        return has_changed

    def _update_runtime_status(self, **changes: object) -> None:
        self.runtime_status = msgspec.structs.replace(self.runtime_status, **changes)

    def _schedule_wakeup(self, wakeup_time: float) -> None:
        self._next_transition_time = min(self._next_transition_time or wakeup_time, wakeup_time)

    def _create_sandbox(self, pod: v1.Pod, attempt: int, now: float) -> None:
        is_host_network = pod_util.is_host_network(pod)
        sandbox = SandboxStatus(
            id=self._new_container_id(),
            ready=True,
            attempt=attempt,
            created_at=int(now * _NANO),
            host_network=is_host_network,
            ips=() if is_host_network else (self._allocate_pod_ip(),),
        )
        self._update_runtime_status(sandboxes=(sandbox,))

    def _new_container_id(self) -> str:
        """Returns a 64-digit ID like a container runtime's."""
        self._container_id_counter += 1
        return f"{self.runtime_status.uid.replace('-', ''):0<32.32}{self._container_id_counter:032x}"

    def _start_container(self, pod: v1.Pod, name: str, behaviour: Behaviour, now: float) -> bool:
        container = pod_util.find_container(pod, name)
        previous_status = self.runtime_status.find(name)
        if container is None:
            return False
        if previous_status is not None and previous_status.state is State.EXITED:
            finished_at = previous_status.finished_at / _NANO
            wait_seconds = self._backoff.remaining_seconds(name, finished_at, now)
            if wait_seconds > 0:
                text = pod_util.back_off_message(pod, name, self._backoff.current_delay(name))
                self.waiting_reasons[name] = ("CrashLoopBackOff", text)
                self._schedule_wakeup(now + wait_seconds)
                return False
            self._backoff.record_attempt(name, finished_at, now)
        elif not self._advance_image_pull(pod, container, behaviour, now):
            return False
        field = pod_util.container_field_path(pod, name)
        self.events.append(Event("Normal", "Created", "Container created", field))
        self.events.append(Event("Normal", "Started", "Container started", field))
        started_status = ContainerStatus(
            id=self._new_container_id(),
            name=name,
            sandbox_id=self.runtime_status.sandboxes[0].id,
            state=State.RUNNING,
            created_at=int(now * _NANO),
            started_at=int(now * _NANO),
            image=str(container.get("image") or ""),
            image_ref=str(container.get("image") or ""),
            restart_count=previous_status.restart_count + 1 if previous_status is not None else 0,
            runtime=RUNTIME,
        )
        # Newest first. Only the latest previous instance is ever needed.
        other_containers = [
            container for container in self.runtime_status.containers if container.name != name
        ]
        self._update_runtime_status(
            containers=(
                started_status,
                *((previous_status,) if previous_status is not None else ()),
                *other_containers,
            )
        )
        return True

    def _advance_image_pull(
        self, pod: v1.Pod, container: v1.Container, behaviour: Behaviour, now: float
    ) -> bool:
        name, image = container["name"], container.get("image", "")
        field = pod_util.container_field_path(pod, name)
        is_first_attempt = name not in self._pull_started_at
        pull_start = self._pull_started_at.setdefault(name, now)
        if behaviour.image == "missing":
            text = f'Back-off pulling image "{image}": not found'
            self.waiting_reasons[name] = ("ImagePullBackOff", text)
            if is_first_attempt:
                self.events.append(Event("Normal", "Pulling", f'Pulling image "{image}"', field))
                failure_message = f'Failed to pull image "{image}": not found'
                self.events.append(Event("Warning", "Failed", failure_message, field))
            return False
        if now < pull_start + behaviour.pull:
            if is_first_attempt:
                self.events.append(Event("Normal", "Pulling", f'Pulling image "{image}"', field))
            self._schedule_wakeup(pull_start + behaviour.pull)
            return False
        text = f'Container image "{image}" already present on machine'
        if behaviour.pull:
            text = f'Successfully pulled image "{image}" in {behaviour.pull:g}s'
        self.events.append(Event("Normal", "Pulled", text, field))
        return True

    def _terminate_finished_containers(self, pod: v1.Pod, behaviour: Behaviour, now: float) -> None:
        """Terminates the containers whose run time has elapsed."""
        main_names = {container["name"] for container in pod_util.containers(pod)}
        init_names = {
            container["name"]
            for container in pod_util.init_containers(pod)
            if not pod_util.is_sidecar(container)
        }
        for status in self.runtime_status.running_containers:
            duration = (
                behaviour.run if status.name in main_names else 0.0 if status.name in init_names else None
            )
            if duration is None:
                continue
            end = status.started_at / _NANO + duration
            if now + 1e-6 < end:
                self._schedule_wakeup(end)
            else:
                self._terminate_container(status, end, behaviour.exit if status.name in main_names else 0)

    def _terminate_container(self, status: ContainerStatus, exit_time: float, code: int) -> None:
        exited_status = msgspec.structs.replace(
            status, state=State.EXITED, finished_at=int(exit_time * _NANO), exit_code=code
        )
        self._update_runtime_status(
            containers=tuple(
                exited_status if container is status else container
                for container in self.runtime_status.containers
            )
        )

    def _update_probe_results(self, behaviour: Behaviour, now: float) -> None:
        """Updates the probe results. Startup and readiness probes succeed at the same time."""
        self.ready_by_container_id = {}
        for status in self.runtime_status.running_containers:
            ready_at = status.started_at / _NANO + behaviour.ready
            self.ready_by_container_id[status.id] = now + 1e-6 >= ready_at
            if not self.ready_by_container_id[status.id]:
                self._schedule_wakeup(ready_at)

    def _stop_containers(self, pod: v1.Pod, behaviour: Behaviour, now: float) -> None:
        """Gracefully stops the containers of a pod that was deleted or exceeded its deadline."""
        if self.is_terminal:
            return
        grace = meta.metadata(pod).get("deletionGracePeriodSeconds")
        duration = behaviour.stop if grace is None else min(behaviour.stop, float(grace))
        if "" not in self._pull_started_at:
            for status in self.runtime_status.running_containers:
                field = pod_util.container_field_path(pod, status.name)
                self.events.append(Event("Normal", "Killing", f"Stopping container {status.name}", field))
        end = self._pull_started_at.setdefault("", now) + duration
        if self.runtime_status.running_containers and now + 1e-6 < end:
            self._schedule_wakeup(end)
            return
        for status in self.runtime_status.running_containers:
            self._terminate_container(status, now, _KILLED_EXIT_CODE)
        self._kill_and_mark_terminal(now)

    def _kill_and_mark_terminal(self, now: float) -> None:
        for status in self.runtime_status.running_containers:
            self._terminate_container(status, now, _KILLED_EXIT_CODE)
        sandboxes = tuple(
            msgspec.structs.replace(sandbox, ready=False) for sandbox in self.runtime_status.sandboxes
        )
        self._update_runtime_status(sandboxes=sandboxes)
        self.is_terminal = True


def _runtime_status_from_pod(pod: v1.Pod) -> PodRuntimeStatus:
    """Rebuilds the runtime state from the status, because the pod may predate this process."""
    status = pod.get("status") or {}
    uid = meta.uid_of(pod)
    statuses = [*(status.get("containerStatuses") or ()), *(status.get("initContainerStatuses") or ())]
    containers = tuple(
        converted_status
        for entry in statuses
        if (converted_status := _from_api_container_status(uid, entry)) is not None
    )
    runtime = PodRuntimeStatus(uid=uid, name=meta.name_of(pod), namespace=meta.namespace_of(pod))
    if not containers:
        return runtime
    ips = tuple(entry["ip"] for entry in status.get("podIPs") or ())
    sandbox = SandboxStatus(id=uid, ready=True, host_network=pod_util.is_host_network(pod), ips=ips)
    if sandbox.host_network:
        sandbox = msgspec.structs.replace(sandbox, ips=())
    return msgspec.structs.replace(runtime, sandboxes=(sandbox,), containers=containers)


def _from_api_container_status(sandbox: str, api_status: v1.ContainerStatus) -> ContainerStatus | None:
    """Converts an API container status. One that a Stage wrote may lack the container ID."""
    state = api_status.get("state") or {}
    if not ("running" in state or "terminated" in state):
        return None
    identity = str(api_status.get("containerID") or f"{RUNTIME}://{sandbox}-{api_status['name']}")
    runtime, _, name = identity.partition("://")
    terminated_state = state.get("terminated") or {}
    started_at = (state.get("running") or terminated_state).get("startedAt")
    return ContainerStatus(
        id=name,
        name=api_status["name"],
        sandbox_id=sandbox,
        state=State.EXITED if terminated_state else State.RUNNING,
        started_at=_to_unix_nanos(started_at),
        finished_at=_to_unix_nanos(terminated_state.get("finishedAt")),
        exit_code=int(terminated_state.get("exitCode") or 0),
        reason=str(terminated_state.get("reason") or ""),
        image=str(api_status.get("image") or ""),
        image_ref=str(api_status.get("imageID") or ""),
        restart_count=int(api_status.get("restartCount") or 0),
        runtime=runtime,
    )


def _to_unix_nanos(timestamp: str | None) -> int:
    return int(meta.parse_time(timestamp).timestamp() * _NANO) if timestamp else 0
