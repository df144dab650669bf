"""Waits for objects to become ready, and explains failures with the status of their pods."""

import shlex
from collections.abc import Callable, Collection, Iterable, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import EVENTS, PODS, REPLICA_SETS, GroupVersionResource
from control_plane.client import rest
from kubeforge import errors
from kubeforge.addons import crashes, health, objects, server_side_apply
from kubeforge.waiting import ProgressTimeout, TimedOut, now

_POLL_SECONDS = 0.5
_MAX_NAMES_SHOWN = 3
_UNFINISHED = "status.phase!=Succeeded,status.phase!=Failed"
_REVISION = "deployment.kubernetes.io/revision"

type WatchedObject = tuple[GroupVersionResource, objects.Key]


class UnreadyObject(msgspec.Struct, frozen=True):
    """An object that is not ready, and why."""

    key: objects.Key
    reason: str
    failed: bool = False
    crash: crashes.Crash | None = None

    def __str__(self) -> str:
        return f"{self.key}: {self.reason}"

    @property
    def describe_command(self) -> str:
        namespace = ["-n", self.key.namespace] if self.key.namespace else []
        return shlex.join(["kubectl", "describe", self.key.kind.lower(), self.key.name, *namespace])


async def find_unready(api: rest.Client, watched: Iterable[WatchedObject]) -> list[UnreadyObject]:
    """Return the objects that are not ready."""
    result = []
    for resource, key in watched:
        obj = await server_side_apply.get_live_object(api, resource, key)
        if obj is None:
            if key.kind != "Job":  # a finished Job may delete itself
                result.append(UnreadyObject(key, "it does not exist"))
            continue
        obj = {"apiVersion": resource.api_version, "kind": resource.kind, **obj}
        status = health.object_health(obj)
        if not status.ready:
            pods = await _current_pods(api, obj)
            detail = await _workload_unready_reason(api, obj, pods)
            reason = f"{status.reason}; {detail}" if detail else status.reason
            result.append(UnreadyObject(key, reason, status.failed, crashes.find(pods or ())))
    return result


async def wait_until_ready(
    api: rest.Client,
    addon: str,
    watched: Sequence[WatchedObject],
    deadline: float,
    report: Callable[[str], None],
) -> None:
    """Wait until all objects are ready.

    Raises: errors.VerifyError if one fails or keeps crashing, or `deadline` (of `now`) passes.
    """
    seconds = deadline - now()
    wait = ProgressTimeout(seconds, _POLL_SECONDS, report=report)
    remaining_objects, detector = list(watched), crashes.Detector(seconds)
    while remaining_objects:
        try:
            not_ready = await find_unready(api, remaining_objects)
        except (api_errors.StatusError, rest.Unavailable) as error:
            await wait.sleep(f"waiting for the API: {server_side_apply.error_message(error)}", error=error)
            continue
        unready_keys = {item.key for item in not_ready}
        remaining_objects = [(resource, key) for resource, key in remaining_objects if key in unready_keys]
        if failed_object := next((item for item in not_ready if item.failed), None):
            raise await unready_error(api, addon, [failed_object], "has failed")
        if crashing := await find_crash_loop(api, detector, not_ready):
            raise await unready_error(api, addon, [crashing], "keeps crashing")
        if not_ready:
            try:
                await wait.sleep(progress_summary(not_ready))
            except TimedOut as error:
                raise await unready_error(
                    api, addon, not_ready, f"is not ready after {seconds:.0f} s"
                ) from error


async def find_crash_loop(
    api: rest.Client,
    detector: crashes.Detector,
    not_ready: Sequence[UnreadyObject],
    ignored_pods: Collection[str] = (),
) -> UnreadyObject | None:
    """Return a workload for which it is no use to wait. A Job has its own limit on retries."""
    workloads = [item for item in not_ready if item.key.group in ("apps", "batch", "")]
    found = [None if item.key.kind == "Job" else item.crash for item in workloads]
    looping = [crash for crash in found if crash and crash.restarts >= crashes.MIN_RESTARTS - 1]
    for namespace in {crash.namespace for crash in looping}:
        try:
            pods = (await api.list(PODS, namespace, field_selector=_UNFINISHED)).items
        except api_errors.StatusError, rest.Unavailable:
            return None
        found += [None] * crashes.count_starting(pods)
    crash = detector.final_crash(found, ignored_pods)
    return next((item for item in workloads if crash and item.crash is crash), None)


