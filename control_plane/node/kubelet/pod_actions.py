"""Decides whether a pod needs a new sandbox, and which containers to start or kill.

The decision is level-triggered and does no I/O. The pod worker recomputes it after every action.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_manager.go (computePodActions),
kuberuntime_container.go (computeInitContainerActions), pkg/kubelet/container/helpers.go
(ShouldContainerBeRestarted).
"""

from collections.abc import Collection, Mapping

import msgspec

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util, restart_rules
from control_plane.node.kubelet.cri import labels
from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, SandboxStatus, State


class ProbeResults(msgspec.Struct, frozen=True):
    """The latest probe results by container ID. A missing ID has no result yet.

    ``resized`` holds the IDs of the containers that must restart to apply a resize.
    """

    liveness: Mapping[str, bool]
    startup: Mapping[str, bool]
    resized: Collection[str] = ()


class Kill(msgspec.Struct, frozen=True):
    """Why a container must stop; ``message`` becomes the Killing event."""

    container_id: str
    name: str
    message: str
    liveness: bool = False
    startup: bool = False


class PodActions(msgspec.Struct, frozen=True, kw_only=True):
    """The next actions for a pod. ``restart_all`` removes all containers and excludes other actions."""

    restart_all: bool = False
    kill_pod: bool = False
    create_sandbox: bool = False
    sandbox_id: str = ""
    attempt: int = 0
    init_to_start: tuple[str, ...] = ()
    ephemeral_to_start: tuple[str, ...] = ()
    to_start: tuple[str, ...] = ()
    to_kill: tuple[Kill, ...] = ()

    @property
    def has_pending_starts(self) -> bool:
        """Whether the plan starts anything, which requires the pod's volumes and referenced objects."""
        return bool(self.create_sandbox or self.init_to_start or self.ephemeral_to_start or self.to_start)

    @property
    def is_empty(self) -> bool:
        return not (
            self.restart_all
            or self.kill_pod
            or self.create_sandbox
            or self.init_to_start
            or self.ephemeral_to_start
            or self.to_start
            or self.to_kill
        )


class _InitPlan(msgspec.Struct, frozen=True, kw_only=True):
    initialized: bool
    kill_pod: bool = False
    start: tuple[str, ...] = ()
    kill: tuple[Kill, ...] = ()


def pod_sandbox_changed(pod: v1.Pod, status: PodRuntimeStatus) -> tuple[str, int, str]:
    """Returns why a new sandbox is needed, if it is, the attempt number to use and the current sandbox ID."""
    if not status.sandboxes:
        return "no pod sandbox exists", 0, ""
    newest_sandbox: SandboxStatus = status.sandboxes[0]
    next_attempt = max(sandbox.attempt for sandbox in status.sandboxes) + 1
    if sum(sandbox.ready for sandbox in status.sandboxes) > 1:
        return "multiple pod sandboxes are ready and need to be reconciled", next_attempt, newest_sandbox.id
    if not newest_sandbox.ready:
        return "pod sandbox is not ready", next_attempt, newest_sandbox.id
    if newest_sandbox.host_network != pod_util.is_host_network(pod):
        return "network namespace mode changed and sandbox needs to be recreated", next_attempt, ""
    if not newest_sandbox.host_network and not newest_sandbox.ips:
        return "pod sandbox has no IP address", next_attempt, newest_sandbox.id
    return "", newest_sandbox.attempt, newest_sandbox.id


def should_restart(pod: v1.Pod, container: v1.Container, status: ContainerStatus | None) -> bool:
    """Whether a main container that does not run should be started."""
    if meta.is_deleting(pod):
        return False
    if status is None or status.state in (State.UNKNOWN, State.CREATED):
        return True
    if status.state is State.RUNNING:
        return False
    return restart_rules.should_restart(pod, container, status.exit_code)


def restart_all_triggers(pod: v1.Pod, status: PodRuntimeStatus) -> set[str]:
    """Returns the containers whose exit code matches a RestartAllContainers rule (KEP-5532)."""
    names = set()
    for container in (*pod_util.init_containers(pod), *pod_util.containers(pod)):
        current_status = status.find(container["name"])
        if current_status is None or current_status.state is not State.EXITED:
            continue
        if restart_rules.restart_action(container, current_status.exit_code) == "RestartAllContainers":
            names.add(container["name"])
    return names


