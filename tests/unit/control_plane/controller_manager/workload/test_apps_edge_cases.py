"""Deployments, ReplicaSets, StatefulSets and DaemonSets with stale state or unusual values."""

import pytest

from control_plane.api.errors import internal_error
from control_plane.api.meta import Object, is_deleting, name_of
from control_plane.api.resources import (
    CONTROLLER_REVISIONS,
    DAEMON_SETS,
    DEPLOYMENTS,
    EVENTS,
    NODES,
    PERSISTENT_VOLUME_CLAIMS,
    PODS,
    REPLICA_SETS,
    STATEFUL_SETS,
)
from control_plane.controller_manager.workload import (
    controller_revisions,
    daemonset_plan,
    deployment_rollout,
    statefulset_plan,
)
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload.daemonset import DaemonSetController
from control_plane.controller_manager.workload.deployment import DeploymentController
from control_plane.controller_manager.workload.replicaset import ReplicaSetController
from control_plane.controller_manager.workload.statefulset import StatefulSetController
from tests.unit.control_plane.controller_manager.app_objects import (
    daemon_set,
    deployment,
    node,
    replica_set,
    revision,
    stateful_set,
    template,
)
from tests.unit.control_plane.controller_manager.world import World

READY = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}


def web_deployment() -> Object:
    owner = deployment(1)
    owner["metadata"]["namespace"] = "ns"
    owner["spec"]["selector"] = {"matchLabels": {"app": "web"}}
    return owner


def test_a_long_deployment_name_is_truncated_in_the_replica_set_name() -> None:
    owner = web_deployment()
    owner["metadata"]["name"] = "w" * 253
    assert (
        len(name_of(deployment_rollout.build_new_replica_set(deployment_rollout.Rollout(owner, []), 1)))
        == 253
    )


def test_proportional_scale_up_can_shrink_old_replica_set() -> None:
    sets = [replica_set("old", 6, maximum=24), replica_set("new", 4, maximum=4, age=5)]
    assert rolling.proportional_sizes(deployment(12, 0, 1), sets, 12) == {"old": 3, "new": 9}


def test_a_malformed_desired_replicas_annotation_is_not_a_scaling_event() -> None:
    current = replica_set("a", 1)
    current["metadata"]["annotations"][rolling.DESIRED_REPLICAS] = "many"
    assert not deployment_rollout.is_scaling_event(deployment_rollout.Rollout(web_deployment(), [current]))


@pytest.mark.parametrize(
    ("target", "image", "reason"),
    [
        ("0", "a", "DeploymentRollback"),
        ("1", "a", "DeploymentRollback"),
        ("2", "b", "DeploymentRollbackTemplateUnchanged"),
        ("7", "b", "DeploymentRollbackRevisionNotFound"),
    ],
)
async def test_the_rollback_annotation_restores_a_revision(target: str, image: str, reason: str) -> None:
    world = World()
    world.store(DEPLOYMENTS, web_deployment())
    async with world.running(DeploymentController):
        await world.change(DEPLOYMENTS, "web", {"spec": {"template": template("b")}})
        patch = {"metadata": {"annotations": {rolling.DEPRECATED_ROLLBACK: target}}}
        await world.change(DEPLOYMENTS, "web", patch)
        updated = world.find(DEPLOYMENTS, "web")
        assert updated["spec"]["template"] == template(image)
        assert rolling.DEPRECATED_ROLLBACK not in updated["metadata"]["annotations"]
        assert reason in world.events()


async def test_a_recreate_rollback_gets_its_revision_while_old_pods_still_run() -> None:
    world, owner = World(), web_deployment()
    owner["spec"]["strategy"] = {"type": "Recreate"}
    world.store(DEPLOYMENTS, owner)
    async with world.running(DeploymentController):
        (first,) = world.names(REPLICA_SETS)
        await world.change(DEPLOYMENTS, "web", {"spec": {"template": template("b")}})
        (second,) = set(world.names(REPLICA_SETS)) - {first}
        await world.change(REPLICA_SETS, second, {"status": {"replicas": 1}})
        await world.change(DEPLOYMENTS, "web", {"spec": {"template": template("a")}})
        assert rolling.revision_of(world.find(DEPLOYMENTS, "web")) == 3


async def test_a_standalone_replica_set_deletes_its_newest_pod_on_any_node() -> None:
    world, owner = World(), web_deployment()
    owner["spec"]["replicas"] = 2
    world.store(REPLICA_SETS, owner)
    for name, node_name, year in (("a", "n1", 2000), ("b", "n1", 2000), ("newest", "n2", 2025)):
        created = f"{year}-01-01T00:00:00Z"
        meta = {"name": name, "namespace": "ns", "labels": {"app": "web"}, "creationTimestamp": created}
        world.store(PODS, {"metadata": meta, "spec": {"nodeName": node_name}})
    async with world.running(lambda context: ReplicaSetController(context, REPLICA_SETS, "replicaset")):
        assert [name_of(pod) for pod in world.all(PODS) if is_deleting(pod)] == ["newest"]


