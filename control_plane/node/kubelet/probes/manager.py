"""Runs container probes and stores their results by container ID.

``reconcile`` is level-triggered: it starts the probes that are due and stops the others. Liveness and
readiness wait for the startup probe. A result applies once it reaches its threshold, and a change wakes the
pod worker.

Source: kubernetes pkg/kubelet/prober/{prober_manager,worker,prober}.go.
"""

import asyncio
import logging
import random
from collections.abc import Callable
from functools import partial
from typing import Final, Literal

import msgspec
from prometheus_client import Counter

from control_plane.api import meta, v1
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import pod_util, variable_expansion
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.probes import pauses
from control_plane.node.kubelet.runtime import containers, probe_and_hook_actions

log = logging.getLogger(__name__)

STARTUP: Final = "startup"
LIVENESS: Final = "liveness"
READINESS: Final = "readiness"
_PROBE_FIELDS: Final[dict[str, Literal["startupProbe", "livenessProbe", "readinessProbe"]]] = {
    STARTUP: "startupProbe",
    LIVENESS: "livenessProbe",
    READINESS: "readinessProbe",
}
_TITLES: Final = {STARTUP: "Startup", LIVENESS: "Liveness", READINESS: "Readiness"}

_ATTEMPTS: Final = 3
_EARLY_SECONDS: Final = 1.0

PROBES: Final = Counter(
    "prober_probe",
    "Cumulative number of a liveness, readiness or startup probe for a container by result.",
    ("probe_type", "result", "container", "pod", "namespace", "pod_uid"),
)

type Key = tuple[str, str]
"""probe kind, container id"""


class ConsecutiveResults(msgspec.Struct, frozen=True):
    """Counts consecutive identical probe results."""

    last: bool | None = None
    run: int = 0

    def add(self, success: bool, probe: v1.Probe) -> tuple[ConsecutiveResults, bool]:
        """Returns the next tally and whether it has reached the threshold."""
        streak = self.run + 1 if self.last == success else 1
        threshold = int(
            (probe.get("successThreshold") or 1) if success else (probe.get("failureThreshold") or 3)
        )
        return ConsecutiveResults(success, streak), streak >= threshold


