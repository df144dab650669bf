"""Changes machines one wave at a time, and stops at a wave that does not recover."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.resources import NODES, PODS
from control_plane.client import rest
from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.operations import service_health
from kubeforge.operations.upgrade import canary, function_gate, health_gate, unfinished
from kubeforge.operations.upgrade.waves import Wave
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.stages.verify import functions
from kubeforge.stages.verify import stage as verify
from kubeforge.state import local as states

Progress = Callable[[str, str], None]
Change = Callable[[Wave], None]
DEADLINE = 120.0
"""Seconds that the API, nodes and services may take to work again, on an ordinary machine."""
POLL = 0.5
OBSERVE_SECONDS = 10.0
WATCH_KUBELET = 20.0
"""Seconds for which the first machine is watched. A kubelet checks for pressure and reports every 10 s."""
_POD_CRITICAL_UNITS = frozenset({"cluster-dns", "containerd", "kubelet", "kube-network", "kube-proxy"})
_NON_NODE_FAILURE_REASONS = ("DeadlineExceeded", "Terminated", "NodeShutdown", "Preempting")
"""Reasons of failed pods that say nothing about the kubelet's configuration."""


class Checks(msgspec.Struct, frozen=True, kw_only=True):
    """How a rollout checks machines, in addition to their Node objects.

    `changed` has the units that change, by machine. The first wave of each kind that changes a unit is
    watched, and with `runs_canary` it has to run a pod. With `runs_probes`, test objects show whether it
    still works for users. A rollout that is not `strict` waits only briefly for services, and continues
    without them. `command` continues an unfinished rollout.
    """

    inventory: model.Inventory
    changed: Mapping[str, Collection[str]] = {}
    runs_canary: bool = False
    runs_probes: bool = False
    strict: bool = True
    command: str = "kubeforge up"


def run(
    state: states.ClusterState,
    waves: Sequence[Wave],
    change: Change,
    progress: Progress,
    description: str,
    *,
    revert: Change | None = None,
    restarts_kubelet: Collection[str] = (),
    checks: Checks | None = None,
    prepare: Callable[[Wave], contextlib.AbstractContextManager[object]] = contextlib.nullcontext,
) -> None:
    """Call `change` for each wave in turn, and `revert` for a wave that fails.

    `description` names the operation in errors. Nodes in `restarts_kubelet` must report again, because a
    silent node stays Ready for a while. The context `prepare` surrounds a wave, its checks and its revert.

    Raises: errors.ConvergeError or errors.VerifyError, with a hint that says how far the rollout got.
    """
    initial_health = read_health(state)
    tested_units: set[tuple[str, str]] = set()
    known_problems: set[tuple[str, str]] = set()
    for number, wave in enumerate(waves):
        completed_names = [name for past_wave in waves[:number] for name in past_wave.machines]
        remaining_names = [name for next_wave in waves[number + 1 :] for name in next_wave.machines]
        if checks:
            unfinished.record_unfinished_rollout(
                state, description, checks.command, completed_names, [*wave.machines, *remaining_names]
            )
        progress("", f"{number + 1} of {len(waves)}: {', '.join(wave.machines)}")
        changed_by_machine = checks.changed if checks else {}
        untested_units = {
            (wave.kind, unit) for name in wave.machines for unit in changed_by_machine.get(name, ())
        } - tested_units
        tested_units |= untested_units
        new_units = {unit for _, unit in untested_units}
        try:
            with (
                prepare(wave),
                contextlib.closing(_HealthGate(state, wave, checks, new_units, progress)) as gate,
            ):
                known_problems |= gate.full_datastore_problems()
                try:
                    change(wave)
                    gate.wait_until_healthy(initial_health, restarts_kubelet, known_problems)
                except (errors.ConvergeError, errors.VerifyError) as error:
                    if revert is not None:
                        is_restored, error.hint = _revert_wave(revert, wave, error)
                        if is_restored and not completed_names:
                            unfinished.clear_unfinished_rollout(state)
                    raise
        except (errors.ConvergeError, errors.VerifyError) as error:
            summary = _describe_stopped_rollout(description, completed_names, remaining_names)
            error.hint = "; ".join(filter(None, (error.hint, summary)))
            raise
    unfinished.clear_unfinished_rollout(state)


