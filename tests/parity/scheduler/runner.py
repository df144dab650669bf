"""Runs a batch of sequences, and observes their pods after each step.

Upstream does not retry a pod after every change that could help it, so it is made to retry before its outcome
is taken. Our scheduler must reach the same placements without that help. Only then does it retry too, which
brings its messages up to date.

Between steps, a sequence keeps only one unschedulable pod, because two would race for what a step frees.
"""

import json
import re
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

from tests.parity.implementations import Implementation
from tests.parity.scheduler.cluster import Cluster, pod_api_path, running_cluster
from tests.parity.scheduler.sequences import Batch, Step
from tests.support.waiting import poll_interval

#: Longer than the backoff after an error and than upstream's polling for bound PVCs, in seconds.
_BACKOFF = 1.6
#: The nodes of other sequences are rejected for these reasons, so their counts mean nothing.
_SHARED_REASONS = re.compile(
    r"\d+ (node\(s\) (had untolerated taint( \{.*?\}|\(s\))|were unschedulable"
    r"|didn't match Pod's node affinity/selector)|Preemption is not helpful for scheduling)"
    r"|0/\d+ nodes are available:|\d+ (?=node\(s\) didn't satisfy plugin)"
    # Upstream also names the plugins that rejected the nominated node.
    r"|(?<=\[NodeAffinity)[^]]+|(?<=\[)[^]]+(?=NodeAffinity)"
)
#: After these reasons, upstream reports a spurious error instead of the result of preemption.
_NO_PREEMPTION = re.compile(r'(persistentvolume(claim)? "|pod has unbound|PVC \S+ was not).*?(?=\.)')

#: For each sequence, the state of each of its pods and PVCs.
type States = dict[str, dict[str, str]]


def _sequence_name(namespace: str) -> str:
    return namespace.removesuffix("-other")


def _condition(pod: dict, condition_type: str) -> dict:
    return next((item for item in pod["status"].get("conditions", ()) if item["type"] == condition_type), {})


def _is_pending(pod: dict) -> bool:
    is_gone = "deletionTimestamp" in pod["metadata"] or pod["status"]["phase"] != "Pending"
    return not is_gone and not pod["spec"].get("nodeName")


def _is_nominated(pod: dict) -> bool:
    return "nominatedNodeName" in pod["status"]


def _describe_placement(pod: dict) -> str:
    """Returns a pod's placement. The scheduler's message follows after a colon."""
    scheduled = _condition(pod, "PodScheduled")
    if not _is_pending(pod):
        fields = [pod["spec"].get("nodeName", "unbound"), _condition(pod, "DisruptionTarget").get("reason")]
        fields.append("deletionTimestamp" in pod["metadata"] and "terminating")
        return " ".join(filter(None, fields))
    fields = [scheduled.get("reason", "not tried"), pod["status"].get("nominatedNodeName")]
    message = scheduled.get("message", "")
    if match := _NO_PREEMPTION.search(message):
        message = match[0]
    parts = re.split(r"[,.](?: |$)", _SHARED_REASONS.sub("", message))
    message = " ".join(" ".join(parts).split())
    return " ".join(filter(None, fields)) + f": {message}"


def _placements(states: dict[str, str]) -> dict[str, str]:
    return {name: state.partition(":")[0] for name, state in states.items()}


