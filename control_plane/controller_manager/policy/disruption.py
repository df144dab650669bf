"""The disruption controller: how many pods of each PodDisruptionBudget may be evicted now.

Source: k8s.io/kubernetes/pkg/controller/disruption.
"""

import asyncio
import logging
import math
from collections.abc import Iterable
from datetime import datetime, timedelta

import msgspec

from control_plane.api import scheme, selectors, v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    ObjectKey,
    controller_of,
    format_time,
    get_condition,
    is_deleting,
    is_equivalent,
    key_of,
    labels_of,
    metadata,
    name_of,
    namespace_of,
    parse_time,
    resource_version_of,
    set_condition,
    uid_of,
)
from control_plane.api.resources import (
    DEPLOYMENTS,
    POD_DISRUPTION_BUDGETS,
    PODS,
    REPLICA_SETS,
    REPLICATION_CONTROLLERS,
    STATEFUL_SETS,
    GroupVersionResource,
)
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import STRATEGIC, Unavailable
from control_plane.controller_manager import discovery
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.pods import is_pod_ready, is_pod_terminated
from control_plane.controller_manager.selector_text import describe_selector
from control_plane.controller_manager.workload.deployment_rolling_update import scale_int_or_percent

log = logging.getLogger(__name__)

#: An eviction that was granted and has not happened after this long is forgotten.
_DELETION_TIMEOUT = timedelta(minutes=2)
_STALE_DISRUPTION_TARGET_SECONDS = 120.0


type _Scalable = v1.Deployment | v1.ReplicaSet | v1.ReplicationController | v1.StatefulSet


class ExpectedPodCounts(msgspec.Struct, frozen=True):
    """The expected number of pods, and how many of them must remain healthy."""

    count: int
    healthy: int


class ScaleUnknown(Exception):
    """The desired replica count of a pod's controller cannot be determined."""


def expected_pod_counts(pdb: v1.PodDisruptionBudget, pods: int, scale: int) -> ExpectedPodCounts:
    """Computes a PDB's expected counts. ``scale`` is the total desired replicas of the controllers.

    Source: getExpectedPodCount.
    """
    spec = pdb["spec"]
    max_unavailable, min_available = spec.get("maxUnavailable"), spec.get("minAvailable")
    if max_unavailable is not None:
        return ExpectedPodCounts(scale, max(0, scale - scale_int_or_percent(max_unavailable, scale, up=True)))
    if isinstance(min_available, str):
        return ExpectedPodCounts(scale, scale_int_or_percent(min_available, scale, up=True))
    return ExpectedPodCounts(0, 0) if min_available is None else ExpectedPodCounts(pods, int(min_available))


def needs_controller_scale(pdb: v1.PodDisruptionBudget) -> bool:
    spec = pdb["spec"]
    return spec.get("maxUnavailable") is not None or isinstance(spec.get("minAvailable"), str)


class GrantedEvictions(msgspec.Struct):
    """Granted evictions that are pending or overdue, and the seconds until the next one expires."""

    awaited: dict[str, str]
    overdue: list[str]
    recheck: float | None = None


def classify_disrupted_pods(
    pdb: v1.PodDisruptionBudget, pods: Iterable[v1.Pod], now: datetime
) -> GrantedEvictions:
    """Splits a PDB's ``disruptedPods`` into pending and overdue evictions.

    Source: buildDisruptedPodMap.
    """
    disrupted_pods = (pdb.get("status") or {}).get("disruptedPods") or {}
    result = GrantedEvictions({}, [])
    for pod in pods:
        evicted_at = disrupted_pods.get(name_of(pod))
        if evicted_at is None or is_deleting(pod):
            continue
        remaining_seconds = (parse_time(str(evicted_at)) + _DELETION_TIMEOUT - now).total_seconds()
        if remaining_seconds <= 0:
            result.overdue.append(name_of(pod))
            continue
        result.awaited[name_of(pod)] = evicted_at
        result.recheck = (
            remaining_seconds if result.recheck is None else min(result.recheck, remaining_seconds)
        )
    return result


