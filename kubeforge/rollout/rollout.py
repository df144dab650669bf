"""Changes machines in waves, and stops at a wave that does not recover."""

import collections
import contextlib
import functools
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent import futures

import msgspec

from control_plane.api import meta
from control_plane.api.resources import NODES, PODS
from control_plane.client import rest
from kubeforge import api_session, errors, waiting
from kubeforge.health import functions, service_health, verify
from kubeforge.inventory import model
from kubeforge.rollout import canary, function_gate, health_gate, overlap, undo_logs, wave_outcomes
from kubeforge.rollout.waves import Wave
from kubeforge.state import journal
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
type Change = Callable[[Wave], None]
DEADLINE = 120.0
"""Seconds that the API, nodes and services may take to work again, on an ordinary machine."""
POLL = 0.5
OBSERVE_SECONDS = 10.0
WATCH_KUBELET = 20.0
"""Seconds for which the first machine is watched. A kubelet checks for pressure and reports every 10 s."""
_HEARTBEAT_SECONDS = 5.0
"""A kubelet that has restarted usually reports within this time."""
_POD_CRITICAL_UNITS = frozenset({"cluster-dns", "containerd", "kubelet", "kube-network", "kube-proxy"})
_NON_NODE_FAILURE_REASONS = ("DeadlineExceeded", "Terminated", "NodeShutdown", "Preempting")
"""Reasons of failed pods that say nothing about the kubelet's configuration."""


class Checks(msgspec.Struct, frozen=True, kw_only=True):
    """How a rollout checks machines, in addition to their Node objects.

    `changed` has the units that change, by machine. The first wave of each kind that changes a unit is
    watched, and with `runs_canary` it has to run a pod. With `runs_probes`, test objects show whether it
    still works for users. A rollout that is not `strict` waits only briefly for services, and continues
    without them. `command` continues an unfinished rollout, and is empty if the caller keeps the journal. If
    it `is_removal`, a unit's last wave is watched too, because the other machines have done its work until
    then. `deadline` replaces `DEADLINE`. One that `changes_release` first reverts what an interrupted rollout
    has left.
    """

    inventory: model.Inventory
    changed: Mapping[str, Collection[str]] = {}
    runs_canary: bool = False
    runs_probes: bool = False
    strict: bool = True
    is_removal: bool = False
    changes_release: bool = False
    command: str = "kubeforge up"
    deadline: float | None = None