class _HealthGate:
    """Compares a wave's machines with how they were when it was created. `new_units` make it watch them."""

    def __init__(
        self,
        state: states.ClusterState,
        wave: Wave,
        checks: Checks | None,
        new_units: set[str],
        progress: Progress,
    ) -> None:
        self._state, self._machine_names, self._rollout_checks, self._progress = (
            state,
            wave.machines,
            checks,
            progress,
        )
        self._is_strict = checks is None or checks.strict
        self._observe_seconds = (
            WATCH_KUBELET if "kubelet" in new_units else OBSERVE_SECONDS if new_units else 0.0
        )
        self._health_before_wave = read_health(state, self._machine_names)
        self._services_before_wave = self._read_services()
        self._slowdown = service_health.max_slowdown(self._services_before_wave)
        node = self._machine_names[0]
        ready_nodes = self._health_before_wave.heartbeats.keys() - self._health_before_wave.not_ready.keys()
        self._function_gate: function_gate.FunctionGate | None = None
        if checks and checks.runs_probes and new_units and not self._health_before_wave.silent:
            self._function_gate = function_gate.FunctionGate(
                checks.inventory, state, node, new_units, progress, self._slowdown
            )
            self._function_gate.record(ready_nodes)
        # A node may be unable to run the pod for other reasons, such as being full.
        self._runs_canary = bool(
            checks
            and checks.runs_canary
            and new_units & _POD_CRITICAL_UNITS
            and "pod-dns" not in checks.inventory.settings.upgrade.skip_checks
            and node in ready_nodes
            and not canary.check_node_with_canary(checks.inventory.settings, state, node, self._slowdown)
        )

    def close(self) -> None:
        if self._function_gate:
            self._function_gate.close()

    def full_datastore_problems(self) -> set[tuple[str, str]]:
        """Return the problems of a full etcd, which come and go until all members have a larger quota."""
        return {
            (unit, service.problem)
            for report in self._services_before_wave.values()
            for unit, service in report.services.items()
            if "space exceeded" in service.problem or "room-in-datastore" in service.problem
        }

    def wait_until_healthy(
        self,
        at_start: health_gate.Health,
        restarts_kubelet: Collection[str],
        known_problems: Collection[tuple[str, str]],
    ) -> None:
        """Wait until the machines are as healthy as before, and still are after the time to watch them.

        Raises: errors.VerifyError.
        """
        heartbeats = self._health_before_wave.heartbeats
        stale_heartbeats = {
            name: heartbeats[name]
            for name in self._machine_names
            if name in restarts_kubelet and name in heartbeats
        }
        start_time = time.monotonic()
        if self._observe_seconds:
            self._progress(self._machine_names[0], f"watching for {self._observe_seconds:.0f} s")
        while True:
            elapsed = time.monotonic() - start_time
            findings = self._node_findings(at_start, stale_heartbeats)
            if not findings and elapsed >= self._observe_seconds:
                before, now = self._services_before_wave, self._read_services()
                findings = list(health_gate.service_findings(before, now, known_problems)) or list(
                    health_gate.function_findings(before, now)
                )
                if findings and not self._is_strict and (findings[0].is_final or elapsed > WATCH_KUBELET):
                    self._progress(self._machine_names[0], f"continuing although {findings[0].message}")
                    return
                if self._function_gate and not findings:
                    findings = self._function_gate.findings()
                findings = findings or self._canary_findings()
                if not findings:
                    return
            if findings and (
                findings[0].is_final or time.monotonic() - start_time > DEADLINE * self._slowdown
            ):
                message = "\n".join(finding.message for finding in findings)
                raise errors.VerifyError(message, hint=findings[0].hint)
            # On a slow machine, the checks take CPU time from the services that are starting.
            time.sleep((POLL if elapsed < 2 else 2 * POLL) * self._slowdown)

    def _node_findings(
        self, initial_health: health_gate.Health, stale_heartbeats: Mapping[str, str]
    ) -> list[health_gate.Finding]:
        current_health = read_health(self._state, self._machine_names)
        findings = (
            list(health_gate.node_findings(self._machine_names, self._health_before_wave, current_health))
            if self._is_strict
            else []
        )
        if problem := health_gate.rollout_stop_reason(
            self._machine_names, initial_health, current_health, stale_heartbeats
        ):
            findings.append(health_gate.Finding(problem, f"see: kubeforge logs -m {self._machine_names[0]}"))
        return findings

    def _read_services(self) -> dict[str, service_health.Report]:
        return (
            service_health.read_service_reports(
                self._rollout_checks.inventory, self._machine_names, self._state
            )
            if self._rollout_checks
            else {}
        )

    def _canary_findings(self) -> list[health_gate.Finding]:
        if not (self._rollout_checks and self._runs_canary):
            return []
        node, settings = self._machine_names[0], self._rollout_checks.inventory.settings
        problem = canary.check_node_with_canary(settings, self._state, node, self._slowdown)
        message = f"a test pod no longer works on {node}: {problem}"
        hint = f"see: kubeforge logs -m {node}; {functions.hint('pod-dns')}"
        return [health_gate.Finding(message, hint)] if problem else []


