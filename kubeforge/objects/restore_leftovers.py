"""Removes the pods and namespaces that a restore has kept only so that they can stop in an orderly way.

They are marked in the restored data itself, so `up` finishes the work of a restore that was interrupted.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge.workloads import controllers, eviction

LABEL: Final = "kubeforge.io/not-in-backup"
"""A pod's annotation of the same name says which workload it was part of."""
STALL_SECONDS = 60.0
"""How long an eviction may be refused. A pod's grace period, up to `eviction.STALL_SECONDS`, is added."""
RETRY_SECONDS = 120.0


def mark(pod: Object, workload: str) -> Object:
    """Mark a pod. It loses its owners, because the garbage collector would delete all their pods at once."""
    return meta.with_metadata(
        pod,
        labels={**meta.labels_of(pod), LABEL: ""},
        annotations={LABEL: workload, **meta.annotations_of(pod)},
        ownerReferences=None,
        finalizers=None,  # Their controllers may not be in the backup either.
    )


def mark_namespace(namespace: Object) -> Object:
    return meta.with_metadata(namespace, labels={**meta.labels_of(namespace), LABEL: ""})


def workload_of(pod: Object) -> str:
    """Return the former workload of a marked pod, or an empty string if it is not marked."""
    is_marked = LABEL in meta.labels_of(pod) and not meta.controller_of(pod)
    return (meta.annotations_of(pod).get(LABEL) or meta.name_of(pod)) if is_marked else ""


async def remove(api: rest.Client, report: Callable[[str], None]) -> list[str]:
    """Evict one marked pod of each workload at a time. Return why pods remain, if any do.

    Pods on nodes that are not ready cannot terminate, so they are not waited for.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    problems: list[str] = []
    blocked: set[tuple[str, str]] = set()
    handled_uids: set[str] = set()
    while True:
        next_pods: dict[tuple[str, str], Object] = {}
        # StatefulSets stop their highest ordinal first.
        pods = (await api.list(resources.PODS, label_selector=LABEL)).items
        nodes = (await api.list(resources.NODES)).items if pods else ()
        ready_nodes = {meta.name_of(node) for node in nodes if meta.is_condition_true(node, "Ready")}
        for pod in sorted(
            pods, key=lambda pod: (meta.is_deleting(pod), len(meta.name_of(pod)), meta.name_of(pod))
        ):
            title = workload_of(pod)
            workload = meta.namespace_of(pod), title
            if meta.uid_of(pod) in handled_uids or workload in blocked:
                continue
            if title and controllers.is_running(pod) and pod["spec"]["nodeName"] in ready_nodes:
                next_pods[workload] = pod
                continue
            handled_uids.add(meta.uid_of(pod))
            if not title:
                await _unmark(api, pod)
            elif refusal := await eviction.request_eviction(api, pod):
                problems.append(f"{meta.key_of(pod)}: {refusal}")
        if not next_pods:
            break
        handled_uids.update(map(meta.uid_of, next_pods.values()))
        try:
            await _evict(api, list(next_pods.values()), report)
        except eviction.Stalled as error:
            reasons = {
                name: text for on_node in error.blocked_pods.values() for name, text in on_node.items()
            }
            problems += [f"{name}: {reason}" for name, reason in reasons.items()]
            blocked.update(
                workload for workload, pod in next_pods.items() if str(meta.key_of(pod)) in reasons
            )
    occupied = {problem.partition("/")[0] for problem in problems}
    for namespace in (await api.list(resources.NAMESPACES, label_selector=LABEL)).items:
        if meta.name_of(namespace) not in occupied and not meta.is_deleting(namespace):
            await _delete_namespace(api, namespace)
    return problems


async def retry(api: rest.Client, report: Callable[[str], None]) -> list[str]:
    """Like `remove`, but for a limited time, because every user can put the label on a pod.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    try:
        async with asyncio.timeout(RETRY_SECONDS):
            return await remove(api, report)
    except TimeoutError:
        return [f"the next run continues; see: kubectl get pods --all-namespaces --selector {LABEL}"]


async def _evict(api: rest.Client, pods: Collection[Object], report: Callable[[str], None]) -> None:
    uids = set(map(meta.uid_of, pods))
    grace = max(pod["spec"].get("terminationGracePeriodSeconds", 0) for pod in pods)
    request = eviction.Request(
        selects=lambda pod: meta.uid_of(pod) in uids and bool(workload_of(pod)),
        stall_seconds=STALL_SECONDS + min(grace, eviction.STALL_SECONDS),
        doing="stopping pods that are not in the backup",
    )
    await eviction.evict_pods(api, request, report)


async def _unmark(api: rest.Client, pod: Object) -> None:
    """Keep a pod that a controller has adopted, because its workload was created again."""
    patch = {"metadata": {"labels": {LABEL: None}, "annotations": {LABEL: None}}}
    try:
        await api.patch(resources.PODS, meta.name_of(pod), patch, meta.namespace_of(pod))
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise


async def _delete_namespace(api: rest.Client, namespace: Object) -> None:
    """Delete a marked namespace, unless somebody has begun to use it again since the restore."""
    name = meta.name_of(namespace)
    pods = (await api.list(resources.PODS, name)).items
    claims = (await api.list(resources.PERSISTENT_VOLUME_CLAIMS, name)).items
    has_own_claim = any(not meta.owner_references(claim) for claim in claims)
    if has_own_claim or not all(map(workload_of, pods)):
        await api.patch(resources.NAMESPACES, name, {"metadata": {"labels": {LABEL: None}}})
    else:
        await api.delete(resources.NAMESPACES, name, uid=meta.uid_of(namespace))