def run(
    state: states.ClusterState,
    waves: Sequence[Wave],
    change: Change,
    progress: Progress,
    description: str,
    *,
    revert: Change | None = None,
    commit: Change = lambda wave: None,
    restarts_kubelet: Collection[str] = (),
    checks: Checks | None = None,
    prepare: Callable[[Wave], contextlib.AbstractContextManager[object]] = contextlib.nullcontext,
    at_once: int = 1,
) -> None:
    """Call `change` for each wave in turn, then `commit` if it passes its checks, and `revert` if it fails.

    `description` names the operation in errors. Nodes in `restarts_kubelet` must report again, because a
    silent node stays Ready for a while. The context `prepare` surrounds a wave, its checks and its revert.

    Up to `at_once` waves of workers overlap, except those that are the first to change a unit. If one fails,
    the others that are in progress are reverted too. Such a wave has to pass, and its nodes are checked once
    more, before the rollout gets two batches ahead of it. A failure that is slow to show stops it there.

    Raises: errors.ConvergeError or errors.VerifyError, with a hint that says how far the rollout got.
    """
    if checks and checks.changes_release:
        names = [name for wave in waves for name in wave.machines]
        undo_logs.revert_interrupted(checks.inventory, state, names, progress)
    initial_health = read_health(state)
    known_problems: set[tuple[str, str]] = set()
    outcome, threads = wave_outcomes.Outcome(waves), overlap.Threads()
    unconfirmed = collections.deque[tuple[Wave, futures.Future[_HealthGate | None]]]()

    def change_wave(wave: Wave, new_units: set[str]) -> _HealthGate | None:
        """Return the wave's gate if it has passed."""
        with contextlib.suppress(errors.ConvergeError, errors.VerifyError), outcome.recording_failure(wave):
            with (
                prepare(wave),
                contextlib.closing(
                    _HealthGate(state, wave, checks, new_units, progress, outcome.stopped)
                ) as gate,
            ):
                known_problems.update(gate.full_datastore_problems())
                if outcome.stopped.is_set():
                    return None
                with outcome.recording_failure(wave, revert):
                    change(wave)
                    gate.wait_until_healthy(initial_health, restarts_kubelet, known_problems)
                    commit(wave)
            outcome.completed.add(wave)
            return gate
        return None

    def confirm_all_but(count: int) -> None:
        while len(unconfirmed) > count:
            wave, result = unconfirmed.popleft()
            if (gate := result.result()) and gate.has_unhealthy_nodes(initial_health):
                with contextlib.suppress(errors.VerifyError), outcome.recording_failure(wave, revert):
                    gate.wait_until_healthy(initial_health, (), known_problems)

    def record_progress(current: Sequence[str] = (), *, has_stopped: bool = False) -> None:
        if checks and checks.command:
            done, remaining = outcome.split_names()
            journal.record_unfinished_rollout(
                state, description, checks.command, done, remaining, has_stopped=has_stopped, current=current
            )

    with _ending_together(outcome, threads):
        for number, (wave, new_units) in enumerate(_with_new_units(waves, checks), 1):
            overlaps = at_once > 1 and wave.kind == "workers" and not new_units
            threads.wait_until_at_most(at_once - 1 if overlaps else 0)
            confirm_all_but(2 * at_once - 1 if overlaps else 0)
            if outcome.stopped.is_set():
                break
            record_progress(wave.machines)
            progress("", f"{number} of {len(waves)}: {', '.join(wave.machines)}")
            work = functools.partial(change_wave, wave, new_units)
            if overlaps:
                unconfirmed.append((wave, threads.start(wave.machines[0], work)))
            else:
                work()
        threads.wait_until_at_most(0)
        confirm_all_but(0)
    if outcome.is_partly_changed:
        record_progress(has_stopped=True)
    else:
        journal.clear_unfinished_rollout(state)
    outcome.raise_first_failure(description)


@contextlib.contextmanager
def _ending_together(outcome: wave_outcomes.Outcome, threads: overlap.Threads) -> Iterator[None]:
    """After an unexpected error, let the waves in progress revert. After an interrupt, the next run does."""
    try:
        yield
    except Exception:
        outcome.stopped.set()
        threads.wait_until_at_most(0)
        raise
    except BaseException:
        outcome.is_interrupted = True
        outcome.stopped.set()
        raise


def _with_new_units(waves: Sequence[Wave], checks: Checks | None) -> Iterator[tuple[Wave, set[str]]]:
    """Yield each wave with the units that no earlier wave of its kind changes, or no later one removes."""
    changed = checks.changed if checks else {}
    removed = changed if checks and checks.is_removal else {}
    last_waves = {unit: wave for wave in waves for name in wave.machines for unit in removed.get(name, ())}
    tested_units: set[tuple[str, str]] = set()
    for wave in waves:
        units = {(wave.kind, unit) for name in wave.machines for unit in changed.get(name, ())}
        yield (
            wave,
            {
                unit
                for kind, unit in units
                if (kind, unit) not in tested_units or last_waves.get(unit) == wave
            },
        )
        tested_units |= units