def _revert_wave(revert_change: Change, wave: Wave, cause: errors.KubeforgeError) -> tuple[bool, str]:
    """Revert the wave. Return whether that succeeded, and the hint that says so."""
    names = ", ".join(wave.machines)
    try:
        revert_change(wave)
    except errors.ConvergeError as error:
        return False, f"{cause.hint}; the previous configuration did not come back either ({error.message})"
    restored_message = (
        f"the previous configuration is restored on {names}; fix the cause and run the command again"
    )
    return True, f"{cause.hint}; {restored_message}" if isinstance(
        cause, errors.VerifyError
    ) else restored_message


def _describe_stopped_rollout(
    description: str, completed_names: Sequence[str], remaining_names: Sequence[str]
) -> str:
    """Describe which machines a stopped rollout has changed and which it has not."""
    parts = (
        f"done: {', '.join(completed_names)}" if completed_names else "",
        f"untouched: {', '.join(remaining_names)}" if remaining_names else "",
    )
    return f"{description} stopped here ({'; '.join(filter(None, parts)) or 'no other machine is affected'})"


def read_health(state: states.ClusterState, with_pods_of: Collection[str] = ()) -> health_gate.Health:
    """Read the health of all nodes from the API, and the pods of some."""
    return asyncio.run(_query_health(state, with_pods_of))


async def _query_health(state: states.ClusterState, pod_nodes: Collection[str]) -> health_gate.Health:
    async with admin_client.client(state) as api:
        try:
            nodes = (await api.list(NODES)).items
            pods = [
                pod
                for name in pod_nodes
                for pod in (await api.list(PODS, field_selector=f"spec.nodeName={name}")).items
            ]
        except rest.Unavailable as error:
            return health_gate.Health(silent=admin_client.failure_reason(error))
        except api_errors.StatusError as error:
            return health_gate.Health(silent=error.message)
    summaries = [verify.node_info(node) for node in nodes]
    under_pressure = {node.name for node in summaries if node.pressure}
    return health_gate.Health(
        not_ready={node.name: node.reason for node in summaries if not node.ready},
        heartbeats={
            node["metadata"]["name"]: condition.get("lastHeartbeatTime", "")
            for node in nodes
            for condition in (node.get("status") or {}).get("conditions") or ()
            if condition["type"] == "Ready"
        },
        pressure={node.name: node.pressure for node in summaries},
        running=frozenset(
            meta.uid_of(pod)
            for pod in pods
            if pod["status"].get("phase") == "Running" and pod["spec"]["nodeName"] not in under_pressure
        ),
        stopped={meta.uid_of(pod): text for pod in pods if (text := _describe_kubelet_eviction(pod))},
    )


def _describe_kubelet_eviction(pod: meta.Object) -> str:
    """Describe a pod that was evicted or rejected because of its node, and not for its own limits."""
    reason, message = pod["status"].get("reason"), pod["status"].get("message", "").strip()
    is_over_limit = reason == "Evicted" and "The node " not in message
    if (
        pod["status"].get("phase") != "Failed"
        or not reason
        or reason in _NON_NODE_FAILURE_REASONS
        or is_over_limit
    ):
        return ""
    return f"{pod['spec']['nodeName']} has stopped the pod {meta.key_of(pod)}: {reason}: {message}"