def test_a_negative_history_limit_keeps_all_revisions() -> None:
    assert controller_revisions.surplus_revisions([revision("r1", "a")], [], -1) == []


def test_a_pvc_gets_the_finalizers_of_its_template() -> None:
    owner = stateful_set(volumeClaimTemplates=[{"metadata": {"name": "data", "finalizers": ["a.io/keep"]}}])
    assert statefulset_plan.pvcs_for_pod(owner, "db-0")[0]["metadata"]["finalizers"] == ["a.io/keep"]


def test_a_stateful_set_pod_has_a_generate_name() -> None:
    pod = statefulset_plan.new_pod(stateful_set(), revision("r1", "a"), 0)
    assert pod["metadata"]["generateName"] == "db-"


def test_a_stateful_set_revision_has_the_history_hash_label() -> None:
    created = controller_revisions.new_revision(stateful_set(), statefulset_plan.KIND, 1, 0)
    assert set(created["metadata"]["labels"]) == {"a", "controller.kubernetes.io/hash"}


async def test_a_terminating_pvc_that_blocks_a_pod_is_reported() -> None:
    world = World()
    world.store(STATEFUL_SETS, stateful_set())
    meta = {"name": "data-db-0", "namespace": "ns", "deletionTimestamp": "2026-01-01T00:00:00Z"}
    world.store(PERSISTENT_VOLUME_CLAIMS, {"metadata": meta})
    async with world.running(StatefulSetController):
        assert {event["message"] for event in world.all(EVENTS)} == {
            "Create Pod db-0 in StatefulSet db failed error: pvc data-db-0 is being deleted"
        }