class _HealthGate:
    """Compares a wave's machines with how they were when it was created. `new_units` make it watch them."""

    def __init__(
        self,
        state: states.ClusterState,
        wave: Wave,
        checks: Checks | None,
        new_units: set[str],
        progress: Progress,
        stopped: threading.Event | None = None,
    ) -> None:
        self._stopped = stopped or threading.Event()
        self._state, self._machine_names, self._rollout_checks, self._progress = (
            state,
            wave.machines,
            checks,
            progress,
        )
        self._created_at = waiting.now()
        self._is_strict = checks is None or checks.strict
        self._observe_seconds = (
            WATCH_KUBELET if "kubelet" in new_units else OBSERVE_SECONDS if new_units else 0.0
        )
        self._health_before_wave = read_health(state, self._machine_names, all_nodes=bool(new_units))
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
        self._runs_canary = False
        if (
            checks
            and checks.runs_canary
            and new_units & _POD_CRITICAL_UNITS
            and "pod-dns" not in checks.inventory.settings.upgrade.skip_checks
            and node in ready_nodes
        ):
            # A node may be unable to run the pod for other reasons, such as being full.
            problem = canary.check_node_with_canary(checks.inventory.settings, state, node, self._slowdown)
            self._runs_canary = not problem
            if problem:
                progress("", f"not testing new pods on {node}: {problem}")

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
        start_time = waiting.now()
        deadline = (self._rollout_checks and self._rollout_checks.deadline) or DEADLINE
        if self._observe_seconds:
            self._progress(self._machine_names[0], f"watching for {self._observe_seconds:.0f} s")
        while not self._stopped.is_set():
            elapsed = waiting.now() - start_time
            findings = self._node_findings(at_start, stale_heartbeats)
            if findings and stale_heartbeats and elapsed >= min(_HEARTBEAT_SECONDS, DEADLINE):
                stale_heartbeats = self._of_restarted_kubelets(stale_heartbeats)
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
            if findings and (findings[0].is_final or waiting.now() - start_time > deadline * self._slowdown):
                message = "\n".join(finding.message for finding in findings)
                raise errors.VerifyError(message, hint=findings[0].hint)
            # On a slow machine, the checks take CPU time from the services that are starting.
            waiting.sleep_sync((POLL if elapsed < 2 else 2 * POLL) * self._slowdown)
        raise wave_outcomes.Cancelled("the rollout has stopped at another machine")

    def _of_restarted_kubelets(self, heartbeats: Mapping[str, str]) -> dict[str, str]:
        """Omit the kubelets that have run throughout the wave, and so report only every few minutes.

        A wave does not restart one that has started with its new files since the change was held back.
        """
        reports = self._read_services()
        seconds = waiting.now() - self._created_at
        undisturbed = {
            name
            for name, report in reports.items()
            if (kubelet := report.services.get("kubelet"))
            and not kubelet.problem
            and kubelet.uptime > seconds
        }
        return {name: heartbeat for name, heartbeat in heartbeats.items() if name not in undisturbed}

    def has_unhealthy_nodes(self, at_start: health_gate.Health) -> bool:
        return bool(self._node_findings(at_start, {}))

    def _node_findings(
        self, initial_health: health_gate.Health, stale_heartbeats: Mapping[str, str]
    ) -> list[health_gate.Finding]:
        current_health = read_health(self._state, self._machine_names, all_nodes=False)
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
                self._rollout_checks.inventory, self._machine_names, self._state, functions.Request()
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


def read_health(
    state: states.ClusterState, with_pods_of: Collection[str] = (), *, all_nodes: bool = True
) -> health_gate.Health:
    """Read the health and the pods of some nodes from the API, and with `all_nodes` the others' health."""
    try:
        return api_session.run(
            state,
            lambda api: _query_health(api, with_pods_of, all_nodes),
            patience=api_session.Patience.BRIEF,
        )
    except api_session.ApiError as error:
        return health_gate.Health(silent=error.status.message if error.status else error.reason)


async def _query_health(
    api: rest.Client, pod_nodes: Collection[str], all_nodes: bool = True
) -> health_gate.Health:
    selectors = [""] if all_nodes else [f"metadata.name={name}" for name in pod_nodes]
    nodes = [
        node for selector in selectors for node in (await api.list(NODES, field_selector=selector)).items
    ]
    pods = [
        pod
        for name in pod_nodes
        for pod in (await api.list(PODS, field_selector=f"spec.nodeName={name}")).items
    ]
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
