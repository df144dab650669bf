"""What must hold in every scenario, whatever the fault. Each check yields its violations."""

import collections
from collections.abc import Iterator

from control_plane.api.meta import (
    annotations_of,
    controller_of,
    is_deleting,
    name_of,
    owner_references,
    uid_of,
)
from tests.interleavings.connection import Call
from tests.interleavings.history import Change, History, label

#: Exponential backoff from 5 ms makes 13 attempts while a fault lasts, and each event may add one.
_MAX_REPETITIONS = 40
_POD_COUNTS = {
    "ReplicaSet": "replicas",
    "ReplicationController": "replicas",
    "StatefulSet": "replicas",
    "DaemonSet": "currentNumberScheduled",
    "Job": "active",
}


def _phase(pod: dict) -> str:
    return pod.get("status", {}).get("phase", "")


def _is_active(pod: dict) -> bool:
    return not is_deleting(pod) and _phase(pod) not in ("Succeeded", "Failed")


def _index(pod: dict) -> str:
    return annotations_of(pod).get("batch.kubernetes.io/job-completion-index", "")


def check_change(history: History, change: Change) -> Iterator[str]:
    yield from _taken_from_its_user(history, change)
    if (obj := change.new) is None:
        return
    old = change.old or {}
    if obj.get("status") != old.get("status"):
        yield from (
            f"{label(obj)} has a status that is not its own: {text}" for text in _status(history, obj)
        )
    if obj["kind"] == "Pod":
        if not old:
            yield from _new_job_pod(history, obj)
        if _phase(old) in ("Succeeded", "Failed") and _phase(obj) != _phase(old):
            yield f"{label(obj)} has left the phase {_phase(old)}"
        if obj["spec"].get("nodeName") and old and not old["spec"].get("nodeName"):
            yield from _binding(history, obj)
    if obj["kind"] == "Node" and (cidr := obj["spec"].get("podCIDR")):
        cidrs = [node["spec"].get("podCIDR") for node in history.live("Node")]
        if cidrs.count(cidr) > 1:
            yield f"two nodes have the pod CIDR {cidr}"
    if obj["kind"] == "PersistentVolumeClaim" and _phase(obj) == "Bound":
        volume = obj["spec"]["volumeName"]
        claims = [claim for claim in history.live(obj["kind"]) if _phase(claim) == "Bound"]
        if sum(claim["spec"]["volumeName"] == volume for claim in claims) > 1:
            yield f"two PVCs are bound to {volume}"
    if obj["kind"] == "VolumeAttachment" and not old:
        sources = [other["spec"]["source"] for other in history.live(obj["kind"])]
        if sources.count(obj["spec"]["source"]) > 1:
            yield "a ReadWriteOnce volume is attached to two nodes"
    if obj["kind"] == "ResourceClaim":
        devices = [
            (result["pool"], result["device"])
            for claim in history.live("ResourceClaim")
            if (allocation := claim.get("status", {}).get("allocation"))
            for result in allocation["devices"]["results"]
        ]
        if len(devices) > len(set(devices)):
            yield "a device is allocated twice"


def _taken_from_its_user(history: History, change: Change) -> Iterator[str]:
    old, new = change.old or {}, change.new or {}
    kind = change.object["kind"]
    if kind == "PersistentVolume" and _phase(new) == "Released" != _phase(old):
        claim = history.by_uid(new["spec"]["claimRef"]["uid"])
        if claim is not None:
            yield f"{label(new)} is released although {label(claim)} exists"
    if kind == "PersistentVolumeClaim" and not new and _phase(old) == "Bound":
        for pod in history.live("Pod"):
            claims = [volume.get("persistentVolumeClaim", {}) for volume in pod["spec"].get("volumes", ())]
            if _phase(pod) == "Running" and {"claimName": name_of(old)} in claims:
                yield f"{label(old)} is removed while {label(pod)} runs"
    if kind == "ResourceClaim" and not new.get("status", {}).get("allocation"):
        for consumer in old.get("status", {}).get("reservedFor", ()):
            if _phase(pod := history.by_uid(consumer["uid"]) or {}) == "Running":
                yield f"{label(old)} is deallocated while {label(pod)} runs"


def _status(history: History, obj: dict) -> Iterator[str]:
    status, kind = obj.get("status") or {}, obj["kind"]
    if status.get("observedGeneration", 0) > obj["metadata"].get("generation", float("inf")):
        yield "observedGeneration is ahead of generation"
    if kind in _POD_COUNTS:
        pods = history.ever_controlled_by(obj, "Pod")
        if status.get(_POD_COUNTS[kind], 0) > len(pods):
            yield f"{_POD_COUNTS[kind]} is more than the pods that it ever had"
        if kind == "Job" and status.get("succeeded", 0) > sum(_phase(pod) == "Succeeded" for pod in pods):
            yield "succeeded is more than its pods that have succeeded"
        if kind == "Job" and status.get("failed", 0) > sum(not _is_active(pod) for pod in pods):
            yield "failed is more than its pods that have ended"
    if kind == "CronJob":
        jobs = {uid_of(job) for job in history.ever_controlled_by(obj, "Job")}
        if any(reference["uid"] not in jobs for reference in status.get("active", ())):
            yield "an active Job belongs to another CronJob"
    if kind == "Pod":
        for container in status.get("containerStatuses", ()):
            # A simulated container's ID starts with its pod's UID.
            if "containerID" in container and uid_of(obj)[:8] not in container["containerID"]:
                yield "a container belongs to another pod"


