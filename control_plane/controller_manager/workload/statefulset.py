"""The StatefulSet controller, which manages ordered pods with stable names and PVCs.

``reconcile`` creates missing replicas, deletes condemned pods and then applies updates. With OrderedReady,
each step waits for the previous one.

Source: k8s.io/kubernetes/pkg/controller/statefulset.
"""

import logging
from collections.abc import Awaitable, Callable
from typing import cast

import msgspec

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists, is_conflict, is_not_found
from control_plane.api.meta import (
    ObjectKey,
    is_deleting,
    is_equivalent,
    key_of,
    metadata,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)
from control_plane.api.resources import (
    CONTROLLER_REVISIONS,
    PERSISTENT_VOLUME_CLAIMS,
    PODS,
    STATEFUL_SETS,
)
from control_plane.client import own_writes
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.ownership import Ownership
from control_plane.controller_manager.pod_events import PodEvents
from control_plane.controller_manager.pods import (
    is_namespace_terminating,
    is_pod_terminated,
    phase_of,
    seconds_until_next_available,
    slow_start_batch,
)
from control_plane.controller_manager.workload import statefulset_plan, statefulset_pvc_retention
from control_plane.controller_manager.workload.controller_revisions import HashCollision, RevisionHistory

log = logging.getLogger(__name__)

_STALE_SKIPS = own_writes.skip_counter("statefulset_controller", "StatefulSet")


class _SyncState(msgspec.Struct):
    """The state of one reconciliation. New pods are added to ``pods`` as they are created."""

    owner: v1.StatefulSet
    current: v1.ControllerRevision
    update: v1.ControllerRevision
    pods: list[v1.Pod]

    def add(self, pod: v1.Pod) -> None:
        self.pods = [item for item in self.pods if name_of(item) != name_of(pod)] + [pod]