def compute_pdb_status(
    pdb: v1.PodDisruptionBudget,
    pods: Iterable[v1.Pod],
    desired: ExpectedPodCounts,
    awaited: dict[str, str],
    now: datetime,
) -> v1.PodDisruptionBudgetStatus:
    """Computes a PDB's status, including the number of allowed disruptions.

    Source: countHealthyPods, updatePdbStatus.
    """
    healthy_count = sum(
        is_pod_ready(pod) and not is_deleting(pod) and name_of(pod) not in awaited for pod in pods
    )
    disruptions_allowed = max(0, healthy_count - desired.healthy) if desired.count > 0 else 0
    status: v1.PodDisruptionBudgetStatus = {
        "observedGeneration": metadata(pdb).get("generation", 0),
        "disruptionsAllowed": disruptions_allowed,
        "currentHealthy": healthy_count,
        "desiredHealthy": desired.healthy,
        "expectedPods": desired.count,
    }
    if awaited:
        status["disruptedPods"] = awaited
    condition: v1.Condition = {
        "type": "DisruptionAllowed",
        "status": "True" if disruptions_allowed > 0 else "False",
        "reason": "SufficientPods" if disruptions_allowed > 0 else "InsufficientPods",
        "message": "",
        "observedGeneration": status["observedGeneration"],
    }
    conditions = (pdb.get("status") or {}).get("conditions") or ()
    status["conditions"] = set_condition(conditions, condition, now)
    return status


