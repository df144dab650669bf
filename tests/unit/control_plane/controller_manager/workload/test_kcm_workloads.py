"""Workload controllers under failures: failed creations, stuck pods and name collisions."""

from typing import Any

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, get_condition, is_deleting, name_of
from control_plane.api.resources import (
    DAEMON_SETS,
    DEPLOYMENTS,
    JOBS,
    NODES,
    PERSISTENT_VOLUME_CLAIMS,
    PODS,
    REPLICA_SETS,
    STATEFUL_SETS,
    GroupVersionResource,
)
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.workload.daemonset import DaemonSetController
from control_plane.controller_manager.workload.deployment import DeploymentController
from control_plane.controller_manager.workload.job import JobController
from control_plane.controller_manager.workload.replicaset import ReplicaSetController
from control_plane.controller_manager.workload.statefulset import StatefulSetController
from tests.unit.control_plane.controller_manager.world import World

SINCE = "2026-01-01T00:00:00Z"
READY = {
    "phase": "Running",
    "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": SINCE}],
}


def owner_references(resource: GroupVersionResource, name: str, uid: str) -> list[Object]:
    return [
        {
            "apiVersion": resource.api_version,
            "kind": resource.kind,
            "name": name,
            "uid": uid,
            "controller": True,
        }
    ]


def workload(name: str, **spec: Any) -> Object:
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "c"}]}}
    return {
        "metadata": {"name": name, "namespace": "ns", "uid": name, "generation": 1},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": template, **spec},
    }


def fail_with_exceeded_quota(verb: str) -> None:
    if verb == "create pods":
        raise StatusError(403, "Forbidden", "exceeded quota")


def replica_set_controller(context: ControllerContext) -> ReplicaSetController:
    return ReplicaSetController(context, REPLICA_SETS, "replicaset-controller")


async def test_scale_down_prefers_pod_on_node_with_most_deployment_pods() -> None:
    world = World()
    owner_ref = [
        {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "web", "controller": True}
    ]
    for name, replicas, nodes in (("old", 1, ("n1", "n2")), ("new", 2, ("n2", "n2"))):
        body = workload(name, replicas=replicas)
        body["metadata"]["ownerReferences"] = owner_ref
        world.store(REPLICA_SETS, body)
        for number, node in enumerate(nodes):
            meta = {
                "name": f"{name}-{number}",
                "namespace": "ns",
                "labels": {"app": name},
                "creationTimestamp": SINCE,
                "ownerReferences": owner_references(REPLICA_SETS, name, name),
            }
            world.store(PODS, {"metadata": meta, "spec": {"nodeName": node}, "status": READY})
    async with world.running(replica_set_controller):
        assert [name_of(pod) for pod in world.all(PODS) if is_deleting(pod)] == ["old-1"]


async def test_daemon_set_reports_unavailable_when_pod_creation_fails() -> None:
    world = World()
    world.fail = fail_with_exceeded_quota
    world.store(NODES, {"metadata": {"name": "n1", "namespace": ""}})
    world.store(DAEMON_SETS, workload("agent"))
    async with world.running(DaemonSetController):
        status = world.find(DAEMON_SETS, "agent")["status"]
        assert (status["desiredNumberScheduled"], status["numberUnavailable"]) == (1, 1)
        assert status["observedGeneration"] == 1


def stateful_set(**spec: Any) -> Object:
    claim = {"metadata": {"name": "data"}, "spec": {"resources": {"requests": {"storage": "1Gi"}}}}
    return workload("db", **{"replicas": 1, "volumeClaimTemplates": [claim], **spec})