async def log_lines(api: rest.Client, not_ready: Sequence[UnreadyObject]) -> list[str]:
    """Return the end of the log of the first container that has failed, if any has."""
    crash = next((item.crash for item in not_ready if item.crash), None)
    return await crashes.last_log_lines(api, crash) if crash else []


def progress_summary(not_ready: Sequence[UnreadyObject]) -> str:
    suffix = f", and {len(not_ready) - 1} more" if len(not_ready) > 1 else ""
    return f"waiting for {not_ready[0]}{suffix}"


async def unready_error(
    api: rest.Client, addon: str, not_ready: Sequence[UnreadyObject], problem: str
) -> errors.VerifyError:
    """Build an error that names the first few objects, with a kubectl command as its hint."""
    details = "; ".join(map(str, not_ready[:_MAX_NAMES_SHOWN]))
    suffix = f" (and {len(not_ready) - _MAX_NAMES_SHOWN} more)" if len(not_ready) > _MAX_NAMES_SHOWN else ""
    return errors.VerifyError(
        "\n".join([f"add-on {addon} {problem}: {details}{suffix}", *await log_lines(api, not_ready)]),
        hint=f"see: {not_ready[0].describe_command}; then: kubeforge up",
    )


async def _current_pods(api: rest.Client, obj: Object) -> list[Object] | None:
    """Return a workload's pods, without those that it is replacing, or None for other objects."""
    if obj["kind"] == "Pod":
        return [obj]
    metadata, label_selector = obj["metadata"], (obj.get("spec") or {}).get("selector")
    labels = label_selector.get("matchLabels") if isinstance(label_selector, dict) else None
    if not labels or not metadata.get("namespace"):
        return None
    selector = ",".join(f"{name}={value}" for name, value in labels.items())
    generation = metadata.get("generation", 0)
    if (obj.get("status") or {}).get("observedGeneration", generation) < generation:
        return []
    pods = (await api.list(PODS, metadata["namespace"], label_selector=selector)).items
    if obj["kind"] == "Deployment":
        # The new ReplicaSet may have no pod yet, or be unable to create one.
        revision = (metadata.get("annotations") or {}).get(_REVISION)
        for replica_set in (
            await api.list(REPLICA_SETS, metadata["namespace"], label_selector=selector)
        ).items:
            if revision and (replica_set["metadata"].get("annotations") or {}).get(_REVISION) == revision:
                return [pod for pod in pods if health.template_hash(pod) == health.template_hash(replica_set)]
    return health.pods_of_newest_template(pods)


def _outdated_pod_advice(obj: Object, pods: Sequence[Object], name: str) -> str:
    """A StatefulSet waits for a broken pod to become ready before it applies the template that fixes it."""
    revision = (obj.get("status") or {}).get("updateRevision")
    if obj["kind"] != "StatefulSet" or not revision or health.template_hash(pods[0]) == revision:
        return ""
    command = f"kubectl delete pod {name} -n {obj['metadata']['namespace']}"
    return f" (it still has the previous template; to replace it, run: {command})"


async def _workload_unready_reason(api: rest.Client, obj: Object, pods: list[Object] | None) -> str:
    """Explain a workload's state from its pods' status, or else from the latest warning Event."""
    if pods is None or obj["kind"] == "Pod":
        return ""
    namespace = obj["metadata"]["namespace"]
    name, status = health.first_pod_problem(pods)
    if status:
        return f"pod {name}: {status}{_outdated_pod_advice(obj, pods, name)}"
    names = {pod["metadata"]["name"] for pod in pods if not health.object_health(pod).ready} or {
        obj["metadata"]["name"]
    }
    events = (await api.list(EVENTS, namespace, field_selector="type=Warning")).items
    related_events = [event for event in events if (event.get("involvedObject") or {}).get("name") in names]
    if not related_events:
        return ""
    last_event = max(
        related_events, key=lambda event: str(event.get("lastTimestamp") or event.get("eventTime") or "")
    )
    return f"{last_event['involvedObject']['name']}: {' '.join(str(last_event.get('message') or '').split())}"
