"""The DaemonSet controller, which runs one pod on each eligible node, pinned by node affinity.

Source: k8s.io/kubernetes/pkg/controller/daemon.
"""

import itertools
import logging
from collections.abc import Mapping
from typing import Any

from control_plane.api import v1
from control_plane.api.meta import (
    GroupVersionKind,
    Object,
    ObjectKey,
    controller_of,
    is_deleting,
    is_equivalent,
    key_of,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from control_plane.api.resources import CONTROLLER_REVISIONS, DAEMON_SETS, NODES, PODS
from control_plane.client import identity, own_writes
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.expectations import Expectations
from control_plane.controller_manager.node.lifecycle import taints_of
from control_plane.controller_manager.ownership import Ownership
from control_plane.controller_manager.pod_events import PodEvents
from control_plane.controller_manager.pods import (
    OWNER_INDEX,
    PodControl,
    owner_index_key,
    pod_from_template,
    seconds_until_next_available,
)
from control_plane.controller_manager.workload import daemonset_plan
from control_plane.controller_manager.workload.controller_revisions import (
    HASH_LABEL,
    HashCollision,
    RevisionHistory,
    find_equal_revisions,
    revision_hash,
)
from control_plane.controller_manager.workload.pod_batches import PodBatches
from control_plane.lib.backoff import Backoff

log = logging.getLogger(__name__)

KIND = GroupVersionKind("apps", "v1", "DaemonSet")
BURST = 250
_STALE_SKIPS = own_writes.skip_counter("daemonset_controller", "DaemonSet")


class DaemonSetController:
    """Reconciles each DaemonSet's pods, rolling update, revision history and status."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._recorder = context.recorder("daemonset-controller")
        self._expectations: Expectations[ObjectKey] = Expectations(context.clock)
        self._failed_pods_backoff = Backoff(1.0, 900.0, max_keys=10_000)
        self._controller: Controller[ObjectKey] = Controller(
            "daemonset-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-daemonset-syncs"),
            clock=context.clock,
        )
        self._daemon_set_informer: Informer[v1.DaemonSet] = context.informers.informer(DAEMON_SETS)
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._node_informer: Informer[v1.Node] = context.informers.informer(NODES)
        self._revision_informer: Informer[v1.ControllerRevision] = context.informers.informer(
            CONTROLLER_REVISIONS
        )
        self._revision_history = RevisionHistory(
            context.client, self._daemon_set_informer, self._revision_informer, KIND
        )
        self._controller.own_writes.track(
            self._daemon_set_informer, self._pod_informer, self._revision_informer, skips=_STALE_SKIPS
        )
        self._pod_batches = PodBatches(
            PodControl(context.client, self._recorder), self._expectations, self._pod_informer, context.clock
        )
        self._ref_manager = Ownership(context.client, KIND, self._daemon_set_informer, self._pod_informer)
        self._daemon_set_informer.add_handler(
            on_add=self._enqueue,
            on_update=lambda _, new: self._enqueue(new),
            on_delete=self._on_daemon_set_deleted,
        )
        PodEvents(self._ref_manager, self._controller.enqueue, self._expectations).register_handlers(
            self._pod_informer
        )
        self._revision_informer.add_handler(
            on_add=self._on_revision_added,
            on_update=lambda _, new: self._on_revision_event(new),
            on_delete=self._on_revision_event,
        )
        self._node_informer.add_handler(
            on_add=self._on_node_event, on_update=self._on_node_updated, on_delete=self._on_node_event
        )

    async def run(self) -> None:
        for informer in (
            self._daemon_set_informer,
            self._pod_informer,
            self._node_informer,
            self._revision_informer,
        ):
            await informer.wait_for_sync()
        await self._controller.run()

    # --- triggers

    def _enqueue(self, obj: v1.DaemonSet) -> None:
        self._controller.enqueue(key_of(obj))

    def _on_daemon_set_deleted(self, obj: v1.DaemonSet) -> None:
        self._expectations.forget(key_of(obj))

    def _on_revision_added(self, revision: v1.ControllerRevision) -> None:
        """Ignores a revision that has an owner. Upstream's conformance test needs its copy of one to stay."""
        if controller_of(revision) is None:
            self._on_revision_event(revision)

    def _on_revision_event(self, revision: v1.ControllerRevision) -> None:
        """Requeues a ControllerRevision's owner, or the DaemonSets that could adopt it."""
        owner = self._revision_history.ref_manager.owner_of(revision)
        if owner is not None:
            self._enqueue(owner)
        elif controller_of(revision) is None:
            for item in self._revision_history.ref_manager.adoption_candidates(revision):
                self._enqueue(item)

    def _on_node_event(self, _: v1.Node) -> None:
        for item in self._daemon_set_informer.lister.list():
            self._enqueue(item)

    def _on_node_updated(self, old: v1.Node, new: v1.Node) -> None:
        if labels_of(old) == labels_of(new) and taints_of(old) == taints_of(new):
            return
        for item in self._daemon_set_informer.lister.list():
            if daemonset_plan.node_should_run_daemon_pod(
                item, old
            ) != daemonset_plan.node_should_run_daemon_pod(item, new):
                self._enqueue(item)

    # --- one DaemonSet

    async def reconcile(self, key: ObjectKey) -> float | None:
        daemon_set = self._daemon_set_informer.lister.get_by_key(key)
        if daemon_set is None:
            self._expectations.forget(key)
            return None
        selector = daemon_set["spec"].get("selector") or {}
        if not selector.get("matchLabels") and not selector.get("matchExpressions"):
            self._recorder.event(
                daemon_set,
                "Warning",
                "SelectingAll",
                "This daemon set is selecting all pods. A non-empty selector is required.",
            )
            return None
        if is_deleting(daemon_set):
            return None
        try:
            current_revision, revisions = await self._revision_history.ensure_current_revision(
                daemon_set, await self._construct_history(daemon_set)
            )
        except HashCollision:
            await self._increment_collision_count(daemon_set)
            return 0.1
        digest = revision_hash(current_revision)
        expectations_met = self._expectations.is_satisfied(key, uid_of(daemon_set))
        try:
            if expectations_met:
                await self._update_daemon_set(key, daemon_set, digest)
                await self._clean_up_history(daemon_set, current_revision, revisions)
        except Exception:
            # Users must see the shortfall. In a ``finally``, a failed write would replace a cancellation.
            await self._update_status(daemon_set, digest, observed=expectations_met)
            raise
        await self._update_status(daemon_set, digest, observed=expectations_met)
        return None

    async def _construct_history(self, daemon_set: v1.DaemonSet) -> list[v1.ControllerRevision]:
        """Returns the revisions, each with a hash label, after merging those with the current template."""
        revisions = []
        for revision in await self._revision_history.list_revisions(daemon_set):
            if not revision_hash(revision):
                revision = await self._set_hash_label(self._revision_informer, revision, name_of(revision))
            revisions.append(revision)
        equal_revisions = find_equal_revisions(daemon_set, revisions)
        for duplicate in equal_revisions[:-1]:
            for pod in await self._ref_manager.claim_objects(daemon_set):
                if revision_hash(pod) == revision_hash(duplicate):
                    await self._set_hash_label(self._pod_informer, pod, revision_hash(equal_revisions[-1]))
            await self._client.delete(
                CONTROLLER_REVISIONS, name_of(duplicate), namespace_of(duplicate), uid=uid_of(duplicate)
            )
            revisions.remove(duplicate)
        return revisions

    async def _set_hash_label[ObjectT: Mapping[str, Any] = Object](
        self, informer: Informer[ObjectT], item: ObjectT, digest: str
    ) -> ObjectT:
        patch = identity.patch_for(item, {"metadata": {"labels": {HASH_LABEL: digest}}})
        labeled_obj: ObjectT = await self._client.patch(
            informer.resource, name_of(item), patch, namespace_of(item)
        )
        informer.cache_own_write(labeled_obj)
        return labeled_obj

    async def _update_daemon_set(self, key: ObjectKey, daemon_set: v1.DaemonSet, digest: str) -> None:
        await self._manage_pods(key, daemon_set, digest)
        strategy = (daemon_set["spec"].get("updateStrategy") or {}).get("type", "RollingUpdate")
        if strategy == "RollingUpdate" and self._expectations.is_satisfied(key, uid_of(daemon_set)):
            pods = await self._pods_by_node(daemon_set)
            pods_to_delete, target_nodes = daemonset_plan.plan_rolling_update(
                daemon_set, self._node_informer.lister.list(), pods, digest, self._clock.now()
            )
            await self._sync_nodes(daemon_set, digest, target_nodes, pods_to_delete)

    async def _clean_up_history(
        self,
        daemon_set: v1.DaemonSet,
        current_revision: v1.ControllerRevision,
        revisions: list[v1.ControllerRevision],
    ) -> None:
        """Deletes unused revisions beyond the history limit."""
        used_hashes = {
            revision_hash(pod)
            for pod in self._pod_informer.lister.by_index(OWNER_INDEX, owner_index_key(daemon_set, KIND.kind))
        }
        live_names = {name_of(item) for item in revisions if revision_hash(item) in used_hashes}
        # Unlike for a StatefulSet, old revisions that still have pods count towards the limit.
        reserved_count = len(live_names - {name_of(current_revision)})
        await self._revision_history.truncate_history(
            daemon_set, revisions, {*live_names, name_of(current_revision)}, reserved=reserved_count
        )

    async def _pods_by_node(self, daemon_set: v1.DaemonSet) -> dict[str, list[v1.Pod]]:
        return daemonset_plan.group_by_node(await self._ref_manager.claim_objects(daemon_set))

    async def _manage_pods(self, key: ObjectKey, daemon_set: v1.DaemonSet, digest: str) -> None:
        """Creates pods on eligible nodes and deletes them from all others."""
        nodes = self._node_informer.lister.list()
        pods_by_node = await self._pods_by_node(daemon_set)
        target_nodes: list[str] = []
        pods_to_delete: list[v1.Pod] = []
        for node in nodes:
            name = name_of(node)
            plan = daemonset_plan.plan_node_actions(
                daemon_set, node, pods_by_node.get(name, ()), digest, self._clock.now()
            )
            if plan.create:
                target_nodes.append(name)
            pods_to_delete.extend(plan.delete)
            pods_to_delete.extend(self._finished_pods_to_delete(key, daemon_set, name, plan))
        node_names = {name_of(node) for node in nodes}
        # An unscheduled pod that is pinned to a deleted node would stay pending forever.
        pods_to_delete.extend(
            pod
            for name, pods in pods_by_node.items()
            if name not in node_names
            for pod in pods
            if not (pod.get("spec") or {}).get("nodeName") and not is_deleting(pod)
        )
        await self._sync_nodes(daemon_set, digest, target_nodes, pods_to_delete)

    def _finished_pods_to_delete(
        self, key: ObjectKey, daemon_set: v1.DaemonSet, node_name: str, plan: daemonset_plan.NodePlan
    ) -> list[v1.Pod]:
        """Returns the finished pods to delete now, with backoff on nodes where pods keep failing."""
        pods_to_delete: list[v1.Pod] = []
        # A new generation resets the backoff.
        generation = int((daemon_set.get("status") or {}).get("observedGeneration") or 0)
        backoff_key = (uid_of(daemon_set), generation, node_name)
        for pod in plan.failed:
            remaining_seconds = self._failed_pods_backoff.remaining_since_update(
                backoff_key, self._clock.monotonic()
            )
            if remaining_seconds > 0:
                self._controller.queue.add_after(key, remaining_seconds)
                continue
            self._failed_pods_backoff.record_attempt(backoff_key, self._clock.monotonic())
            self._recorder.event(
                daemon_set,
                "Warning",
                "FailedDaemonPod",
                f"Found failed daemon pod {key_of(pod)} on node {node_name}, will try to kill it",
            )
            pods_to_delete.append(pod)
        for pod in plan.succeeded:
            self._recorder.event(
                daemon_set,
                "Normal",
                "SucceededDaemonPod",
                f"Found succeeded daemon pod {key_of(pod)} on node {node_name}, will try to delete it",
            )
            pods_to_delete.append(pod)
        return pods_to_delete

    async def _sync_nodes(
        self, daemon_set: v1.DaemonSet, digest: str, target_nodes: list[str], pods_to_delete: list[v1.Pod]
    ) -> None:
        templates = (daemonset_plan.pod_template(daemon_set, digest, node) for node in target_nodes[:BURST])
        pods = [pod_from_template(template, daemon_set, KIND) for template in templates]
        await self._pod_batches.apply(daemon_set, create=pods, delete=pods_to_delete[:BURST])

    async def _increment_collision_count(self, daemon_set: v1.DaemonSet) -> None:
        status = (daemon_set.get("status") or {}).copy()
        status["collisionCount"] = int(status.get("collisionCount") or 0) + 1
        self._daemon_set_informer.cache_own_write(
            await self._client.update_status(DAEMON_SETS, {**daemon_set, "status": status})
        )

    async def _update_status(self, daemon_set: v1.DaemonSet, digest: str, *, observed: bool) -> None:
        """Writes the status, and schedules a sync for when the next pod becomes available."""
        pods = await self._pods_by_node(daemon_set)
        next_check_seconds = seconds_until_next_available(
            itertools.chain.from_iterable(pods.values()),
            int(daemon_set["spec"].get("minReadySeconds") or 0),
            self._clock.now(),
        )
        if next_check_seconds is not None:
            self._controller.queue.add_after(key_of(daemon_set), next_check_seconds)
        status = daemonset_plan.daemon_set_status(
            daemon_set, self._node_informer.lister.list(), pods, digest, self._clock.now(), observed=observed
        )
        if not is_equivalent(status, daemon_set.get("status") or {}):
            self._daemon_set_informer.cache_own_write(
                await self._client.update_status(DAEMON_SETS, {**daemon_set, "status": status})
            )