class DisruptionController:
    """Updates the status of PodDisruptionBudgets and clears stale DisruptionTarget conditions."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._recorder = context.recorder("controllermanager")
        self._controller: Controller[ObjectKey] = Controller(
            "disruption-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-disruption-syncs"),
            clock=context.clock,
        )
        self._stale_condition_controller: Controller[ObjectKey] = Controller(
            "stale-disruption-target", self._clear_stale_disruption_condition, workers=1, clock=context.clock
        )
        self._pdb_informer: Informer[v1.PodDisruptionBudget] = context.informers.informer(
            POD_DISRUPTION_BUDGETS
        )
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._owner_informers: dict[str, Informer[_Scalable]] = {
            resource.kind: context.informers.informer(resource)
            for resource in (DEPLOYMENTS, REPLICA_SETS, REPLICATION_CONTROLLERS, STATEFUL_SETS)
        }
        self._pdb_informer.on_change(lambda pdb: self._controller.enqueue(key_of(pdb)))
        self._pod_informer.add_handler(
            on_add=self._on_pod, on_update=self._on_pod_updated, on_delete=self._on_pod
        )
        for informer in self._owner_informers.values():
            informer.add_handler(on_update=self._on_owner_updated)

    async def run(self) -> None:
        await self._pod_informer.wait_for_sync()
        await self._pdb_informer.wait_for_sync()
        for informer in self._owner_informers.values():
            await informer.wait_for_sync()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._controller.run(), name="disruption")
            group.create_task(self._stale_condition_controller.run(), name="stale-disruption-target")

    def _on_owner_updated(self, old: _Scalable, new: _Scalable) -> None:
        """The events of the added or removed pods may have arrived before the new scale."""
        if old["spec"].get("replicas") != new["spec"].get("replicas"):
            for pdb in self._pdb_informer.lister.list(namespace_of(new)):
                self._controller.enqueue(key_of(pdb))

    def _on_pod(self, pod: v1.Pod) -> None:
        pdbs = [
            pdb
            for pdb in self._pdb_informer.lister.list(namespace_of(pod))
            if selectors.from_pdb_selector(pdb["spec"].get("selector")).matches(labels_of(pod))
        ]
        for pdb in pdbs:
            self._controller.enqueue(key_of(pdb))
        if len(pdbs) > 1:
            message = (
                f'Pod "{namespace_of(pod)}"/"{name_of(pod)}" matches multiple PodDisruptionBudgets.  '
                f'Chose "{name_of(pdbs[0])}" arbitrarily.'
            )
            self._recorder.event(pod, "Warning", "MultiplePodDisruptionBudgets", message)
        if _disruption_condition_age(pod, self._clock.now()) is not None:
            self._stale_condition_controller.enqueue(key_of(pod))

    def _on_pod_updated(self, old: v1.Pod, new: v1.Pod) -> None:
        self._on_pod(new)
        if labels_of(old) != labels_of(new):
            self._on_pod(old)

    async def reconcile(self, key: ObjectKey) -> float | None:
        pdb = self._pdb_informer.lister.get_by_key(key)
        if pdb is None:
            return None
        selector = selectors.from_pdb_selector(pdb["spec"].get("selector"))
        pods = [
            pod for pod in self._pod_informer.lister.list(key.namespace) if selector.matches(labels_of(pod))
        ]
        if not pods:
            self._recorder.event(pdb, "Normal", "NoPods", "No matching pods found")
        now = self._clock.now()
        try:
            scale = await self._expected_scale(pdb, pods) if needs_controller_scale(pdb) else 0
        except (ScaleUnknown, StatusError, Unavailable) as error:
            message = f"Failed to calculate the number of expected pods: {error}"
            self._recorder.event(pdb, "Warning", "CalculateExpectedPodCountFailed", message)
            await self._disallow_disruptions(pdb, str(error))
            if not isinstance(error, ScaleUnknown):
                raise
            return None
        disrupted_pods = classify_disrupted_pods(pdb, pods, now)
        for name in disrupted_pods.overdue:
            pod = next(item for item in pods if name_of(item) == name)
            self._recorder.event(
                pod,
                "Warning",
                "NotDeleted",
                f"Pod was expected by PDB {key} to be deleted but it wasn't",
            )
        status = compute_pdb_status(
            pdb, pods, expected_pod_counts(pdb, len(pods), scale), disrupted_pods.awaited, now
        )
        await self._update_pdb_status(pdb, status)
        return disrupted_pods.recheck

    async def _expected_scale(self, pdb: v1.PodDisruptionBudget, pods: list[v1.Pod]) -> int:
        """Sums the desired replicas of the pods' controllers, counting each Deployment once.

        Raises: NoScale if a controller is missing, since ignoring it would allow too many evictions.
        """
        replicas_by_uid: dict[str, int] = {}
        unmanaged_count = 0
        seen: set[str] = set()
        for pod in pods:
            reference = controller_of(pod)
            if reference is None:
                unmanaged_count += 1
            elif reference["uid"] not in seen:
                seen.add(str(reference["uid"]))
                owner_scale = await self._get_owner_scale(namespace_of(pod), reference)
                if owner_scale is None:
                    raise ScaleUnknown(f'found no controllers for pod "{name_of(pod)}"')
                uid, count = owner_scale
                replicas_by_uid[uid] = count
        if unmanaged_count:
            self._recorder.event(
                pdb,
                "Warning",
                "UnmanagedPods",
                "Pods selected by this PodDisruptionBudget (selector: "
                f"{describe_selector(pdb['spec'].get('selector'))}) "
                "were found to be unmanaged. As a "
                "result, the status of the PDB cannot be calculated correctly, which may result in undefined "
                'behavior. To account for these pods please set ".spec.minAvailable" field of the PDB to an '
                "integer value.",
            )
        return sum(replicas_by_uid.values())

    async def _get_owner_scale(self, namespace: str, reference: v1.OwnerReference) -> tuple[str, int] | None:
        """Returns the UID and replicas of a pod's controller or its Deployment, or None if it is gone."""
        if owner_scale := self._cached_owner_scale(namespace, reference):
            return owner_scale
        kind, name, uid = str(reference["kind"]), str(reference["name"]), str(reference["uid"])
        group, _, version = str(reference["apiVersion"]).rpartition("/")
        resource = await discovery.resource_for_kind(self._client, group, version, kind)
        if resource is None:
            raise ScaleUnknown(f'no matches for kind "{kind}" in version "{reference["apiVersion"]}"')
        try:
            scale: v1.Scale = await self._client.get(resource, name, namespace, subresource="scale")
        except StatusError as error:
            if not is_not_found(error):
                raise
            if await self._has_scale(resource):
                return None
            qualified_name = f"{resource.resource}.{group}" if group else resource.resource
            raise ScaleUnknown(f"{qualified_name} does not implement the scale subresource") from error
        if uid_of(scale) != uid:
            return None
        return uid, int((scale.get("spec") or {}).get("replicas") or 0)

    def _cached_owner_scale(self, namespace: str, reference: v1.OwnerReference) -> tuple[str, int] | None:
        informer = self._owner_informers.get(str(reference["kind"]))
        owner = informer.lister.get(str(reference["name"]), namespace) if informer else None
        if owner is None or uid_of(owner) != reference["uid"]:
            return None
        parent_ref = controller_of(owner)
        if (
            reference["kind"] == "ReplicaSet"
            and parent_ref is not None
            and parent_ref.get("kind") == "Deployment"
        ):
            owner = self._owner_informers["Deployment"].lister.get(str(parent_ref["name"]), namespace)
            if owner is None or uid_of(owner) != parent_ref["uid"]:
                return None
        return uid_of(owner), _desired_replicas(owner)

    async def _has_scale(self, resource: GroupVersionResource) -> bool:
        if built_in := scheme.resource_for_kind(resource.group, resource.version, resource.kind):
            return any(item.name == "scale" for item in built_in.subresources)
        listing = msgspec.json.decode(await self._client.raw("GET", resource.prefix))
        return any(row.get("name") == f"{resource.resource}/scale" for row in listing.get("resources") or ())

    async def _disallow_disruptions(self, pdb: v1.PodDisruptionBudget, message: str) -> None:
        """Disallows all evictions while the expected pod count is unknown."""
        status: v1.PodDisruptionBudgetStatus = {**(pdb.get("status") or {}), "disruptionsAllowed": 0}
        status.setdefault("currentHealthy", 0)
        status.setdefault("desiredHealthy", 0)
        status.setdefault("expectedPods", 0)
        condition: v1.Condition = {
            "type": "DisruptionAllowed",
            "status": "False",
            "reason": "SyncFailed",
            "message": message,
        }
        if generation := status.get("observedGeneration"):
            condition["observedGeneration"] = generation
        status["conditions"] = set_condition(status.get("conditions") or (), condition, self._clock.now())
        await self._update_pdb_status(pdb, status)

    async def _update_pdb_status(
        self, pdb: v1.PodDisruptionBudget, status: v1.PodDisruptionBudgetStatus
    ) -> None:
        if is_equivalent(status, pdb.get("status") or {}):
            return
        body = {**pdb, "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "status": status}
        self._pdb_informer.cache_own_write(await self._client.update_status(POD_DISRUPTION_BUDGETS, body))

    async def _clear_stale_disruption_condition(self, key: ObjectKey) -> float | None:
        """Resets the DisruptionTarget condition of a pod that was not deleted within two minutes."""
        pod = self._pod_informer.lister.get_by_key(key)
        now = self._clock.now()
        age = _disruption_condition_age(pod, now) if pod is not None else None
        if pod is None or age is None:
            return None
        if age < _STALE_DISRUPTION_TARGET_SECONDS:
            return _STALE_DISRUPTION_TARGET_SECONDS - age
        condition = {
            "type": "DisruptionTarget",
            "status": "False",
            "reason": None,
            "message": None,
            "observedGeneration": metadata(pod).get("generation", 0),
            "lastTransitionTime": format_time(now),
        }
        # The pod may be in the middle of a new disruption that the cache does not show.
        meta = {"uid": uid_of(pod), "resourceVersion": resource_version_of(pod)}
        patch = {"metadata": meta, "status": {"conditions": [condition]}}
        await self._client.patch(
            PODS, key.name, patch, key.namespace, patch_type=STRATEGIC, subresource="status"
        )
        return None


def _disruption_condition_age(pod: v1.Pod, now: datetime) -> float | None:
    """Returns the age in seconds of a DisruptionTarget condition that can become stale, or None.

    The condition stays on pods that are terminating, have terminated or are being stopped by the kubelet.

    Source: nonTerminatingPodHasStaleDisruptionCondition.
    """
    if is_deleting(pod) or is_pod_terminated(pod):
        return None
    condition = get_condition(pod, "DisruptionTarget")
    if condition is not None and condition.get("reason") == "TerminationByKubelet":
        return None
    if condition is None or condition.get("status") != "True":
        return None
    since = condition.get("lastTransitionTime")
    return (now - parse_time(since)).total_seconds() if since else math.inf


def _desired_replicas(obj: _Scalable) -> int:
    value = obj["spec"].get("replicas")
    return 1 if value is None else int(value)