def _new_job_pod(history: History, pod: dict) -> Iterator[str]:
    job = history.by_uid((controller_of(pod) or {}).get("uid", ""))
    if job is None or job["kind"] != "Job":
        return
    earlier = [other for other in history.ever_controlled_by(job, "Pod") if uid_of(other) != uid_of(pod)]
    counted = [other for other in earlier if _phase(other) == "Succeeded" or _is_active(other)]
    counted = [other for other in counted if _phase(other) == "Succeeded" or history.by_uid(uid_of(other))]
    if len(counted) >= job["spec"]["completions"] or _index(pod) in {_index(o) or None for o in counted}:
        yield f"{label(job)} runs work twice"
    if (
        sum(_phase(other) == "Failed" and not is_deleting(other) for other in earlier)
        > job["spec"]["backoffLimit"]
    ):
        yield f"{label(job)} runs more often than its backoffLimit allows"


def _binding(history: History, pod: dict) -> Iterator[str]:
    """The scenarios request whole CPUs."""
    node = history.find(f"Node/{pod['spec']['nodeName']}")
    requested = sum(
        int(other["spec"]["containers"][0].get("resources", {}).get("requests", {}).get("cpu", 0))
        for other in history.live("Pod")
        if other["spec"].get("nodeName") == pod["spec"]["nodeName"]
        and _phase(other) not in ("Succeeded", "Failed")
    )
    if node is not None and requested > int(node["status"]["allocatable"]["cpu"]):
        yield f"{label(node)} is overcommitted"


def check_collected(history: History, obj: dict) -> Iterator[str]:
    """Checks an object that the garbage collector has deleted."""
    owners = [history.by_uid(reference["uid"]) for reference in owner_references(obj)]
    if not owners or any(owner is not None and not is_deleting(owner) for owner in owners):
        yield f"{label(obj)} was collected although it has a live owner, or none"


def check_end(history: History) -> Iterator[str]:
    for obj in history.live():
        references = owner_references(obj)
        has_owner = any(history.by_uid(reference["uid"]) for reference in references)
        if references and not has_owner and not is_deleting(obj):
            yield f"{label(obj)} outlives its owner"
        namespace = obj["metadata"].get("namespace")
        if namespace and history.find(f"Namespace/{namespace}") is None:
            yield f"{label(obj)} outlives its namespace"
        if is_deleting(obj) and not _is_in_use(history, obj):
            yield f"{label(obj)} is never removed: {obj['metadata'].get('finalizers', 'no finalizers')}"


def _is_in_use(history: History, obj: dict) -> bool:
    """Whether a protection finalizer has a reason to stay."""
    users = {
        "PersistentVolumeClaim": ("Pod", "VolumeSnapshot"),
        "PersistentVolume": ("PersistentVolumeClaim",),
        "VolumeAttributesClass": ("PersistentVolumeClaim", "PersistentVolume"),
        "ResourceClaim": ("Pod",),
        "PodGroup": ("Pod",),
        "VolumeSnapshotContent": ("VolumeSnapshot",),
        "GatewayClass": ("Gateway",),
    }.get(obj["kind"], ())
    return any(
        repr(name_of(obj)) in repr((user["spec"], user.get("status")))
        for kind in users
        for user in history.live(kind)
    )


def check_repetitions(calls: list[Call]) -> Iterator[str]:
    for call, count in collections.Counter(str(call) for call in calls if call.method != "GET").items():
        if count > _MAX_REPETITIONS:
            yield f"{call} is sent {count} times"


def check_expectations(expectations: list) -> Iterator[str]:
    for description, read, expected in expectations:
        actual = read()
        if not (expected(actual) if callable(expected) else actual == expected):
            yield f"{description} is {actual!r:.200}" + ("" if callable(expected) else f", not {expected!r}")


def count_work(history: History) -> dict[str, int]:
    """How many objects of each kind were created and removed."""
    return collections.Counter(
        f"{change.object['kind']} objects were {'created' if change.new else 'removed'}"
        for change in history.changes
        if not (change.old and change.new)
    )


def check_work(done: dict[str, int], undisturbed: dict[str, int]) -> Iterator[str]:
    """A fault that deletes nothing may make a component skip a step, but never adds work."""
    for what, count in done.items():
        if count > undisturbed.get(what, 0):
            yield f"{count} {what}, but {undisturbed.get(what, 0)} without the fault"