def compute_pod_actions(pod: v1.Pod, status: PodRuntimeStatus, health: ProbeResults) -> PodActions:
    """Returns the next actions for a pod that should be running."""
    if restart_all_triggers(pod, status):
        return PodActions(restart_all=True)
    sandbox_changed, attempt, sandbox_id = pod_sandbox_changed(pod, status)
    if sandbox_changed:
        return _actions_for_new_sandbox(pod, status, attempt, sandbox_id)
    ephemeral_names = tuple(
        container["name"]
        for container in pod_util.ephemeral_containers(pod)
        if status.find(container["name"]) is None
    )
    plan = _plan_init_containers(pod, status, health, sandbox_id)
    if not plan.initialized:
        return PodActions(
            kill_pod=plan.kill_pod,
            sandbox_id=sandbox_id,
            attempt=attempt,
            init_to_start=() if plan.kill_pod else plan.start,
            ephemeral_to_start=ephemeral_names,
            to_kill=plan.kill,
        )
    to_start, to_kill, keep_count = _plan_main_containers(pod, status, health)
    no_containers_left = keep_count == 0 and not to_start
    return PodActions(
        kill_pod=no_containers_left,
        sandbox_id=sandbox_id,
        attempt=attempt,
        init_to_start=() if no_containers_left else plan.start,
        ephemeral_to_start=ephemeral_names,
        to_start=to_start,
        to_kill=(*plan.kill, *to_kill),
    )


def _actions_for_new_sandbox(
    pod: v1.Pod, status: PodRuntimeStatus, attempt: int, sandbox_id: str
) -> PodActions:
    kill_only = PodActions(kill_pod=True, sandbox_id=sandbox_id, attempt=attempt)
    # Upstream also counts a container that was only created, and then the pod stays Pending forever.
    has_run = any(container.state is not State.CREATED for container in status.containers)
    if restart_rules.restart_policy(pod) == "Never" and attempt != 0 and has_run:
        return kill_only
    to_start = tuple(
        container["name"]
        for container in pod_util.containers(pod)
        if not _should_stay_exited(pod, container, status.find(container["name"]))
    )
    if not to_start:
        return kill_only
    inits = pod_util.init_containers(pod)
    return PodActions(
        kill_pod=True,
        create_sandbox=True,
        sandbox_id=sandbox_id,
        attempt=attempt,
        init_to_start=(inits[0]["name"],) if inits else (),
        to_start=() if inits else to_start,
    )


def _should_stay_exited(pod: v1.Pod, container: v1.Container, status: ContainerStatus | None) -> bool:
    """Whether the restart policy keeps an exited container from running in a new sandbox."""
    if status is None or status.state is not State.EXITED:
        return False
    return not restart_rules.should_restart(pod, container, status.exit_code)


def _plan_main_containers(
    pod: v1.Pod, status: PodRuntimeStatus, health: ProbeResults
) -> tuple[tuple[str, ...], list[Kill], int]:
    to_start: list[str] = []
    to_kill: list[Kill] = []
    keep_count = 0
    for container in pod_util.containers(pod):
        name = container["name"]
        current_status = status.find(name)
        if current_status is None or current_status.state is not State.RUNNING:
            if should_restart(pod, container, current_status):
                to_start.append(name)
                if current_status is not None and current_status.state is State.UNKNOWN:
                    # A container in an unknown state must be killed before its replacement starts.
                    to_kill.append(_kill_for_unknown_state("Container", current_status))
            continue
        kill_action, restart = _kill_reason(pod, container, current_status, health)
        if kill_action is None:
            keep_count += 1
            continue
        if restart:
            to_start.append(name)
            kill_action = msgspec.structs.replace(
                kill_action, message=f"{kill_action.message}, will be restarted"
            )
        to_kill.append(kill_action)
    return tuple(to_start), to_kill, keep_count


def _kill_for_unknown_state(container_type: str, current_status: ContainerStatus) -> Kill:
    return Kill(
        current_status.id,
        current_status.name,
        f'{container_type} is in "unknown" state, try killing it before restart',
    )


def _kill_reason(
    pod: v1.Pod, container: v1.Container, current_status: ContainerStatus, health: ProbeResults
) -> tuple[Kill | None, bool]:
    """Why a running main container must be killed, and whether it then starts again."""
    name = container["name"]
    restart = restart_rules.container_restart_policy(pod, container) != "Never"
    if labels.has_container_hash_changed(container, current_status.hash):
        return Kill(current_status.id, name, f"Container {name} definition changed"), True
    if health.liveness.get(current_status.id) is False:
        return Kill(
            current_status.id, name, f"Container {name} failed liveness probe", liveness=True
        ), restart
    if health.startup.get(current_status.id) is False:
        return Kill(current_status.id, name, f"Container {name} failed startup probe", startup=True), restart
    if current_status.id in health.resized:
        return Kill(current_status.id, name, f"Container {name} resize requires restart"), True
    return None, restart


