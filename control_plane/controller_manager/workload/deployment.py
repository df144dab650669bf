"""The Deployment controller: rolls a template out over ReplicaSets, one template each.

``reconcile`` is a list of steps on a ``Rollout`` (deployment, its ReplicaSets): pause and scale first, then
the strategy, then status and history. ``deployment_rollout`` and ``deployment_status`` compute the updates,
and ``deployment_rolling_update`` the replica counts. A rollback is an ordinary template change.

Source: k8s.io/kubernetes/pkg/controller/deployment (deployment_controller.go, sync.go, rolling.go,
recreate.go, progress.go).
"""

import logging

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_already_exists, is_conflict, is_not_found
from control_plane.api.meta import (
    ObjectKey,
    annotations_of,
    controller_of,
    is_deleting,
    is_equivalent,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
    with_metadata,
)
from control_plane.api.resources import DEPLOYMENTS, PODS, REPLICA_SETS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.ownership import Ownership, selector_of
from control_plane.controller_manager.pods import (
    OWNER_INDEX,
    index_by_controller,
    is_namespace_terminating,
    is_pod_terminated,
    owner_index_key,
)
from control_plane.controller_manager.workload import (
    deployment_history,
    deployment_rollback,
    pod_template_hash,
)
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload import deployment_rollout as rollouts
from control_plane.controller_manager.workload import deployment_status as statuses
from control_plane.controller_manager.workload.deployment_rollout import KIND, Rollout

log = logging.getLogger(__name__)


