"""Maintains the desired number of pods for ReplicaSets and ReplicationControllers.

Source: k8s.io/kubernetes/pkg/controller/replicaset, pkg/controller/replication.
"""

import logging
from collections import Counter
from collections.abc import Iterable
from datetime import datetime

from control_plane.api import selectors, v1
from control_plane.api.errors import StatusError
from control_plane.api.meta import (
    GroupVersionKind,
    ObjectKey,
    controller_of,
    format_time,
    is_deleting,
    is_equivalent,
    key_of,
    labels_of,
    metadata,
    uid_of,
)
from control_plane.api.resources import PODS, GroupVersionResource
from control_plane.client import own_writes
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.empty_fields import omit_empty
from control_plane.controller_manager.expectations import Expectations
from control_plane.controller_manager.ownership import Ownership
from control_plane.controller_manager.pod_events import PodEvents
from control_plane.controller_manager.pods import (
    OWNER_INDEX,
    PodControl,
    index_by_controller,
    is_pod_active,
    is_pod_available,
    is_pod_ready,
    is_pod_terminated,
    owner_index_key,
    pod_from_template,
    seconds_until_next_available,
)
from control_plane.controller_manager.workload.pod_batches import PodBatches
from control_plane.controller_manager.workload.scale_down_order import deletion_rank

log = logging.getLogger(__name__)

_STALE_SKIPS = own_writes.skip_counter("replicaset_controller", "ReplicaSet")

MAX_PODS_PER_SYNC = 500
#: Seconds for which the status changes of starting pods are collected into one status update.
STATUS_BATCH_PERIOD = 0.1
#: Each update reads all pods of the set, so the period grows with the number of starting pods, up to this.
MAX_STATUS_BATCH_PERIOD = 1.0
_BATCH_SECONDS_PER_STARTING_POD = 0.005


class ReplicaSetController:
    """Scales the pods of either ReplicaSets or ReplicationControllers, depending on ``resource``.

    Both are typed as ReplicaSets, because the fields that are used differ only in the selector's format.
    """

    def __init__(self, context: ControllerContext, resource: GroupVersionResource, source: str) -> None:
        self._context = context
        self._client = context.client
        self._clock = context.clock
        self._resource = resource
        self._kind = GroupVersionKind(resource.group, resource.version, resource.kind)
        recorder = context.recorder(source)
        self._expectations: Expectations[ObjectKey] = Expectations(context.clock)
        workers = context.worker_count(f"concurrent-{'replicaset' if resource.group else 'rc'}-syncs")
        self._controller: Controller[ObjectKey] = Controller(
            source, self.reconcile, workers=workers, clock=context.clock
        )
        self._replica_set_informer: Informer[v1.ReplicaSet] = context.informers.informer(resource)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._controller.own_writes.track(self._replica_set_informer, self._pod_informer, skips=_STALE_SKIPS)
        self._pod_batches = PodBatches(
            PodControl(context.client, recorder), self._expectations, self._pod_informer, context.clock
        )
        self._ref_manager = Ownership(
            context.client, self._kind, self._replica_set_informer, self._pod_informer, self._pod_selector
        )
        self._replica_set_informer.add_index(OWNER_INDEX, index_by_controller)
        self._replica_set_informer.add_handler(
            on_add=self._enqueue,
            on_update=self._on_replica_set_updated,
            on_delete=self._on_replica_set_deleted,
        )
        PodEvents(
            self._ref_manager,
            self._controller.enqueue,
            self._expectations,
            status_changed=self._on_pod_status_change,
        ).register_handlers(self._pod_informer)

    async def run(self) -> None:
        await self._replica_set_informer.wait_for_sync()
        await self._pod_informer.wait_for_sync()
        await self._controller.run()

    def _enqueue(self, obj: v1.ReplicaSet) -> None:
        self._controller.enqueue(key_of(obj))

    def _on_replica_set_updated(self, old: v1.ReplicaSet, new: v1.ReplicaSet) -> None:
        if old["spec"] == new["spec"] and old.get("status") != new.get("status"):
            # While pods are starting, each status update would otherwise cause the next one at once.
            self._on_pod_status_change(key_of(new))
        else:
            self._enqueue(new)

    def _on_pod_status_change(self, key: ObjectKey) -> None:
        """Enqueues the owner after a pod status change.

        Changes are batched only while several pods are not ready, so a rollout of one pod at a time never
        waits.
        """
        status = (self._replica_set_informer.lister.get_by_key(key) or {}).get("status") or {}
        starting_count = (status.get("replicas") or 0) - (status.get("readyReplicas") or 0)
        period = min(starting_count * _BATCH_SECONDS_PER_STARTING_POD, MAX_STATUS_BATCH_PERIOD)
        self._controller.queue.add_after(key, max(period, STATUS_BATCH_PERIOD) if starting_count > 1 else 0)

    def _on_replica_set_deleted(self, obj: v1.ReplicaSet) -> None:
        self._expectations.forget(key_of(obj))
        self._enqueue(obj)

    def _pod_selector(self, obj: v1.ReplicaSet) -> selectors.LabelSelector:
        selector = obj["spec"].get("selector") or {}
        if self._resource.kind == "ReplicationController":
            return selectors.from_label_selector({"matchLabels": selector})
        return selectors.from_label_selector(selector)

    async def reconcile(self, key: ObjectKey) -> float | None:
        current_set = self._replica_set_informer.lister.get_by_key(key)
        if current_set is None:
            self._expectations.forget(key)
            return None
        expectations_met = self._expectations.is_satisfied(key, uid_of(current_set))
        active_pods = await self._ref_manager.claim_objects(current_set, only=is_pod_active)
        failure: Exception | None = None
        if expectations_met and not is_deleting(current_set):
            try:
                await self._manage_replicas(current_set, active_pods)
            except (StatusError, Unavailable, TimeoutError) as error:
                failure = error
        selector = self._pod_selector(current_set)
        terminating_count = sum(
            is_deleting(pod) and not is_pod_terminated(pod) and selector.matches(labels_of(pod))
            for pod in self._pod_informer.lister.by_index(
                OWNER_INDEX, owner_index_key(current_set, self._kind.kind)
            )
        )
        next_check_seconds = seconds_until_next_available(
            active_pods, int(current_set["spec"].get("minReadySeconds") or 0), self._clock.now()
        )
        await self._update_status(current_set, active_pods, terminating_count, failure)
        if failure is not None:
            if next_check_seconds is not None:  # The retry's backoff can be much longer.
                self._controller.queue.add_after(key, next_check_seconds)
            try:
                raise failure
            finally:
                del failure  # Its traceback refers to this frame.
        return next_check_seconds

    async def _manage_replicas(self, owner: v1.ReplicaSet, active_pods: list[v1.Pod]) -> None:
        """Creates or deletes pods to reach ``spec.replicas``.

        New pods are added to ``active_pods``, which saves a status update that would be outdated at once.
        """
        desired_replicas = owner["spec"].get("replicas")
        difference = len(active_pods) - int(1 if desired_replicas is None else desired_replicas)
        if difference < 0:
            await self._create_pods(owner, active_pods, min(-difference, MAX_PODS_PER_SYNC))
        elif difference > 0:
            await self._delete_pods(owner, active_pods, min(difference, MAX_PODS_PER_SYNC))

    async def _create_pods(self, owner: v1.ReplicaSet, active_pods: list[v1.Pod], count: int) -> None:
        pod = pod_from_template(owner["spec"].get("template", {}), owner, self._kind)
        await self._pod_batches.apply(owner, create=[pod] * count, on_created=active_pods.append)

    def _related_pods(self, owner: v1.ReplicaSet) -> Iterable[v1.Pod]:
        """Returns the active pods of all ReplicaSets that have the same controller.

        During a rollout, scale-down should consider how the whole Deployment is spread over nodes.

        Source: getIndirectlyRelatedPods.
        """
        if controller_of(owner) is None:
            return ()
        (controller_key,) = index_by_controller(owner)
        return (
            pod
            for item in self._replica_set_informer.lister.by_index(OWNER_INDEX, controller_key)
            for pod in self._pod_informer.lister.by_index(OWNER_INDEX, owner_index_key(item, self._kind.kind))
            if is_pod_active(pod)
        )

    async def _delete_pods(self, owner: v1.ReplicaSet, active_pods: list[v1.Pod], count: int) -> None:
        now = self._clock.now()
        pods_per_node = Counter(str(pod["spec"].get("nodeName") or "") for pod in self._related_pods(owner))
        victims = sorted(active_pods, key=lambda pod: deletion_rank(pod, now, pods_per_node))[:count]
        await self._pod_batches.apply(owner, delete=victims)

    async def _update_status(
        self,
        current_set: v1.ReplicaSet,
        active_pods: list[v1.Pod],
        terminating_count: int,
        failure: Exception | None,
    ) -> None:
        status = replica_set_status(current_set, active_pods, terminating_count, failure, self._clock.now())
        if self._resource.kind == "ReplicationController":
            status.pop("terminatingReplicas", None)
        if is_equivalent(status, current_set.get("status") or {}):
            return
        updated_set: v1.ReplicaSet = await self._client.update_status(
            self._resource,
            {**current_set, "apiVersion": self._kind.api_version, "kind": self._kind.kind, "status": status},
        )
        self._replica_set_informer.cache_own_write(updated_set)


