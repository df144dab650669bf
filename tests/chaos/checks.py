"""The invariants of a chaos run. Each check takes a history and yields its violations."""

import bisect
import collections
import itertools
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec

from tests.chaos import objects
from tests.chaos.api import Object
from tests.chaos.history import Event, History, Stream
from tests.chaos.workload import PROBE

PORCUPINE = Path(__file__).parents[2] / ".cache/bin/linearizability"
#: Seconds for which an open watch may lack a write. The API server ends it after about half of that.
SILENCE_LIMIT = 60.0
#: Seconds for which the writes of two processes may mix, since requests that were already sent still arrive.
OVERLAP_LIMIT = 20.0


def check_linearizability(history: History, directory: Path) -> Iterator[str]:
    """Checks the registers with Porcupine, which saves a page in ``directory`` for each that fails."""
    assert PORCUPINE.exists(), f"{PORCUPINE} is missing; run `make .cache/bin/linearizability`"
    operations = [
        operation
        for operation in history.operations
        if operation.key.startswith("register-")
        and operation.outcome != "rejected"
        and (operation.verb, operation.outcome) != ("get", "unknown")
    ]
    output = subprocess.check_output([PORCUPINE, directory], input=msgspec.json.encode(operations))
    yield from sorted(output.decode().splitlines())


def _all_streams(history: History) -> Iterator[Stream]:
    return itertools.chain.from_iterable(history.watchers)


def _change_events(stream: Stream) -> list[Event]:
    return [event for event in stream.events if event.type != "BOOKMARK"]


def _known_changes(history: History) -> dict[str, list[tuple[int, str, float]]]:
    """Returns the version, name and time of every change that any client saw, by collection and in order."""
    times: dict[str, dict[tuple[int, str], float]] = collections.defaultdict(dict)
    for stream in _all_streams(history):
        for event in _change_events(stream):
            key = (event.version, event.name)
            times[stream.resource][key] = min(event.time, times[stream.resource].get(key, event.time))
    for operation in history.operations:
        if operation.outcome == "ok" and operation.verb in ("create", "update", "patch"):
            times[operation.resource][operation.version, operation.key] = operation.end
    ordered = {
        resource: sorted((*key, time) for key, time in changes.items()) for resource, changes in times.items()
    }
    return collections.defaultdict(list, ordered)


def check_watch_delivery(history: History) -> Iterator[str]:
    """Every watch delivers all changes in order, and ends instead of falling silent."""
    known_changes = _known_changes(history)
    for stream in _all_streams(history):
        label = f"the watch of {stream.resource} on {stream.server} from {stream.version}"
        last = stream.version
        for event in stream.events:
            if event.version < last or (event.version == last and event.type != "BOOKMARK"):
                yield f"{label} delivered {event.version} after {last}"
            last = max(last, event.version)
        delivered = {(event.version, event.name): event.time for event in _change_events(stream)}
        for version, name, time in known_changes[stream.resource]:
            if version <= stream.version:
                continue
            if version <= last and (version, name) not in delivered:
                yield f"{label} skipped version {version} of {name}"
                break
            silence = delivered.get((version, name), stream.end) - max(time, stream.start)
            if silence > SILENCE_LIMIT:
                yield f"{label} stayed open for {silence:.0f} s without version {version} of {name}"
                break


def _replay_states(history: History, resource: str) -> Iterator[tuple[int, dict[str, Object]]]:
    """Replays a collection, and yields its objects at every version that a watch saw."""
    for streams in history.watchers:
        state: dict[str, Object] = {}
        for stream in streams:
            if not stream.resource.endswith(f"/{resource}"):
                continue
            if stream.listed is not None:
                state = {event.name: event.fields for event in stream.listed}
                yield stream.version, state
            for event in _change_events(stream):
                if event.type == "DELETED":
                    state.pop(event.name, None)
                else:
                    state[event.name] = event.fields
                yield event.version, state


def check_quota(history: History) -> Iterator[str]:
    for version, secrets in _replay_states(history, "secrets"):
        if len(secrets) > objects.QUOTA:
            yield f"{len(secrets)} Secrets exist at version {version}, but the quota is {objects.QUOTA}"


def check_unique_allocations(history: History) -> Iterator[str]:
    for resource, field in (("services", "clusterIP"), ("services", "nodePort"), ("nodes", "podCIDR")):
        for _, state in _replay_states(history, resource):
            owners: dict[object, str] = {}
            for name, fields in state.items():
                if fields[field] and owners.setdefault(fields[field], name) != name:
                    yield f"{owners[fields[field]]} and {name} both have the {field} {fields[field]}"