class DeploymentController:
    """Creates and scales each Deployment's ReplicaSets according to its strategy."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._recorder = context.recorder("deployment-controller")
        self._controller: Controller[ObjectKey] = Controller(
            "deployment-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-deployment-syncs"),
            clock=context.clock,
        )
        self._deployment_informer: Informer[v1.Deployment] = context.informers.informer(DEPLOYMENTS)
        self._replica_set_informer: Informer[v1.ReplicaSet] = context.informers.informer(REPLICA_SETS)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._ref_manager = Ownership(
            context.client, KIND, self._deployment_informer, self._replica_set_informer
        )
        self._pod_informer.add_index(OWNER_INDEX, index_by_controller)
        self._deployment_informer.on_change(self._enqueue)
        # A recreated Deployment does not inherit the backoff of the conflicts that its deletion has caused.
        self._deployment_informer.add_handler(
            on_delete=lambda obj: self._controller.queue.forget(key_of(obj))
        )
        self._replica_set_informer.add_handler(
            on_add=self._on_replica_set_event,
            on_update=self._on_replica_set_updated,
            on_delete=self._on_replica_set_event,
        )
        self._pod_informer.add_handler(on_delete=self._on_pod_deleted)

    async def run(self) -> None:
        for informer in (self._deployment_informer, self._replica_set_informer, self._pod_informer):
            await informer.wait_for_sync()
        await self._controller.run()

    def _enqueue(self, obj: v1.Deployment) -> None:
        self._controller.enqueue(key_of(obj))

    def _on_replica_set_event(self, item: v1.ReplicaSet) -> None:
        owner = self._ref_manager.owner_of(item)
        if owner is not None:
            self._enqueue(owner)
        elif controller_of(item) is None and not is_deleting(item):
            for candidate in self._ref_manager.adoption_candidates(item):
                self._enqueue(candidate)

    def _on_replica_set_updated(self, old: v1.ReplicaSet, new: v1.ReplicaSet) -> None:
        if controller_of(old) != controller_of(new):
            self._on_replica_set_event(old)
        self._on_replica_set_event(new)

    def _on_pod_deleted(self, pod: v1.Pod) -> None:
        """Requeues a Recreate Deployment, which waits for its last old pod to be deleted."""
        reference = controller_of(pod)
        if reference is None or reference.get("kind") != "ReplicaSet":
            return
        owner_set = self._replica_set_informer.lister.get(str(reference["name"]), namespace_of(pod))
        owner = self._ref_manager.owner_of(owner_set) if owner_set is not None else None
        if owner is not None and not rolling.is_rolling_update(owner):
            self._enqueue(owner)

    async def reconcile(self, key: ObjectKey) -> float | None:
        deployment = self._deployment_informer.lister.get_by_key(key)
        if deployment is None:
            return None
        selector = deployment["spec"].get("selector") or {}
        if not selector.get("matchLabels") and not selector.get("matchExpressions"):
            self._recorder.event(
                deployment,
                "Warning",
                "SelectingAll",
                "This deployment is selecting all pods. A non-empty selector is required.",
            )
            return None
        rollout = Rollout(deployment, await self._ref_manager.claim_objects(deployment))
        rollout.new = rolling.find_new_replica_set(deployment, rollout.sets)
        if is_deleting(deployment):
            await self._sync_new_replica_set(rollout, create=False)
            await self._sync_status(rollout)
            return None
        await self._check_paused_conditions(rollout)
        if deployment["spec"].get("paused"):
            await self._sync_new_replica_set(rollout, create=False)
            await self._scale_deployment(rollout)
            if deployment_rollback.requested_rollback_revision(deployment) is None:
                await self._clean_up_history(rollout)
            await self._sync_status(rollout)
            return None
        if (revision := deployment_rollback.requested_rollback_revision(deployment)) is not None:
            await self._sync_new_replica_set(rollout, create=True)
            restored_deployment, event = deployment_rollback.roll_back(rollout, revision)
            self._deployment_informer.cache_own_write(
                await self._client.update(DEPLOYMENTS, self._with_type_meta(restored_deployment))
            )
            self._recorder.event(deployment, *event)
            return None
        if rollouts.is_scaling_event(rollout):
            await self._sync_new_replica_set(rollout, create=False)
            await self._scale_deployment(rollout)
            await self._sync_status(rollout)
            return None
        if rolling.is_rolling_update(deployment):
            await self._rollout_rolling(rollout)
        else:
            await self._rollout_recreate(rollout)
        return statuses.seconds_until_progress_check(rollout, self._clock.now())

    # --- the new ReplicaSet

    async def _sync_new_replica_set(self, rollout: Rollout, *, create: bool) -> None:
        """Updates the annotations of the current template's ReplicaSet, or creates it if allowed."""
        deployment = rollout.deployment
        revision = max((rolling.revision_of(item) for item in rollout.old_replica_sets), default=0) + 1
        if rollout.new is not None:
            annotations = rollouts.replica_set_annotations(deployment, rollout.new, revision)
            min_ready_seconds = deployment["spec"].get("minReadySeconds")
            if annotations != dict(annotations_of(rollout.new)) or (min_ready_seconds or 0) != (
                rollout.new["spec"].get("minReadySeconds") or 0
            ):
                updated_set: v1.ReplicaSet = {
                    **rollout.new,
                    "metadata": {**rollout.new["metadata"], "annotations": annotations},
                    "spec": {**rollout.new["spec"], "minReadySeconds": min_ready_seconds or 0},
                }
                await self._update_replica_set(rollout, updated_set)
            assert rollout.new is not None
            conditions = statuses.conditions_of(deployment)
            if statuses.find_condition(conditions, "Progressing") is None:
                conditions = self._with_progressing_condition(
                    rollout, "FoundNewReplicaSet", f'Found new replica set "{name_of(rollout.new)}"'
                )
            await self._set_revision(rollout, rolling.revision_of(rollout.new), conditions)
            return
        if create:
            await self._create_new_replica_set(rollout, revision)

    async def _update_replica_set(self, rollout: Rollout, body: v1.ReplicaSet) -> None:
        updated_set: v1.ReplicaSet = await self._client.update(REPLICA_SETS, body)
        self._replica_set_informer.cache_own_write(updated_set)
        rollout.replace_replica_set(updated_set)

    async def _create_new_replica_set(self, rollout: Rollout, revision: int) -> None:
        deployment = rollout.deployment
        replica_set = rollouts.build_new_replica_set(rollout, revision)
        size = replica_set["spec"]["replicas"]
        try:
            created_set: v1.ReplicaSet = await self._client.create(REPLICA_SETS, replica_set)
        except StatusError as error:
            if is_already_exists(error):
                created_set = await self._resolve_hash_collision(deployment, replica_set, error)
            else:
                if not is_namespace_terminating(error):
                    await self._record_failed_create(rollout, replica_set, error)
                raise
        else:
            if size > 0:
                self._recorder.event(
                    deployment,
                    "Normal",
                    "ScalingReplicaSet",
                    f"Scaled up replica set {name_of(created_set)} from 0 to {size}",
                )
        self._replica_set_informer.cache_own_write(created_set)
        rollout.sets = [*rollout.sets, created_set]
        rollout.new = created_set
        conditions = self._with_progressing_condition(
            rollout, "NewReplicaSetCreated", f'Created new replica set "{name_of(created_set)}"'
        )
        await self._set_revision(rollout, revision, conditions)

    def _with_progressing_condition(
        self, rollout: Rollout, reason: str, message: str, status: str = "True"
    ) -> list[v1.DeploymentCondition]:
        """Returns the conditions with Progressing set, which starts the progress deadline."""
        conditions = statuses.conditions_of(rollout.deployment)
        if statuses.progress_deadline(rollout.deployment) is None:
            return conditions
        new_condition = statuses.new_condition("Progressing", status, reason, message, self._clock.now())
        return statuses.put_condition(conditions, new_condition)

    async def _resolve_hash_collision(
        self, deployment: v1.Deployment, replica_set: v1.ReplicaSet, error: StatusError
    ) -> v1.ReplicaSet:
        """Handles a name conflict: reuses a ReplicaSet that the cache lacks, or counts a collision."""
        existing_set: v1.ReplicaSet = await self._client.get(
            REPLICA_SETS, name_of(replica_set), namespace_of(replica_set)
        )
        reference = controller_of(existing_set)
        if pod_template_hash.equal_ignoring_hash(
            existing_set["spec"]["template"], deployment["spec"]["template"]
        ):
            if reference is not None and reference.get("uid") == uid_of(deployment):
                return existing_set
            is_orphan = reference is None and not is_deleting(existing_set)
            if is_orphan and selector_of(deployment).matches(labels_of(existing_set)):
                # The next sync adopts it. A second ReplicaSet would replace all of its pods.
                self._replica_set_informer.cache_own_write(existing_set)
                raise error
        status = (deployment.get("status") or {}).copy()
        status["collisionCount"] = int(status.get("collisionCount") or 0) + 1
        await self._client.update_status(DEPLOYMENTS, {**self._with_type_meta(deployment), "status": status})
        raise error

    async def _record_failed_create(
        self, rollout: Rollout, replica_set: v1.ReplicaSet, error: StatusError
    ) -> None:
        message = f'Failed to create new replica set "{name_of(replica_set)}": {error.message}'
        self._recorder.event(rollout.deployment, "Warning", "ReplicaSetCreateError", message)
        conditions = self._with_progressing_condition(rollout, "ReplicaSetCreateError", message, "False")
        await self._write_status(
            rollout, {**(rollout.deployment.get("status") or {}), "conditions": conditions}
        )

    async def _set_revision(
        self, rollout: Rollout, revision: int, conditions: list[v1.DeploymentCondition]
    ) -> None:
        """Writes the new ReplicaSet's revision and the conditions to the Deployment."""
        deployment = rollout.deployment
        status: v1.DeploymentStatus = {**(deployment.get("status") or {}), "conditions": conditions}
        if str(revision) == annotations_of(deployment).get(rolling.REVISION):
            await self._write_status(rollout, status)
            return
        # Use the status subresource, which does not increment the generation.
        annotations = {**annotations_of(deployment), rolling.REVISION: str(revision)}
        annotated_deployment: v1.Deployment = {
            **with_metadata(self._with_type_meta(deployment), annotations=annotations),
            "status": status,
        }
        updated_deployment: v1.Deployment = await self._client.update_status(
            DEPLOYMENTS, annotated_deployment
        )
        self._deployment_informer.cache_own_write(updated_deployment)
        rollout.deployment = self._with_type_meta(updated_deployment)

    # --- scaling

    async def _scale_deployment(self, rollout: Rollout) -> None:
        """Applies ``spec.replicas`` to the only active ReplicaSet, or proportionally during a rollout."""
        deployment = rollout.deployment
        desired_replicas = rolling.replicas_of(deployment)
        active_sets = [item for item in rollout.sets if rolling.replicas_of(item) > 0]
        if len(active_sets) <= 1:
            target = active_sets[0] if active_sets else rollout.new or _latest_replica_set(rollout.sets)
            # An outdated annotation would make every later sync a scaling event.
            is_outdated = rollouts.is_scaling_event(rollout)
            if target is not None and (rolling.replicas_of(target) != desired_replicas or is_outdated):
                await self._scale_replica_set(rollout, target, desired_replicas)
            return
        new_set = rollout.new
        if new_set is not None and rolling.is_saturated(new_set, desired_replicas):
            for item in active_sets:
                if uid_of(item) != uid_of(new_set):
                    await self._scale_replica_set(rollout, item, 0)
            return
        if rolling.is_rolling_update(deployment):
            max_replicas = desired_replicas + rolling.max_surge(deployment) if desired_replicas > 0 else 0
            for uid, size in rolling.proportional_sizes(deployment, active_sets, max_replicas).items():
                item = next(candidate for candidate in active_sets if uid_of(candidate) == uid)
                await self._scale_replica_set(rollout, item, size)

    async def _scale_replica_set(self, rollout: Rollout, item: v1.ReplicaSet, size: int) -> bool:
        """Scales a ReplicaSet and updates its replica annotations. Returns whether the size changed."""
        deployment = rollout.deployment
        desired_replicas = rolling.replicas_of(deployment)
        old_size = rolling.replicas_of(item)
        sizes = {
            rolling.DESIRED_REPLICAS: str(desired_replicas),
            rolling.MAX_REPLICAS: str(desired_replicas + rolling.max_surge(deployment)),
        }
        annotations = dict(annotations_of(item))
        if old_size == size and all(annotations.get(key) == value for key, value in sizes.items()):
            return False
        updated_set: v1.ReplicaSet = {
            **item,
            "metadata": {**item["metadata"], "annotations": {**annotations, **sizes}},
            "spec": {**item["spec"], "replicas": size},
        }
        await self._update_replica_set(rollout, updated_set)
        if old_size != size:
            direction = "up" if size > old_size else "down"
            self._recorder.event(
                deployment,
                "Normal",
                "ScalingReplicaSet",
                f"Scaled {direction} replica set {name_of(item)} from {old_size} to {size}",
            )
        return old_size != size

    # --- strategies

    async def _rollout_rolling(self, rollout: Rollout) -> None:
        await self._sync_new_replica_set(rollout, create=True)
        assert rollout.new is not None
        size = rolling.replicas_of(rollout.new)
        desired_replicas = rolling.replicas_of(rollout.deployment)
        target = (
            desired_replicas
            if size > desired_replicas
            else rolling.new_replica_set_size(rollout.deployment, rollout.sets, rollout.new)
        )
        if size != target and await self._scale_replica_set(rollout, rollout.new, target):
            await self._sync_rollout_status(rollout)
            return
        try:
            has_shrunk = await self._scale_down_old_replica_sets(rollout)
        except StatusError as error:
            if not is_conflict(error):
                # The status stays current while an old ReplicaSet cannot be scaled down.
                await self._sync_rollout_status(rollout)
            raise
        if has_shrunk:
            await self._sync_rollout_status(rollout)
            return
        if statuses.is_deployment_complete(
            rollout.deployment, statuses.calculate_status(rollout, self._clock.now())
        ):
            await self._clean_up_history(rollout)
        await self._sync_rollout_status(rollout)

    async def _scale_down_old_replica_sets(self, rollout: Rollout) -> bool:
        """Scales down old ReplicaSets as far as availability allows, unhealthy replicas first."""
        assert rollout.new is not None
        old_sets = rolling.sort_by_age(rollout.old_replica_sets)
        sizes = rolling.old_replica_set_sizes(rollout.deployment, old_sets, rollout.new)
        for item in old_sets:
            if uid_of(item) in sizes:
                await self._scale_replica_set(rollout, item, sizes[uid_of(item)])
        return bool(sizes)

    async def _rollout_recreate(self, rollout: Rollout) -> None:
        await self._sync_new_replica_set(rollout, create=False)
        active_old = [item for item in rollout.old_replica_sets if rolling.replicas_of(item) > 0]
        if active_old:
            for item in active_old:
                await self._scale_replica_set(rollout, item, 0)
            await self._sync_rollout_status(rollout)
            return
        if rolling.total_status_replicas(rollout.old_replica_sets, "replicas") or any(
            not is_pod_terminated(pod)
            for item in rollout.old_replica_sets
            for pod in self._pod_informer.lister.by_index(OWNER_INDEX, owner_index_key(item, "ReplicaSet"))
        ):
            await self._sync_rollout_status(rollout)
            return
        await self._sync_new_replica_set(rollout, create=True)
        assert rollout.new is not None
        if rolling.replicas_of(rollout.new) != rolling.replicas_of(rollout.deployment):
            await self._scale_replica_set(rollout, rollout.new, rolling.replicas_of(rollout.deployment))
        if statuses.is_deployment_complete(
            rollout.deployment, statuses.calculate_status(rollout, self._clock.now())
        ):
            await self._clean_up_history(rollout)
        await self._sync_rollout_status(rollout)

    async def _clean_up_history(self, rollout: Rollout) -> None:
        """Deletes old, empty ReplicaSets beyond ``revisionHistoryLimit``."""
        for item in deployment_history.surplus_replica_sets(rollout):
            try:
                await self._client.delete(REPLICA_SETS, name_of(item), namespace_of(item), uid=uid_of(item))
            except StatusError as error:
                if not is_not_found(error):
                    raise

    # --- status

    def _with_type_meta(self, deployment: v1.Deployment) -> v1.Deployment:
        return {**deployment, "apiVersion": "apps/v1", "kind": "Deployment"}

    async def _check_paused_conditions(self, rollout: Rollout) -> None:
        conditions = statuses.paused_conditions(rollout.deployment, self._clock.now())
        if conditions is not None:
            status: v1.DeploymentStatus = {
                **(rollout.deployment.get("status") or {}),
                "conditions": conditions,
            }
            await self._write_status(rollout, status)

    async def _sync_status(self, rollout: Rollout) -> None:
        await self._write_status(rollout, statuses.calculate_status(rollout, self._clock.now()))

    async def _sync_rollout_status(self, rollout: Rollout) -> None:
        await self._write_status(rollout, statuses.rollout_status(rollout, self._clock.now()))

    async def _write_status(self, rollout: Rollout, status: v1.DeploymentStatus) -> None:
        current_status = rollout.deployment.get("status") or {}
        if is_equivalent(status, current_status):
            return
        updated_deployment: v1.Deployment = await self._client.update_status(
            DEPLOYMENTS, {**self._with_type_meta(rollout.deployment), "status": status}
        )
        self._deployment_informer.cache_own_write(updated_deployment)
        rollout.deployment = self._with_type_meta(updated_deployment)


def _latest_replica_set(replica_sets: list[v1.ReplicaSet]) -> v1.ReplicaSet | None:
    return rolling.sort_by_age(replica_sets)[-1] if replica_sets else None