def test_daemon_pods_tolerate_unready_nodes_without_a_time_limit() -> None:
    unlimited = {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute"}
    spec: Object = {"tolerations": [{**unlimited, "tolerationSeconds": 30}]}
    tolerations = daemonset_plan.daemon_pod_tolerations(spec)
    assert [item for item in tolerations if item["key"] == unlimited["key"]] == [unlimited]


async def test_revisions_in_use_count_towards_the_history_limit_of_a_daemon_set() -> None:
    world, owner = World(), daemon_set()
    owner["spec"] |= {
        "selector": {"matchLabels": {"a": "b"}},
        "revisionHistoryLimit": 1,
        "updateStrategy": {"type": "OnDelete"},
    }
    world.store(NODES, node("n1"))
    world.store(DAEMON_SETS, owner)
    async with world.running(DaemonSetController):
        for name in ("second", "third"):
            await world.change(DAEMON_SETS, "ds", {"spec": {"template": {"spec": {"hostname": name}}}})
        assert sorted(item["revision"] for item in world.all(CONTROLLER_REVISIONS)) == [1, 3]


def world_with_daemon_set() -> tuple[World, Object]:
    world, owner = World(), daemon_set()
    owner["spec"] |= {"selector": {"matchLabels": {"a": "b"}}, "updateStrategy": {"type": "OnDelete"}}
    world.store(NODES, node("n1"))
    return world, world.store(DAEMON_SETS, owner)


async def add_copy_of_revision(world: World) -> None:
    (original,) = world.all(CONTROLLER_REVISIONS)
    metadata = {**original["metadata"], "name": "ds-copy", "uid": "copy", "labels": {"a": "b"}}
    world.store(CONTROLLER_REVISIONS, {**original, "metadata": metadata, "revision": 2}, "ADDED")
    await world.clock.advance(1)


async def test_new_controller_revision_with_an_owner_does_not_sync_the_daemon_set() -> None:
    """Upstream's conformance test for ControllerRevisions creates such a copy, and then expects both."""
    world, _ = world_with_daemon_set()
    async with world.running(DaemonSetController):
        await add_copy_of_revision(world)
        assert len(world.names(CONTROLLER_REVISIONS)) == 2


async def test_daemon_set_adopts_a_new_orphaned_controller_revision() -> None:
    world, owner = world_with_daemon_set()
    async with world.running(DaemonSetController):
        metadata = {"name": "orphan", "namespace": "ns", "labels": {"a": "b"}}
        world.store(CONTROLLER_REVISIONS, {"metadata": metadata, "data": {}, "revision": 0}, "ADDED")
        await world.clock.advance(1)
        (reference,) = world.find(CONTROLLER_REVISIONS, "orphan")["metadata"]["ownerReferences"]
        assert reference["uid"] == owner["metadata"]["uid"]


async def test_equal_revisions_of_a_daemon_set_are_merged_without_replacing_pods() -> None:
    world, _ = world_with_daemon_set()
    async with world.running(DaemonSetController):
        (pod_name,) = world.names(PODS)
        await add_copy_of_revision(world)
        await world.change(DAEMON_SETS, "ds", {"metadata": {"labels": {"sync": "now"}}})
        assert world.names(CONTROLLER_REVISIONS) == ["ds-copy"]
        # A revision without a hash label is labeled with its name.
        assert controller_revisions.revision_hash(world.find(PODS, pod_name)) == "ds-copy"


async def test_controller_revision_copies_owner_annotations() -> None:
    world, _ = world_with_daemon_set()
    annotations = {"kubectl.kubernetes.io/last-applied-configuration": "{}"}
    await world.change(DAEMON_SETS, "ds", {"metadata": {"annotations": annotations}})
    async with world.running(DaemonSetController):
        assert world.all(CONTROLLER_REVISIONS)[0]["metadata"].get("annotations") == annotations


async def test_a_terminating_pod_that_no_longer_matches_is_not_counted() -> None:
    world = World()
    spec = {
        "replicas": 1,
        "selector": {"matchLabels": {"a": "b"}},
        "template": {"metadata": {"labels": {"a": "b"}}},
    }
    world.store(REPLICA_SETS, {"metadata": {"name": "rs", "namespace": "ns"}, "spec": spec})
    async with world.running(
        lambda context: ReplicaSetController(context, REPLICA_SETS, "replicaset-controller")
    ):
        metadata = {"deletionTimestamp": "2026-01-01T00:00:00Z", "labels": {"a": "other"}}
        await world.change(PODS, world.names(PODS)[0], {"metadata": metadata})
        assert world.find(REPLICA_SETS, "rs")["status"]["terminatingReplicas"] == 0


async def test_deleted_controller_revision_is_recreated_without_replacing_pods() -> None:
    world = World()
    world.store(STATEFUL_SETS, stateful_set(1))
    async with world.running(StatefulSetController):
        (name,) = world.names(CONTROLLER_REVISIONS)
        await world.delete_and_settle(CONTROLLER_REVISIONS, name)
        await world.change(PODS, "db-0", READY)
        assert world.names(CONTROLLER_REVISIONS) == [name]
        assert not is_deleting(world.find(PODS, "db-0"))


async def test_stateful_set_creates_pod_once_conflicting_pod_is_deleted() -> None:
    world = World()
    world.store(STATEFUL_SETS, stateful_set(1))
    world.store(PODS, {"metadata": {"name": "db-0", "namespace": "ns", "labels": {"a": "other"}}})
    async with world.running(StatefulSetController):
        await world.clock.advance(700)
        await world.delete_and_settle(PODS, "db-0")
        assert world.names(PODS) == ["db-0"]


async def test_pvc_retention_policy_change_emits_successful_update_event() -> None:
    world = World()
    world.store(STATEFUL_SETS, stateful_set(1))
    async with world.running(StatefulSetController):
        await world.change(PODS, "db-0", READY)
        policy = {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}
        await world.change(STATEFUL_SETS, "db", {"spec": policy})
        assert "SuccessfulUpdate" in world.events()


@pytest.mark.parametrize("paused", [False, True])
async def test_deployment_strategy_change_does_not_rewrite_replica_set(paused: bool) -> None:
    world = World()
    world.store(DEPLOYMENTS, web_deployment())
    async with world.running(DeploymentController):
        before = world.all(REPLICA_SETS)
        spec = {"paused": paused, "strategy": {"type": "Recreate", "rollingUpdate": None}}
        await world.change(DEPLOYMENTS, name_of(web_deployment()), {"spec": spec})
        assert world.all(REPLICA_SETS) == before


async def test_a_terminating_pod_that_loses_its_owner_is_no_longer_counted() -> None:
    world = World()
    world.store(STATEFUL_SETS, stateful_set(1))
    async with world.running(StatefulSetController):
        await world.change(PODS, "db-0", {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})
        await world.change(PODS, "db-0", {"metadata": {"ownerReferences": None}})
        assert world.find(STATEFUL_SETS, "db")["status"]["replicas"] == 0


async def test_deployment_status_updates_when_old_replica_set_scale_down_fails() -> None:
    def fail(request: str) -> None:
        if request == "update replicasets":
            raise internal_error("failed calling webhook")

    world, name = World(), name_of(web_deployment())
    available = {"status": {"replicas": 1, "readyReplicas": 1, "availableReplicas": 1}}
    world.store(DEPLOYMENTS, web_deployment())
    async with world.running(DeploymentController):
        (old,) = world.names(REPLICA_SETS)
        await world.change(REPLICA_SETS, old, available)
        await world.change(DEPLOYMENTS, name, {"spec": {"template": {"spec": {"hostname": "new"}}}})
        (new,) = set(world.names(REPLICA_SETS)) - {old}
        world.fail = fail
        await world.change(REPLICA_SETS, new, available)
        assert world.find(DEPLOYMENTS, name)["status"]["availableReplicas"] == 2


def test_daemon_set_with_no_eligible_nodes_has_zero_rolling_limits() -> None:
    assert daemonset_plan.rolling_update_limits(daemon_set(unavailable="100%"), desired=0) == (0, 0)