def is_initialized(pod: v1.Pod, status: PodRuntimeStatus) -> bool:
    """Whether a main container was created in the current sandbox, so that initialization is done."""
    sandbox_id = status.sandboxes[0].id if status.sandboxes else ""
    return any(
        status.find_container_in_sandbox(sandbox_id, container["name"])
        for container in pod_util.containers(pod)
    )


def _plan_init_containers(
    pod: v1.Pod, status: PodRuntimeStatus, health: ProbeResults, sandbox_id: str
) -> _InitPlan:
    """Keeps the sidecars that were reached running, and advances to the next init container."""
    inits = pod_util.init_containers(pod)
    if not inits:
        return _InitPlan(initialized=True)
    latest_statuses = [status.find_container_in_sandbox(sandbox_id, container["name"]) for container in inits]
    last_index, was_initialized = len(inits) - 1, is_initialized(pod, status)
    last_created = max(
        (index for index, current_status in enumerate(latest_statuses) if current_status), default=-1
    )
    if was_initialized:
        last_created = last_index
    to_start: list[str] = []
    to_kill: list[Kill] = []
    for container, current_status in zip(inits[: last_created + 1], latest_statuses, strict=False):
        if pod_util.is_sidecar(container):
            kill_action, start = _plan_sidecar(container, current_status, health)
            to_kill += [kill_action] if kill_action else []
            to_start += [container["name"]] if start else []

    container, current_status = inits[last_created], latest_statuses[last_created]
    if last_created < 0 or was_initialized:
        outcome = "done"
    elif pod_util.is_sidecar(container):
        outcome = (
            "done" if current_status and _has_sidecar_started(container, current_status, health) else "wait"
        )
    elif current_status is None:
        outcome = "done"
    else:
        outcome = _classify_init_container(pod, container, current_status)

    if outcome == "failed":
        return _InitPlan(initialized=False, kill_pod=True)
    if outcome == "again":
        to_start.append(container["name"])
        if current_status is not None and current_status.state is State.UNKNOWN:
            to_kill.append(_kill_for_unknown_state("Init container", current_status))
    elif outcome == "done" and last_created < last_index:
        to_start.append(inits[last_created + 1]["name"])
    return _InitPlan(
        initialized=outcome == "done" and last_created == last_index,
        start=tuple(to_start),
        kill=tuple(to_kill),
    )


def _classify_init_container(pod: v1.Pod, container: v1.Container, current_status: ContainerStatus) -> str:
    """Classifies an init container as ``done``, ``wait``, ``again`` or ``failed``."""
    if current_status.state is State.RUNNING:
        return "wait"
    if current_status.state is State.CREATED:
        return "again"
    if current_status.state is State.UNKNOWN:
        return "failed" if restart_rules.container_restart_policy(pod, container) == "Never" else "again"
    exit_code = restart_rules.init_exit_code(current_status.exit_code, current_status.reason)
    if exit_code == 0:
        return "done"
    return "again" if restart_rules.should_restart(pod, container, exit_code) else "failed"


def _plan_sidecar(
    container: v1.Container, current_status: ContainerStatus | None, health: ProbeResults
) -> tuple[Kill | None, bool]:
    name = container["name"]
    if current_status is None or current_status.state in (State.EXITED, State.CREATED):
        return None, True
    if current_status.state is State.UNKNOWN:
        return _kill_for_unknown_state("Init container", current_status), True
    if health.startup.get(current_status.id) is False:
        return Kill(
            current_status.id, name, f"Init container {name} failed startup probe", startup=True
        ), True
    if labels.has_container_hash_changed(container, current_status.hash):
        return Kill(current_status.id, name, f"Init container {name} definition changed"), True
    if health.liveness.get(current_status.id) is False:
        return Kill(
            current_status.id, name, f"Init container {name} failed liveness probe", liveness=True
        ), True
    if current_status.id in health.resized:
        return Kill(current_status.id, name, f"Init container {name} resize requires restart"), True
    return None, False


def _has_sidecar_started(
    container: v1.Container, current_status: ContainerStatus, health: ProbeResults
) -> bool:
    if current_status.state is not State.RUNNING:
        return False
    return not container.get("startupProbe") or health.startup.get(current_status.id) is True
