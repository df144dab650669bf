"""Reads the API objects in which `diagnosis` looks for problems."""

import asyncio
import datetime
import itertools
from collections.abc import Sequence

import msgspec

from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_lists
from kubeforge.effects import requirements

_PARALLEL_READS = 8
_REFUSAL_REASONS = ("FailedCreate", "ReplicaSetCreateError", "BackoffLimitExceeded", "DeadlineExceeded")
_CREATORS = {
    resource.kind: resource
    for resource in (
        resources.REPLICA_SETS,
        resources.REPLICATION_CONTROLLERS,
        resources.STATEFUL_SETS,
        resources.DAEMON_SETS,
        resources.JOBS,
        resources.CRON_JOBS,
        resources.DEPLOYMENTS,
    )
}


class Refusal(msgspec.Struct, frozen=True):
    """A workload as it is now, and why its controller last could not create a child, or gave up."""

    workload: Object
    message: str
    time: datetime.datetime


class Objects(msgspec.Struct, frozen=True, kw_only=True):
    """`pods` may leave out the healthy ones. `pvs` are there only if a node or a pod is in trouble."""

    nodes: Sequence[Object] = ()
    pods: Sequence[Object] = ()
    pvs: Sequence[Object] = ()
    refusals: Sequence[Refusal] = ()


async def read(api: rest.Client, nodes: Sequence[Object]) -> Objects:
    """Raises: rest.Unavailable, api_errors.StatusError."""
    # No field selector finds a running pod that has crashed, so each page is sifted as it arrives.
    ready_nodes = {meta.name_of(node) for node in nodes if meta.is_condition_true(node, "Ready")}
    pods = await api_lists.pods(
        api, where=lambda pod: not _is_healthy(pod, ready_nodes), field_selector=api_lists.UNFINISHED
    )
    return await read_related(api, nodes, pods)


def container_statuses(pod: Object) -> list[Object]:
    status = pod.get("status") or {}
    return [*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())]


def _is_healthy(pod: Object, ready_nodes: set[str]) -> bool:
    return (
        pod["spec"].get("nodeName") in ready_nodes
        and meta.is_condition_true(pod, "Ready")
        and not meta.is_deleting(pod)
        and not any(container.get("restartCount") for container in container_statuses(pod))
    )


async def read_related(api: rest.Client, nodes: Sequence[Object], pods: Sequence[Object]) -> Objects:
    """Add what explains the state of these nodes and pods.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    needs_pvs = not all(meta.is_condition_true(node, "Ready") for node in nodes) or any(
        not pod["spec"].get("nodeName") and requirements.claim_names(pod) for pod in pods
    )
    pvs = (await api.list(resources.PERSISTENT_VOLUMES)).items if needs_pvs else []
    return Objects(nodes=nodes, pods=pods, pvs=pvs, refusals=await _read_refusals(api))


async def _read_refusals(api: rest.Client) -> list[Refusal]:
    """Only an Event tells of a pod that admission has rejected. Controllers repeat it while they retry."""
    events: list[Object] = []
    for reason in _REFUSAL_REASONS:
        events += (await api.list(resources.EVENTS, field_selector=f"reason={reason}")).items
    # Anybody can write any number of Events, so the workloads are listed and not read one by one.
    newest: dict[tuple[str, str], dict[str, Object]] = {}
    for event in sorted(events, key=_time_of):
        if (subject := event.get("involvedObject") or {}).get("kind") in _CREATORS:
            newest.setdefault((subject["kind"], meta.namespace_of(event)), {})[subject.get("uid", "")] = event
    limit = asyncio.Semaphore(_PARALLEL_READS)

    async def read_workloads(kind: str, namespace: str, by_uid: dict[str, Object]) -> list[Refusal]:
        async with limit:
            workloads = (await api.list(_CREATORS[kind], namespace)).items
            jobs = (await api.list(resources.JOBS, namespace)).items if kind == "CronJob" else []
        last_job = {
            owner["uid"]: job["metadata"]["creationTimestamp"]
            for job in sorted(jobs, key=lambda job: str(job["metadata"]["creationTimestamp"]))
            if (owner := meta.controller_of(job))
        }
        return [
            Refusal({**workload, "kind": kind}, event.get("message", ""), _time_of(event))
            for workload in workloads
            if (event := by_uid.get(uid := meta.uid_of(workload)))
            if uid not in last_job or meta.parse_time(last_job[uid]) < _time_of(event)
        ]

    found = await asyncio.gather(*(read_workloads(*key, by_uid) for key, by_uid in newest.items()))
    return sorted(itertools.chain(*found), key=lambda refusal: refusal.time)


def _time_of(event: Object) -> datetime.datetime:
    series = event.get("series") or {}
    stamp = series.get("lastObservedTime") or event.get("lastTimestamp") or event.get("eventTime")
    return meta.parse_time(stamp or event["metadata"]["creationTimestamp"])
