"""Merges the pods. A kubelet stops a pod whose UID is gone, so every running pod is in the result.

Those that nothing in the backup wants are marked, and `restore_leftovers` evicts them afterwards.
"""

import datetime
from collections import Counter
from collections.abc import Collection
from typing import Final

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.backups.carry import controllers, datasets
from kubeforge.objects import restore_leftovers
from kubeforge.workloads.controllers import REVISION_LABEL, is_probe, is_ready, is_running, is_static

_COMPARED_FIELDS: Final = ("name", "image", "command", "args", "env", "envFrom")
_MAX_GRACE_SECONDS: Final = 10**9
"""A longer one could end after the last date that can be stored."""


def merge_pods(
    merge: datasets.Merge, owners: controllers.Owners, continuing: Collection[str], nodes: Collection[str]
) -> list[Object]:
    """Merge the pods, and return those that go on running. `continuing` has the merged controllers' UIDs."""
    carried: dict[str, Object] = {}
    for key, live in merge.live.below(datasets.PODS).items():
        node = live["spec"].get("nodeName")
        if (not node or node in nodes) and (pod := _carry(merge, owners, key, live)):
            carried[key] = pod
            merge.put(key, pod)
    controller_uids = {owner["uid"] for pod in carried.values() if (owner := meta.controller_of(pod))}
    continuing, starting = {*continuing, *controller_uids}, Counter[str]()
    for key, saved in merge.saved.below(datasets.PODS).items():
        if key in carried:
            continue
        is_over = meta.is_deleting(saved) or is_static(saved) or is_probe(saved)
        if is_over or _has_controller_in(continuing, saved, merge, owners):
            merge.put(key, None)
        elif is_running(saved):
            live_pod = merge.live.objects.get(key)
            merge.put(key, _as_new(saved, has_predecessor=live_pod is not None))
            if live_pod and is_running(live_pod) and not meta.is_deleting(live_pod):
                merge.report("replaced", f"Pod {meta.key_of(saved)}: the backup has another one of that name")
            else:
                starting[owners.workload_title(saved, merge.saved)] += 1
    running = [pod for pod in carried.values() if is_running(pod)]
    stopping = Counter(restore_leftovers.workload_of(pod) for pod in running if not meta.is_deleting(pod))
    for name, count in stopping.items():
        if name:
            merge.report("stops", f"{name}, {count_text(count)}: it is not in the backup")
    for name, count in starting.items():
        merge.report("starts", f"{name}, {count_text(count)}")
    return running


def count_text(count: int) -> str:
    return f"{count} pod{'' if count == 1 else 's'}"


def _carry(merge: datasets.Merge, owners: controllers.Owners, key: str, live: Object) -> Object | None:
    """Return a live pod as it is restored, or None if it is left out."""
    saved = merge.saved.objects.get(key)
    if is_static(live):
        return owners.with_restored_owners(live)
    if owners.controller_uid(live):
        pod = owners.with_restored_owners(live)
        if is_running(live):
            controllers.report_unmanaged(merge, key, live)
        if not _blocks_rollback(merge, owners, live):
            return pod
        merge.report("replaced", f"Pod {meta.key_of(live)}: it is not ready, and would block the rollback")
        return _terminating(pod) if is_running(pod) else None
    if saved and not meta.is_deleting(saved):
        is_same = meta.uid_of(saved) == meta.uid_of(live)
        if is_same and meta.controller_of(live) and meta.controller_of(live) == meta.controller_of(saved):
            return live  # Its owner is not readable here, as with a KMS plugin or an aggregated API.
        if not meta.controller_of(live) and (is_same or _containers(saved) == _containers(live)):
            has_ended = meta.is_deleting(live) or (
                live.get("status", {}).get("phase") == "Failed" and is_running(saved)
            )
            return None if has_ended else _with_saved_settings(live, saved)
        if not meta.controller_of(saved):
            return None  # Nothing would create the saved pod after an eviction.
    if not is_running(live):
        return None
    return restore_leftovers.mark(live, owners.workload_title(live, merge.live))


def _blocks_rollback(merge: datasets.Merge, owners: controllers.Owners, pod: Object) -> bool:
    """An `OrderedReady` StatefulSet waits forever for a broken pod, even after its template is repaired."""
    owner = owners.restored_stateful_set(pod)
    if not owner or is_ready(pod) or meta.is_deleting(pod):
        return False
    spec = owner["spec"]
    status = (
        merge.saved.objects.get(f"{controllers.STATEFUL_SETS}{meta.key_of(owner)}", {}).get("status") or {}
    )
    revisions = {status.get("currentRevision"), status.get("updateRevision")} - {None}
    return (
        spec.get("podManagementPolicy") != "Parallel"
        and (spec.get("updateStrategy") or {}).get("type") != "OnDelete"
        and bool(revisions)
        and meta.labels_of(pod).get(REVISION_LABEL) not in revisions
    )


def _terminating(pod: Object) -> Object:
    """Return a pod as after its deletion. Its name stays in use until its kubelet has stopped it."""
    grace = min(pod["spec"].get("terminationGracePeriodSeconds", 30), _MAX_GRACE_SECONDS)
    deadline = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=grace)
    return meta.with_metadata(
        pod, deletionTimestamp=meta.format_time(deadline), deletionGracePeriodSeconds=max(grace, 1)
    )


def _containers(pod: Object) -> list[object]:
    return [[container.get(field) for field in _COMPARED_FIELDS] for container in pod["spec"]["containers"]]


def _with_saved_settings(live: Object, saved: Object) -> Object:
    """Undo what users can change in a pod that has no controller."""
    images = {container["name"]: container.get("image") for container in saved["spec"]["containers"]}
    containers = [
        container | {"image": images[container["name"]]} for container in live["spec"]["containers"]
    ]
    return meta.with_metadata(
        live,
        labels=saved["metadata"].get("labels"),
        # A CNI plugin keeps the pod's addresses in annotations.
        annotations={**meta.annotations_of(saved), **meta.annotations_of(live)} or None,
        ownerReferences=saved["metadata"].get("ownerReferences"),
    ) | {"spec": live["spec"] | {"containers": containers}}


def _has_controller_in(
    uids: Collection[str], saved: Object, merge: datasets.Merge, owners: controllers.Owners
) -> bool:
    """Return whether a saved pod's controller, or that one's controller, has one of the UIDs."""
    if not (reference := meta.controller_of(saved)):
        return False
    parent = meta.controller_of(merge.saved.objects.get(owners.key_of(saved, reference), {}))
    return reference["uid"] in uids or (parent is not None and parent["uid"] in uids)


def _as_new(saved: Object, *, has_predecessor: bool) -> Object:
    """Return a saved pod that has to start again. Its old address may be another pod's by now.

    It is not left to its controller, because it may serve the webhook that would have to admit it.
    """
    status = {"phase": "Pending"} | {
        key: value for key, value in (saved.get("status") or {}).items() if key == "qosClass"
    }
    # A kubelet never starts a UID again that it is stopping.
    return (meta.with_metadata(saved, uid=meta.new_uid()) if has_predecessor else saved) | {"status": status}