class ProbeManager:
    """Runs a task per probe.

    ``on_result`` receives a pod's UID when one of its results changes. hostNetwork pods are probed at the
    first of ``host_ips``. ``root_dir`` is the kubelet's.
    """

    def __init__(
        self,
        actions: probe_and_hook_actions.ActionRunner,
        clock: Clock,
        group: asyncio.TaskGroup,
        record: containers.Record,
        on_result: Callable[[str], None],
        host_ips: tuple[str, ...] = (),
        root_dir: str = "/var/lib/kubelet",
    ) -> None:
        self._root_dir = root_dir
        self._action_runner = actions
        self._clock = clock
        self._task_group = group
        self._record_event = record
        self._on_result = on_result
        self._host_ips = host_ips
        self._tasks: dict[str, dict[Key, asyncio.Task[None]]] = {}
        self._metric_labels_by_pod: dict[str, set[tuple[str, ...]]] = {}
        self._container_ids: dict[str, set[str]] = {}
        self.liveness_results: dict[str, bool] = {}
        self.readiness_results: dict[str, bool] = {}
        self.startup_results: dict[str, bool] = {}

    def _results_for(self, probe_type: str) -> dict[str, bool]:
        return {
            STARTUP: self.startup_results,
            LIVENESS: self.liveness_results,
            READINESS: self.readiness_results,
        }[probe_type]

    def restore_results(self, uid: str, reported: v1.PodStatus) -> None:
        """Restores results from the reported status, so that a kubelet restart keeps containers ready."""
        # The control plane marks pods as not ready while it does not hear from their node.
        is_unready = any(
            item["type"] == "Ready" and item["status"] != "True" for item in reported.get("conditions") or ()
        )
        for statuses in (reported.get("containerStatuses"), reported.get("initContainerStatuses")):
            for container in statuses or ():
                container_id = str(container.get("containerID") or "").partition("://")[2]
                if not container_id or "running" not in (container.get("state") or {}):
                    continue
                self._container_ids.setdefault(uid, set()).add(container_id)
                if container.get("started"):
                    self.startup_results.setdefault(container_id, True)
                if container.get("ready") and not is_unready:
                    self.readiness_results.setdefault(container_id, True)

    def reconcile(self, pod: v1.Pod, status: state.PodRuntimeStatus, *, ending: bool = False) -> None:
        """Starts and stops a pod's probes. With ``ending``, only readiness probes continue."""
        uid = meta.uid_of(pod)
        desired_probes: dict[Key, tuple[v1.Container, state.ContainerStatus]] = {}
        for container in pod_util.long_running_containers(pod):
            container_status = status.find(container["name"])
            if container_status is None or container_status.state is not state.State.RUNNING:
                continue
            has_started = (
                not container.get("startupProbe") or self.startup_results.get(container_status.id) is True
            )
            for probe_type, field in _PROBE_FIELDS.items():
                should_run = (
                    has_started
                    if probe_type != STARTUP
                    else self.startup_results.get(container_status.id) is None
                )
                if container.get(field) and should_run and (probe_type == READINESS or not ending):
                    desired_probes[probe_type, container_status.id] = (container, container_status)
        running = self._tasks.setdefault(uid, {})
        for key in [key for key in running if key not in desired_probes]:
            running.pop(key).cancel()
        for key, (container, container_status) in desired_probes.items():
            if key not in running:
                name = f"probe-{key[0]}-{meta.name_of(pod)}-{container['name']}"
                probe = partial(self._run_probe_loop, pod, container, container_status, key[0], status)
                running[key] = tasks.start_loop(name, probe, self._clock, self._task_group)
        self._drop_results(uid, {container_status.id for container_status in status.containers})
        if not running:
            del self._tasks[uid]

    def _drop_results(self, uid: str, current_ids: set[str]) -> None:
        tracked_ids = self._container_ids.setdefault(uid, set())
        for container_id in tracked_ids - current_ids:
            for results in (self.liveness_results, self.readiness_results, self.startup_results):
                results.pop(container_id, None)
        if current_ids:
            self._container_ids[uid] = current_ids
        else:
            del self._container_ids[uid]

    def forget(self, uid: str) -> None:
        for task in self._tasks.pop(uid, {}).values():
            task.cancel()
        self._drop_results(uid, set())
        for sample in self._metric_labels_by_pod.pop(uid, ()):
            PROBES.remove(*sample)

    async def _run_probe_loop(
        self,
        pod: v1.Pod,
        container: v1.Container,
        container_status: state.ContainerStatus,
        probe_type: str,
        status: state.PodRuntimeStatus,
    ) -> None:
        probe = container[_PROBE_FIELDS[probe_type]]
        period = float(probe.get("periodSeconds") or 10)
        age = self._clock.now().timestamp() - container_status.started_at / 1e9
        delay = float(probe.get("initialDelaySeconds") or 0) - age
        if probe_type == LIVENESS and not (probe.get("initialDelaySeconds") or container.get("startupProbe")):
            # Upstream's timer starts before the container, which therefore gets about a period to start.
            delay = period - age
        if age > period:
            # A kubelet that has just started must not probe everything in the same moment.
            delay = max(delay, random.uniform(0, min(period, 1.0)))
        if delay > 0:
            await self._clock.sleep(delay)
        host = self._probe_address(pod, status)
        probe_results = ConsecutiveResults()
        while True:
            next_run = self._clock.monotonic() + period
            just_started = self._clock.now().timestamp() - container_status.started_at / 1e9 < _EARLY_SECONDS
            success = await self._probe_once(pod, container, container_status, probe_type, probe, host)
            if just_started and not success and container_status.id not in self._results_for(probe_type):
                # Upstream does not probe this early, so such a failure must cost the container nothing.
                success = None
                if probe_type == READINESS:
                    next_run = min(next_run, self._clock.monotonic() + _EARLY_SECONDS)
            if success is not None:
                probe_results, counts = probe_results.add(success, probe)
                if counts and self._results_for(probe_type).get(container_status.id) is not success:
                    self._results_for(probe_type)[container_status.id] = success
                    self._on_result(meta.uid_of(pod))
                    if probe_type == STARTUP or (probe_type == LIVENESS and not success):
                        # A startup result or a liveness failure is final for this container.
                        return
            # The period includes the time that the probe took.
            await self._clock.sleep(max(next_run - self._clock.monotonic(), 0))

    def _probe_address(self, pod: v1.Pod, status: state.PodRuntimeStatus) -> str:
        addresses = self._host_ips if pod_util.is_host_network(pod) else status.ips
        return addresses[0] if addresses else (pod.get("status") or {}).get("podIP") or ""

    async def _run_action_with_retries(
        self, container: v1.Container, container_id: str, probe: v1.Probe, host: str
    ) -> None:
        """Runs a probe's action, and repeats it if it could not be completed.

        Raises: ActionFailed, ActionErrored, ActionWarned.
        """
        timeout = float(probe.get("timeoutSeconds") or 1)
        for attempt in range(1, _ATTEMPTS + 1):
            try:
                if probe.get("exec"):
                    await self._action_runner.execute(
                        container_id, _expand_probe_command(probe["exec"], container), timeout
                    )
                elif not (host or (probe.get("httpGet") or probe.get("tcpSocket") or {}).get("host")):
                    raise probe_and_hook_actions.ActionErrored("the pod has no IP address")
                elif probe.get("httpGet"):
                    await self._action_runner.http_get(probe["httpGet"], container, host, timeout)
                elif probe.get("tcpSocket"):
                    await self._action_runner.tcp_connect(probe["tcpSocket"], container, host, timeout)
                elif probe.get("grpc"):
                    await self._action_runner.grpc_check(probe["grpc"], host, timeout)
                return
            except probe_and_hook_actions.ActionErrored:
                if attempt == _ATTEMPTS:
                    raise

    async def _probe_once(
        self,
        pod: v1.Pod,
        container: v1.Container,
        container_status: state.ContainerStatus,
        probe_type: str,
        probe: v1.Probe,
        host: str,
    ) -> bool | None:
        """Returns whether the probe succeeded, or None if it could not be completed or met a pause."""
        result, started_at = "successful", self._clock.now().timestamp()
        event: tuple[str, str] | None = None
        try:
            await self._run_action_with_retries(container, container_status.id, probe, host)
        except probe_and_hook_actions.ActionErrored as error:
            result = "unknown"
            event = "Unhealthy", f"probe errored and resulted in {error.state} state: {error}"
        except probe_and_hook_actions.ActionFailed as error:
            result = "failed"
            event = "Unhealthy", f"probe failed: {error}"
        except probe_and_hook_actions.ActionWarned as warning:
            event = "ProbeWarning", f"probe warning: {warning}"
        pod_directory = f"{self._root_dir}/pods/{meta.uid_of(pod)}"
        if result != "successful" and pauses.was_paused_since(pod_directory, started_at):
            return None
        if event is not None:
            reason, text = event
            path = pod_util.container_field_path(pod, container["name"])
            self._record_event(pod, "Warning", reason, f"{_TITLES[probe_type]} {text}", path)
        uid = meta.uid_of(pod)
        sample = (
            probe_type.capitalize(),
            result,
            container["name"],
            meta.name_of(pod),
            meta.namespace_of(pod),
            uid,
        )
        self._metric_labels_by_pod.setdefault(uid, set()).add(sample)
        PROBES.labels(*sample).inc()
        return None if result == "unknown" else result == "successful"


def _expand_probe_command(action: v1.ExecAction, container: v1.Container) -> list[str]:
    """Expands ``$(NAME)`` in a probe command, using only literal values from the container's spec."""
    values = {entry["name"]: str(entry.get("value") or "") for entry in container.get("env") or ()}
    try:
        return variable_expansion.expand_all(action.get("command") or (), values)
    except variable_expansion.TooLarge as error:
        raise probe_and_hook_actions.ActionFailed(str(error)) from error