class _Run:
    def __init__(self, running: Cluster, batch: Batch, timeout: float) -> None:
        self.cluster, self.batch, self.timeout = running, batch, timeout
        self.pods: dict[str, list[dict]] = {}
        self.busy_until = 0.0

    def run_step(self, name: str, step: Step) -> None:
        pods = self.pods.get(name, ())
        gated = [pod for pod in pods if _is_pending(pod) and pod["spec"].get("schedulingGates")]
        unbound_statuses = {f"{pod_api_path(pod)}/status" for pod in pods if not pod["spec"].get("nodeName")}
        targets = {
            "$GATED": gated,
            "$WAITING": self._pending_pods(name),
            "$TERMINATING": [pod for pod in pods if "deletionTimestamp" in pod["metadata"]],
        }
        for method, path, body in json.loads(json.dumps(step).replace("$S", name)):
            if path in targets and not targets[path]:
                continue
            if path in unbound_statuses and "containerStatuses" in body["status"]:
                continue  # Only a kubelet reports containers.
            path = pod_api_path(targets[path][0]) if path in targets else path
            if method == "DELETE":
                self._prepare_deletion(name, path)
            response = self.cluster.send(method, path, body)
            # A step can name an object that is gone, or ask for a resize that would change the QoS class.
            tolerated_codes = (409,) if method == "POST" else (404, 409, 422)
            assert response.is_success or response.status_code in tolerated_codes, response.text

    def _pending_pods(self, name: str) -> list[dict]:
        pods = self.pods.get(name, ())
        return [pod for pod in pods if _is_pending(pod) and not pod["spec"].get("schedulingGates")]

    def _prepare_deletion(self, name: str, path: str) -> None:
        """Removes a nominated pod's finalizers, because upstream keeps its nomination until it is gone."""
        if any(pod_api_path(pod) == path and _is_nominated(pod) for pod in self._pending_pods(name)):
            self.cluster.send("PATCH", path, {"metadata": {"finalizers": None}})

    def delete_surplus_pods(self) -> bool:
        """Leaves each sequence one waiting pod. Returns whether that freed capacity."""
        freed = False
        for name in self.batch.sequences:
            for pod in sorted(self._pending_pods(name), key=_is_nominated)[:-1]:
                self.run_step(name, [("DELETE", pod_api_path(pod), None)])
                freed |= _is_nominated(pod)
        return freed

    def observe(self) -> States:
        self.cluster.wait_for_queue()
        pods = list(self.cluster.pods.values())
        pvcs = self.cluster.list("/api/v1/persistentvolumeclaims")
        self.cluster.start_pods(pods)
        if self.cluster.bind_pvcs(pvcs):
            self.busy_until = time.monotonic() + _BACKOFF
        self.pods = defaultdict(list)
        states: States = {name: {} for name in self.batch.sequences}
        for pod in sorted(pods, key=lambda pod: pod["metadata"]["name"]):
            name = _sequence_name(pod["metadata"]["namespace"])
            self.pods[name].append(pod)
            states[name][pod["metadata"]["name"]] = _describe_placement(pod).replace(name, "$S")
        for pvc in pvcs:
            name, volume = pvc["metadata"]["namespace"], pvc["spec"].get("volumeName", "unbound")
            volume = re.sub(r"(?<=provisioned)-\d+", "", volume)
            states[name][pvc["metadata"]["name"]] = volume.replace(name, "$S")
        return states

    def settle(self) -> States:
        """Waits until nothing changes any more, even after a retry."""
        states = self.observe()
        for _ in range(20):
            time.sleep(max(self.busy_until - time.monotonic(), 0))
            self.cluster.retry_pods()
            time.sleep(0.2)
            self.cluster.wait_for_backoff()
            previous, states = states, self.observe()
            if states == previous and time.monotonic() > self.busy_until:
                return states
        raise AssertionError(
            f"These sequences never settle: {[n for n in states if states[n] != previous[n]]}"
        )

    def wait_for(self, expected: States, observe: Callable[[], States], view: Callable = dict) -> States:
        """Waits until the sequences in ``expected`` look like that, or until ``patience`` has run out."""
        started = time.monotonic()
        while True:
            is_late = time.monotonic() > started + self.timeout
            states = observe()
            if is_late or all(view(states[name]) == view(expected[name]) for name in expected):
                return states
            time.sleep(poll_interval(started))

    def wait_for_expected_states(self, expected: States) -> States:
        before = self.wait_for(expected, self.observe, _placements)
        placed = {
            name: state for name, state in expected.items() if _placements(before[name]) == _placements(state)
        }

        def retry_and_observe() -> States:
            self.cluster.retry_pods()
            return self.observe()

        after = self.wait_for(placed, retry_and_observe)
        return {name: (after if name in placed else before)[name] for name in before}

    def event_reasons(self) -> States:
        self.cluster.wait_for_queue()
        reasons = {name: defaultdict(set) for name in self.batch.sequences}
        for event in self.cluster.list("/api/v1/events"):
            target = event["involvedObject"]
            if (name := _sequence_name(target.get("namespace", ""))) in reasons:
                reasons[name][target["name"]].add(event["reason"])
        return {
            name: {pod: " ".join(sorted(reason_set)) for pod, reason_set in reasons[name].items()}
            for name in reasons
        }


def run(
    scheduler: Implementation,
    batch: Batch,
    directory: Path,
    expected: dict | None = None,
    patience: float = 15,
) -> dict[str, dict]:
    """Returns each sequence's outcome: what every step changed, and the reasons of its pods' Events.

    With ``expected``, it waits up to ``patience`` seconds for each expected state instead of waiting for
    silence, and a sequence ends at the first step whose result differs.
    """
    outcomes: dict[str, dict] = {name: {} for name in batch.sequences}
    active: States = {name: {} for name in batch.sequences}

    def record(key: str) -> None:
        if expected is None:
            states = expected_states = state.settle()
        else:
            expected_states = {name: _apply_changes(active[name], expected[name][key]) for name in active}
            states = state.wait_for_expected_states(expected_states)
        for name in list(active):
            outcomes[name][key], active[name] = _diff_states(active[name], states[name]), states[name]
            if states[name] != expected_states[name]:
                del active[name]

    def record_events(key: str) -> None:
        if expected is None:
            time.sleep(_BACKOFF)
        reasons = state.wait_for(
            {name: expected[name][key] for name in active if expected}, state.event_reasons
        )
        for name in active:
            outcomes[name][key] = reasons[name]

    with running_cluster(scheduler, directory, batch.with_extenders) as running:
        state = _Run(running, batch, patience)
        for index, kind in enumerate(batch.kinds):
            if index == batch.restart_at:
                record_events("events before the restart")  # Those that are still queued would be lost.
                running.stop_scheduler()
            for name in active:
                state.run_step(name, batch.sequences[name][index])
            if index == batch.restart_at:
                running.start_scheduler()
            if "failed_write" in kind:
                running.wait_for_queue()
                state.busy_until = time.monotonic() + _BACKOFF
            record(f"{index:02} {kind}")
            for name in batch.sequences if "failed_write" in kind else ():
                running.send("DELETE", f"/debug/faults/{name}")
            freed, key = state.delete_surplus_pods(), f"{index:02} {kind}, cleaned up"
            if freed if expected is None else any(key in outcome for outcome in expected.values()):
                record(key)
            state.observe()
        record_events("events")
    # Of a sequence that ended early, only the first difference is reported.
    return {name: (expected or {}).get(name, {}) | outcome for name, outcome in outcomes.items()}


def _diff_states(before: dict[str, str], after: dict[str, str]) -> dict[str, str | None]:
    return {name: after.get(name) for name in sorted(before | after) if before.get(name) != after.get(name)}


def _apply_changes(before: dict[str, str], changes: dict[str, str | None]) -> dict[str, str]:
    return {name: state for name, state in (before | changes).items() if state is not None}