def replica_set_status(
    current: v1.ReplicaSet, active: list[v1.Pod], terminating: int, failure: Exception | None, now: datetime
) -> v1.ReplicaSetStatus:
    """Computes the replica counts and the ReplicaFailure condition.

    Source: calculateStatus.
    """
    spec = current["spec"]
    template_labels = selectors.from_label_selector(
        {"matchLabels": ((spec.get("template") or {}).get("metadata") or {}).get("labels") or {}}
    )
    min_ready = int(spec.get("minReadySeconds") or 0)
    ready = [pod for pod in active if is_pod_ready(pod)]
    available = [pod for pod in ready if is_pod_available(pod, min_ready, now)] if min_ready else ready
    status: v1.ReplicaSetStatus = {
        "replicas": len(active),
        "fullyLabeledReplicas": sum(template_labels.matches(labels_of(pod)) for pod in active),
        "readyReplicas": len(ready),
        "availableReplicas": len(available),
        "terminatingReplicas": terminating,
        "observedGeneration": metadata(current).get("generation", 0),
    }
    old_conditions = (current.get("status") or {}).get("conditions") or []
    conditions = [item for item in old_conditions if item["type"] != "ReplicaFailure"]
    if failure is not None:
        desired_replicas = int(spec.get("replicas", 1))
        reason = "FailedCreate" if len(active) < desired_replicas else "FailedDelete"
        previous_condition = next((item for item in old_conditions if item["type"] == "ReplicaFailure"), None)
        if previous_condition is not None:
            conditions.append(previous_condition)
        else:
            conditions.append(
                {
                    "type": "ReplicaFailure",
                    "status": "True",
                    "reason": reason,
                    "message": str(failure)
                    if reason == "FailedCreate"
                    else f"unable to delete pods: {failure}",
                    "lastTransitionTime": format_time(now),
                }
            )
    if conditions:
        status["conditions"] = conditions
    omit_empty(status, "fullyLabeledReplicas", "readyReplicas", "availableReplicas")
    return status