class StatefulSetController:
    """Reconciles each StatefulSet's pods, PVCs, revision history and status."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._recorder = context.recorder("statefulset-controller")
        self._controller: Controller[ObjectKey] = Controller(
            "statefulset-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-statefulset-syncs"),
            clock=context.clock,
        )
        self._stateful_set_informer: Informer[v1.StatefulSet] = context.informers.informer(STATEFUL_SETS)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = context.informers.informer(
            PERSISTENT_VOLUME_CLAIMS
        )
        self._revision_informer: Informer[v1.ControllerRevision] = context.informers.informer(
            CONTROLLER_REVISIONS
        )
        self._controller.own_writes.track(
            self._stateful_set_informer,
            self._pod_informer,
            self._pvc_informer,
            self._revision_informer,
            skips=_STALE_SKIPS,
        )
        self._revision_history = RevisionHistory(
            context.client, self._stateful_set_informer, self._revision_informer, statefulset_plan.KIND
        )
        self._ref_manager = Ownership(
            context.client, statefulset_plan.KIND, self._stateful_set_informer, self._pod_informer
        )
        self._stateful_set_informer.on_change(self._enqueue)
        PodEvents(self._ref_manager, self._controller.enqueue).register_handlers(self._pod_informer)
        self._pod_informer.add_handler(on_delete=self._on_pod_name_freed)

    async def run(self) -> None:
        for informer in (
            self._stateful_set_informer,
            self._pod_informer,
            self._pvc_informer,
            self._revision_informer,
        ):
            await informer.wait_for_sync()
        await self._controller.run()

    # --- triggers

    def _enqueue(self, obj: v1.StatefulSet) -> None:
        self._controller.enqueue(key_of(obj))

    def _on_pod_name_freed(self, pod: v1.Pod) -> None:
        """A pod that the StatefulSet does not own may have kept it from creating its own."""
        owner = self._stateful_set_informer.lister.get(name_of(pod).rpartition("-")[0], namespace_of(pod))
        if owner is not None:
            self._enqueue(owner)

    # --- one StatefulSet

    async def reconcile(self, key: ObjectKey) -> float | None:
        owner = self._stateful_set_informer.lister.get_by_key(key)
        if owner is None:
            return None
        pods = await self._ref_manager.claim_objects(
            owner, also=lambda pod: statefulset_plan.ordinal_of(owner, name_of(pod)) >= 0
        )
        if is_deleting(owner):
            # Skip the revisions, which are being garbage collected or orphaned for a future StatefulSet.
            old_status = owner.get("status") or {}
            await self._update_status(
                owner, pods, old_status.get("currentRevision"), old_status.get("updateRevision")
            )
            return None
        revisions = await self._revision_history.list_revisions(owner)
        try:
            update_revision, revisions = await self._revision_history.ensure_current_revision(
                owner, revisions
            )
        except HashCollision:
            status = (owner.get("status") or {}).copy()
            status["collisionCount"] = int(status.get("collisionCount") or 0) + 1
            await self._write_status(owner, status)
            return 0.1
        current_name = (owner.get("status") or {}).get("currentRevision")
        current_revision = next(
            (item for item in revisions if name_of(item) == current_name), update_revision
        )
        sync_state = _SyncState(owner, current_revision, update_revision, pods)
        revision_names = name_of(current_revision), name_of(update_revision)
        try:
            await self._sync_replicas(sync_state)
        except Exception:
            # In a ``finally``, a failed write would replace a cancellation.
            await self._update_status(owner, sync_state.pods, *revision_names)
            raise
        await self._update_status(owner, sync_state.pods, *revision_names)
        live_revisions = {
            name_of(current_revision),
            name_of(update_revision),
            *(statefulset_plan.revision_name(pod) for pod in sync_state.pods),
        }
        await self._revision_history.truncate_history(owner, revisions, live_revisions)
        return None

    async def _sync_replicas(self, sync_state: _SyncState) -> None:
        owner = sync_state.owner
        members, condemned_pods = statefulset_plan.split_replicas_and_condemned(owner, sync_state.pods)
        # Determined up front: an unhealthy condemned pod is deleted only if it is the first unhealthy pod.
        first_unhealthy = self._first_unhealthy_pod(owner, members, condemned_pods)
        desired_ordinals = statefulset_plan.desired_ordinals(owner)
        if not await self._run_for_each_replica(
            owner,
            len(desired_ordinals),
            lambda i: self._reconcile_replica(
                sync_state, desired_ordinals[i], members.get(desired_ordinals[i])
            ),
        ):
            return
        for pod in condemned_pods:
            await self._update_pvc_owners(owner, pod, condemned=True)
        if not await self._run_for_each_replica(
            owner,
            len(condemned_pods),
            lambda i: self._delete_condemned_pod(owner, condemned_pods[i], first_unhealthy),
        ):
            return
        members, _ = statefulset_plan.split_replicas_and_condemned(owner, sync_state.pods)
        for pod in statefulset_plan.pods_to_delete_for_update(
            owner, members, name_of(sync_state.update), self._clock.now()
        ):
            await self._delete_pod(owner, pod)

    async def _run_for_each_replica(
        self, owner: v1.StatefulSet, count: int, action: Callable[[int], Awaitable[bool]]
    ) -> bool:
        """Runs an action for each index and returns whether the next step may start.

        OrderedReady stops at the first action that returns False. Parallel runs them all and ignores their
        results.
        """
        if statefulset_plan.is_ordered_ready(owner):
            for number in range(count):
                if not await action(number):
                    return False
            return True
        await slow_start_batch(count, action, clock=self._clock)
        return True

    def _first_unhealthy_pod(
        self, owner: v1.StatefulSet, members: dict[int, v1.Pod], condemned_pods: list[v1.Pod]
    ) -> str | None:
        now, min_ready_seconds = self._clock.now(), statefulset_plan.min_ready_seconds(owner)
        for ordinal in statefulset_plan.desired_ordinals(owner):
            pod = members.get(ordinal)
            if pod is None:
                return f"{name_of(owner)}-{ordinal}"
            if not statefulset_plan.is_healthy(pod, min_ready_seconds, now):
                return name_of(pod)
        return next(
            (
                name_of(pod)
                for pod in condemned_pods[::-1]
                if not statefulset_plan.is_healthy(pod, min_ready_seconds, now)
            ),
            None,
        )

    async def _reconcile_replica(self, sync_state: _SyncState, ordinal: int, pod: v1.Pod | None) -> bool:
        """Creates or repairs one replica, and returns whether the next may be processed."""
        owner = sync_state.owner
        is_ordered_ready = statefulset_plan.is_ordered_ready(owner)
        if pod is None:
            status = owner.get("status") or {}
            revision = statefulset_plan.revision_for_ordinal(
                owner, sync_state.current, sync_state.update, ordinal, int(status.get("currentReplicas") or 0)
            )
            created_pod = await self._create_pod(owner, statefulset_plan.new_pod(owner, revision, ordinal))
            if created_pod is not None:
                sync_state.add(created_pod)
            return created_pod is not None and not is_ordered_ready
        if is_pod_terminated(pod):
            if not is_deleting(pod):
                await self._delete_pod(owner, pod)
            # The replacement is created once this pod is gone.
            return False
        if phase_of(pod) in ("", "Pending"):
            await self._create_pvcs(owner, pod)
            await self._update_pvc_owners(owner, pod, condemned=False)
        if is_ordered_ready and (
            is_deleting(pod)
            or not statefulset_plan.is_healthy(
                pod, statefulset_plan.min_ready_seconds(owner), self._clock.now()
            )
        ):
            return False
        if not statefulset_plan.identity_matches(owner, pod):
            await self._create_pvcs(owner, pod)
            await self._update_pod(owner, pod)
        if await self._update_pvc_owners(owner, pod, condemned=False):
            self._record_pod_event(owner, pod, "update", None)
        return True

    async def _delete_condemned_pod(
        self, owner: v1.StatefulSet, pod: v1.Pod, first_unhealthy: str | None
    ) -> bool:
        """Deletes an excess pod if allowed. Returns False, so that the next one waits until it is gone."""
        if is_deleting(pod):
            return False
        is_healthy = statefulset_plan.is_healthy(
            pod, statefulset_plan.min_ready_seconds(owner), self._clock.now()
        )
        if is_healthy or name_of(pod) == first_unhealthy or not statefulset_plan.is_ordered_ready(owner):
            await self._delete_pod(owner, pod)
        return False

    # --- pods and claims

    async def _create_pod(self, owner: v1.StatefulSet, pod: v1.Pod) -> v1.Pod | None:
        """Creates the pod. Returns None while one of its PVCs is terminating or owned by its predecessor."""
        if self._has_stale_pvc(owner, pod):
            self._controller.queue.add_after(key_of(owner), 1.0)
            return None
        if not await self._create_pvcs(owner, pod):
            return None
        try:
            created_pod: v1.Pod = await self._client.create(PODS, pod)
        except StatusError as error:
            if is_namespace_terminating(error):
                return None
            if not is_already_exists(error):
                self._record_pod_event(owner, pod, "create", error)
            raise
        self._record_pod_event(owner, pod, "create", None)
        self._pod_informer.cache_own_write(created_pod)
        await self._update_pvc_owners(owner, created_pod, condemned=False)
        return created_pod

    async def _delete_pod(self, owner: v1.StatefulSet, pod: v1.Pod) -> None:
        try:
            response = await self._client.delete(PODS, name_of(pod), namespace_of(pod), uid=uid_of(pod))
        except StatusError as error:
            if not is_not_found(error):
                self._record_pod_event(owner, pod, "delete", error)
                raise
            return
        if response.get("kind") == "Pod" and is_deleting(response):
            self._pod_informer.cache_own_write(cast("v1.Pod", response))
        self._record_pod_event(owner, pod, "delete", None)

    async def _update_pod(self, owner: v1.StatefulSet, pod: v1.Pod) -> None:
        try:
            updated_pod: v1.Pod = await self._client.update(
                PODS, statefulset_plan.with_pod_identity(owner, pod, name_of(pod))
            )
        except StatusError as error:
            if not is_conflict(error):
                self._record_pod_event(owner, pod, "update", error)
            raise
        self._pod_informer.cache_own_write(updated_pod)
        self._record_pod_event(owner, pod, "update", None)

    def _record_pod_event(
        self, owner: v1.StatefulSet, pod: v1.Pod, verb: str, error: StatusError | str | None
    ) -> None:
        action = f"{verb.title()} Pod {name_of(pod)} in StatefulSet {name_of(owner)}"
        if error is None:
            self._recorder.event(owner, "Normal", f"Successful{verb.title()}", f"{action} successful")
        else:
            self._recorder.event(owner, "Warning", f"Failed{verb.title()}", f"{action} failed error: {error}")

    def _has_stale_pvc(self, owner: v1.StatefulSet, pod: v1.Pod) -> bool:
        existing_pvcs = (
            self._pvc_informer.lister.get_by_key(key_of(claim))
            for claim in statefulset_plan.pvcs_for_pod(owner, name_of(pod))
        )
        return any(
            claim is not None and statefulset_pvc_retention.is_pvc_stale(owner, claim, name_of(pod))
            for claim in existing_pvcs
        )

    async def _create_pvcs(self, owner: v1.StatefulSet, pod: v1.Pod) -> bool:
        """Creates the pod's missing PVCs. Returns False while one of them is terminating."""
        is_new_pod, can_start = not uid_of(pod), True
        for claim in statefulset_plan.pvcs_for_pod(owner, name_of(pod)):
            existing_pvc = self._pvc_informer.lister.get_by_key(key_of(claim))
            if existing_pvc is None:
                try:
                    await self._create_pvc(owner, pod, claim)
                except StatusError as error:
                    if is_new_pod:
                        problem = f"failed to create PVC {name_of(claim)}: {error.message}"
                        self._record_pod_event(owner, pod, "create", problem)
                    raise
            elif is_deleting(existing_pvc):
                if is_new_pod:
                    self._record_pod_event(owner, pod, "create", f"pvc {name_of(claim)} is being deleted")
                self._controller.queue.add_after(key_of(owner), 1.0)
                can_start = False
        return can_start

    async def _create_pvc(self, owner: v1.StatefulSet, pod: v1.Pod, claim: v1.PersistentVolumeClaim) -> None:
        if owners := statefulset_pvc_retention.desired_pvc_owners(owner, claim, pod, condemned=False):
            claim["metadata"]["ownerReferences"] = owners
        action = f"Create Claim {name_of(claim)}"
        subject = f"Pod {name_of(pod)} in StatefulSet {name_of(owner)}"
        try:
            self._pvc_informer.cache_own_write(await self._client.create(PERSISTENT_VOLUME_CLAIMS, claim))
        except StatusError as error:
            if is_already_exists(error):
                return
            message = f"{action} for {subject} failed error: {error.message}"
            self._recorder.event(owner, "Warning", "FailedCreate", message)
            raise
        self._recorder.event(owner, "Normal", "SuccessfulCreate", f"{action} {subject} success")

    async def _update_pvc_owners(self, owner: v1.StatefulSet, pod: v1.Pod, *, condemned: bool) -> bool:
        """Makes the owners of the pod's PVCs match the retention policy. Returns whether any changed."""
        has_changed = False
        for claim in statefulset_plan.pvcs_for_pod(owner, name_of(pod)):
            existing_pvc = self._pvc_informer.lister.get_by_key(key_of(claim))
            if existing_pvc is None:
                continue
            if phase_of(pod) == "Pending" and statefulset_pvc_retention.has_other_controller(
                owner, existing_pvc, pod
            ):
                self._recorder.event(
                    owner,
                    "Warning",
                    "ConflictingController",
                    f"PersistentVolumeClaim {name_of(existing_pvc)} has a conflicting OwnerReference that "
                    "acts as a manging controller, "  # codespell:ignore
                    "the retention policy is ignored for this claim",
                )
            owners = statefulset_pvc_retention.desired_pvc_owners(
                owner, existing_pvc, pod, condemned=condemned
            )
            if _comparable_owner_refs(owners) == _comparable_owner_refs(owner_references(existing_pvc)):
                continue
            meta = {**metadata(existing_pvc), "ownerReferences": owners}
            self._pvc_informer.cache_own_write(
                await self._client.update(PERSISTENT_VOLUME_CLAIMS, {**existing_pvc, "metadata": meta})
            )
            has_changed = True
        return has_changed

    async def _update_status(
        self,
        owner: v1.StatefulSet,
        pods: list[v1.Pod],
        current_revision: str | None,
        update_revision: str | None,
    ) -> None:
        """Writes the status, and schedules a sync for when the next pod becomes available.

        ``current_revision`` and ``update_revision`` are revision names.
        """
        now = self._clock.now()
        wait_seconds = seconds_until_next_available(pods, statefulset_plan.min_ready_seconds(owner), now)
        if wait_seconds is not None:
            self._controller.queue.add_after(key_of(owner), wait_seconds)
        await self._write_status(
            owner,
            statefulset_plan.stateful_set_status(
                owner, pods, current_revision or "", update_revision or "", now
            ),
        )

    async def _write_status(self, owner: v1.StatefulSet, status: v1.StatefulSetStatus) -> None:
        if is_equivalent(status, owner.get("status") or {}):
            return
        try:
            updated_set: v1.StatefulSet = await self._client.update_status(
                STATEFUL_SETS, {**owner, "status": status}
            )
        except StatusError as error:
            if is_not_found(error):
                return
            raise
        self._stateful_set_informer.cache_own_write(updated_set)


def _comparable_owner_refs(owners: list[v1.OwnerReference]) -> set[tuple[str, bool]]:
    """Reduces owner references to the fields that are compared."""
    return {(str(item.get("uid")), bool(item.get("controller"))) for item in owners}