async def test_stateful_set_waits_for_stale_pvc_deletion_before_creating_pod() -> None:
    """After scaling down and up, the new pod must not start with a volume that is about to be deleted."""
    world = World()
    world.store(STATEFUL_SETS, stateful_set(persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete"}))
    before = owner_references(PODS, "db-0", "the-one-before")
    world.store(
        PERSISTENT_VOLUME_CLAIMS,
        {"metadata": {"name": "data-db-0", "namespace": "ns", "ownerReferences": before}},
    )
    async with world.running(StatefulSetController):
        assert world.names(PODS) == []
        world.remove(PERSISTENT_VOLUME_CLAIMS, "data-db-0", "ns")
        await world.clock.advance(2)
        assert world.names(PODS) == ["db-0"]
        assert "ownerReferences" not in world.find(PERSISTENT_VOLUME_CLAIMS, "data-db-0")["metadata"]


async def test_parallel_stateful_set_updates_while_condemned_pod_terminates() -> None:
    world = World()
    world.store(STATEFUL_SETS, stateful_set(replicas=3, podManagementPolicy="Parallel"))
    async with world.running(StatefulSetController):
        assert world.names(PODS) == ["db-0", "db-1", "db-2"]
        for name in world.names(PODS):
            await world.change(PODS, name, {"status": READY})
        spec = {"replicas": 2, "template": {"spec": {"containers": [{"name": "c", "image": "2"}]}}}
        await world.change(STATEFUL_SETS, "db", {"spec": spec})
        assert [name_of(pod) for pod in world.all(PODS) if is_deleting(pod)] == ["db-1", "db-2"]


async def test_stateful_pod_is_created_once_conflicting_pod_is_deleted() -> None:
    world = World()
    world.store(PODS, {"metadata": {"name": "db-0", "namespace": "ns"}, "status": READY})
    world.store(STATEFUL_SETS, stateful_set())
    async with world.running(StatefulSetController):
        world.remove(PODS, "db-0", "ns")
        await world.clock.advance(60)
        assert world.find(PODS, "db-0")["metadata"]["ownerReferences"][0]["uid"] == "db"


def progressing_reason(world: World) -> str:
    condition = get_condition(world.find(DEPLOYMENTS, "web"), "Progressing")
    return str((condition or {}).get("reason"))


async def test_progress_deadline_exceeded_is_set_when_deadline_passes() -> None:
    """No event signals the deadline, and any progress resets it."""
    world = World()
    world.store(DEPLOYMENTS, workload("web", replicas=2, progressDeadlineSeconds=60))
    async with world.running(DeploymentController):
        await world.clock.advance(40)
        [name] = world.names(REPLICA_SETS)
        await world.change(REPLICA_SETS, name, {"status": {"replicas": 1}})
        await world.clock.advance(59)
        assert progressing_reason(world) == "ReplicaSetUpdated"
        await world.clock.advance(4)
        assert progressing_reason(world) == "ProgressDeadlineExceeded"


async def test_progress_deadline_starts_when_existing_replica_set_is_found() -> None:
    world = World()
    world.store(DEPLOYMENTS, workload("web", replicas=1, progressDeadlineSeconds=60))
    existing = workload("web-1", replicas=1)
    existing["metadata"]["labels"] = {"app": "web"}
    existing["spec"]["template"] = world.find(DEPLOYMENTS, "web")["spec"]["template"]
    world.store(REPLICA_SETS, existing)
    async with world.running(DeploymentController):
        assert progressing_reason(world) == "FoundNewReplicaSet"
        await world.clock.advance(62)
        assert progressing_reason(world) == "ProgressDeadlineExceeded"


async def test_recreate_strategy_waits_until_old_replica_set_has_no_pods() -> None:
    """The pod cache may be stale, and two versions must never write at the same time."""
    world = World()
    world.store(DEPLOYMENTS, workload("web", replicas=1, strategy={"type": "Recreate"}))
    async with world.running(DeploymentController):
        [old] = world.names(REPLICA_SETS)
        await world.change(REPLICA_SETS, old, {"status": {"replicas": 1}})
        template = {"spec": {"containers": [{"name": "c", "image": "2"}]}}
        await world.change(DEPLOYMENTS, "web", {"spec": {"template": template}})
        assert world.names(REPLICA_SETS) == [old]
        await world.change(REPLICA_SETS, old, {"status": {"replicas": 0}})
        assert len(world.names(REPLICA_SETS)) == 2


def job(**spec: Any) -> Object:
    return workload("sums", **{"completions": 2, "parallelism": 2, "backoffLimit": 0, **spec})


async def test_suspending_job_does_not_count_pods_as_failed() -> None:
    world = World()
    world.store(JOBS, job())
    async with world.running(JobController):
        await world.change(JOBS, "sums", {"spec": {"suspend": True}})
        assert [is_deleting(pod) for pod in world.all(PODS)] == [True, True]
        for name in world.names(PODS):
            await world.delete_and_settle(PODS, name)
        status = world.find(JOBS, "sums")["status"]
        assert (status.get("failed"), status["conditions"][0]["type"]) == (None, "Suspended")


async def test_job_index_failure_is_counted_after_failed_pod_is_deleted() -> None:
    world = World()
    spec = {"completionMode": "Indexed", "backoffLimitPerIndex": 1, "backoffLimit": 9}
    world.store(JOBS, job(completions=1, parallelism=1, **spec))
    async with world.running(JobController):
        for _ in range(2):
            [name] = world.names(PODS)
            await world.change(PODS, name, {"status": {"phase": "Failed"}})
            await world.context.client.delete(PODS, name, "ns")
            while name in world.names(PODS):
                if not world.find(PODS, name)["metadata"].get("finalizers"):
                    await world.delete_and_settle(PODS, name)
                await world.clock.advance(10)
        assert world.find(JOBS, "sums")["status"]["failedIndexes"] == "0"


async def test_a_job_counts_the_pods_that_it_adopts() -> None:
    world = World()
    world.store(JOBS, job(completions=1, parallelism=1))
    orphan = {"name": "before", "namespace": "ns", "labels": {"app": "sums"}}
    world.store(PODS, {"metadata": orphan, "status": {"phase": "Running"}})
    async with world.running(JobController):
        await world.change(PODS, "before", {"status": {"phase": "Succeeded"}})
        status = world.find(JOBS, "sums")["status"]
        assert (status["succeeded"], status["conditions"][-1]["type"]) == (1, "Complete")


async def test_job_finalizer_removal_keeps_other_finalizers() -> None:
    world = World()
    world.store(JOBS, job(completions=1, parallelism=1))

    def add_finalizer_concurrently(verb: str) -> None:
        """Another client adds its finalizer, which the cache has not seen yet."""
        [(key, pod)] = [(key, obj) for key, obj in world.objects.items() if key[0] == "pods"]
        if verb == "patch pods":
            finalizers = [*pod["metadata"]["finalizers"], "example.com/backup"]
            world.objects[key] = {**pod, "metadata": {**pod["metadata"], "finalizers": finalizers}}

    async with world.running(JobController):
        [name] = world.names(PODS)
        world.fail = add_finalizer_concurrently
        await world.change(PODS, name, {"status": {"phase": "Succeeded"}})
        assert world.find(PODS, name)["metadata"]["finalizers"] == ["example.com/backup"]