def check_pods_run_once(history: History) -> Iterator[str]:
    """A pod starts only after its predecessor was reported as terminated, and no Job index succeeds twice."""
    nodes: dict[str, str] = {}
    active: dict[str, str] = {}
    succeeded: dict[str, str] = {}
    for stream in _all_streams(history):
        if not stream.resource.endswith("/pods"):
            continue
        if stream.listed is not None:
            active.clear()  # Terminations before a list may have been missed.
        for event in [*(stream.listed or ()), *_change_events(stream)]:
            uid, identity, node, phase = (event.fields[key] for key in ("uid", "identity", "node", "phase"))
            if node and nodes.setdefault(uid, node) != node:
                yield f"the pod {event.name} moved from {nodes[uid]} to {node}"
            if phase == "Running" and active.setdefault(identity, uid) != uid:
                yield f"{identity} runs twice, as the pods {active[identity]} and {uid}"
            if phase in ("Succeeded", "Failed") and active.get(identity) == uid:
                del active[identity]
            if phase == "Succeeded" and event.fields["job"] and succeeded.setdefault(identity, uid) != uid:
                yield f"{identity} succeeded twice, as the pods {succeeded[identity]} and {uid}"


def leader_change_times(history: History, lease: str) -> list[float]:
    """Returns the times at which the Lease got a new holder."""
    times, holder = [], None
    for stream in _all_streams(history):
        for event in (
            [*(stream.listed or ()), *_change_events(stream)] if stream.resource == objects.LEASES else ()
        ):
            if event.name == lease and event.fields["holder"] not in (holder, None, ""):
                times += [event.time] if holder else []
                holder = event.fields["holder"]
    return times


def check_single_leader(history: History) -> Iterator[str]:
    """While a Lease has one holder, each controller's writes come from one process."""
    changes = {lease: leader_change_times(history, lease) for lease in objects.LEADER_LEASES}
    times: dict[tuple[str, int], dict[str, list[float]]] = collections.defaultdict(dict)
    for write in history.controller_writes:
        lease = "kube-scheduler" if write.user == "system:kube-scheduler" else "kube-controller-manager"
        term = bisect.bisect(changes[lease], write.time)
        times[write.user, term].setdefault(write.credential, []).append(write.time)
    for (user, _), by_credential in times.items():
        for first, second in itertools.combinations(by_credential.values(), 2):
            overlap = min(max(first), max(second)) - max(min(first), min(second))
            if overlap > OVERLAP_LIMIT:
                yield f"two processes wrote as {user} for {overlap:.0f} s"


def check_recovery(history: History) -> Iterator[str]:
    for problem in history.unrecovered:
        yield f"after the last fault, {problem}"


def write_gaps(history: History) -> list[tuple[float, str]]:
    """Returns the gaps between writes at the API's address and their faults, longest first.

    Gaps that overlap a fault without a healthy majority are left out.
    """
    writes = sorted(
        operation.end
        for operation in history.operations
        if (operation.key, operation.verb, operation.outcome) == (PROBE, "patch", "ok")
        and history.start < operation.end < history.end
    )
    gaps = []
    for start, end in itertools.pairwise([history.start, *writes, history.end]):
        faults = [fault for fault in history.faults if fault.start < end and fault.end > start]
        if all(fault.keeps_majority for fault in faults):
            gaps.append((end - start, ", ".join(f"{f.name} {f.target}" for f in faults) or "no fault"))
    return sorted(gaps, reverse=True)


def check_availability(history: History, limit: float) -> Iterator[str]:
    for seconds, faults in write_gaps(history):
        if seconds > limit:
            yield f"the API's address accepted no write for {seconds:.0f} s during {faults}"


def missing_coverage(history: History) -> list[str]:
    """Returns what the history lacks for the checks to mean anything."""
    writes = {op.key for op in history.operations if (op.verb, op.outcome) == ("update", "ok")}
    users = {write.user for write in history.controller_writes}
    recorded = {
        "an update of a register": writes,
        "a fault": history.faults,
        "a write by the scheduler": "system:kube-scheduler" in users,
        "a write by the Job controller": "system:serviceaccount:kube-system:job-controller" in users,
    }
    for resource in ("configmaps", "secrets", "services", "nodes", "pods", "leases"):
        recorded[f"a watch of {resource}"] = any(state for _, state in _replay_states(history, resource))
    return [description for description, is_recorded in recorded.items() if not is_recorded]


def find_violations(history: History, directory: Path) -> list[str]:
    """Runs every check except ``check_availability``, and returns the first few violations of each."""
    results = [check_linearizability(history, directory)]
    results += [
        check(history)
        for check in (
            check_watch_delivery,
            check_quota,
            check_unique_allocations,
            check_pods_run_once,
            check_single_leader,
            check_recovery,
        )
    ]
    return [violation for result in results for violation in list(dict.fromkeys(result))[:5]]
