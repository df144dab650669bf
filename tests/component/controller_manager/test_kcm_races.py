"""Objects that are recreated during a sync, and caches that lag behind the controller's own writes."""

import asyncio
import uuid
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
from prometheus_client import REGISTRY

from control_plane.api import resources
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, is_condition_true, key_of, name_of, uid_of
from control_plane.api.resources import CONFIG_MAPS, JOBS, NODES, PODS, REPLICA_SETS, GroupVersionResource
from control_plane.client import informer
from control_plane.client.config import load_kubeconfig
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.controller_manager.autoscaling.controller import HorizontalPodAutoscalerController
from control_plane.controller_manager.context import ControllerContext, Options
from control_plane.controller_manager.discovery import discover_kinds
from control_plane.controller_manager.lifecycle.namespace import NamespaceController
from control_plane.lib.clock import FakeClock, RealClock
from tests.component.apiserver.apiextensions import crds
from tests.component.controller_manager.delays import DelayedClient, Scene, until
from tests.component.controller_manager.objects import CRDS, job, pod_template, status_count, workload
from tests.component.live_apiserver import RunningServer
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def server(launcher: Any) -> Iterator[RunningServer]:
    running_server = launcher()
    yield running_server
    running_server.stop()


@pytest.fixture
async def scene(server: RunningServer) -> AsyncIterator[Scene]:
    config = load_kubeconfig(str(server.kubeconfig()))
    async with Client(config, "test") as user, DelayedClient(config) as client:
        new_scene = Scene(user, client, f"race-{uuid.uuid4().hex[:8]}")
        await new_scene.prepare()
        yield new_scene


async def settle(scene: Scene) -> None:
    """Gives the controllers the time of ten requests, before a check that they have done nothing."""
    for _ in range(10):
        await scene.all(PODS)
    await asyncio.sleep(0.2)


# --- a name is not an identity


async def test_recreated_job_does_not_inherit_completed_indexes(scene: Scene) -> None:
    indexed = job("j", completionMode="Indexed", completions=4, parallelism=1)
    new_uids: list[str] = []
    async with scene.running("job"):
        await scene.create(JOBS, indexed)
        (pod,) = await until(lambda: scene.all(PODS))

        async def replace_job() -> None:
            new_uids.append(uid_of(await scene.recreate(JOBS, indexed)))
            await wait_until(lambda: new_uids[0] in map(uid_of, scene.informers.informer(JOBS).lister.list()))

        scene.client.before(f"POST .*/{scene.namespace}/pods", replace_job)
        await scene.end_pod(pod)
        await wait_until(lambda: new_uids)
        new_job = await until(lambda: scene.get(JOBS, "j"), lambda found: status_count(found, "active"))
    assert not new_job["status"].get("completedIndexes")


async def test_recreated_replica_set_does_not_wait_for_the_pods_of_the_old_one(scene: Scene) -> None:
    replica_set = workload("ReplicaSet", "r", replicas=2)
    await scene.create(PODS, {**pod_template("r"), "metadata": {"name": "orphan", "labels": {"app": "r"}}})
    replaced: list[str] = []

    async def replace_set() -> None:
        replaced.append(uid_of(await scene.recreate(REPLICA_SETS, replica_set)))
        lister = scene.informers.informer(REPLICA_SETS).lister
        await wait_until(lambda: replaced[0] in map(uid_of, lister.list()))

    scene.client.before("PATCH .*/pods/orphan", replace_set)
    async with scene.running("replicaset"):
        await scene.create(REPLICA_SETS, replica_set)
        await wait_until(lambda: replaced)
        await until(
            lambda: scene.all(PODS),
            lambda pods: sum(replaced[0] in str(pod["metadata"].get("ownerReferences")) for pod in pods) == 2,
        )


_NAMED = {"metadata": {"name": "replaced"}}


@pytest.mark.parametrize(
    ("controller", "resource", "obj", "request_pattern"),
    [
        pytest.param("ttl", NODES, _NAMED, "PATCH .*/nodes/replaced", id="node-ttl"),
        pytest.param("node-ipam", NODES, _NAMED, "PATCH .*/nodes/replaced", id="pod-cidr"),
        pytest.param("node-lifecycle", NODES, _NAMED, "PATCH .*/nodes/replaced/status", id="lost-node"),
        pytest.param(
            "service-cidr",
            resources.SERVICE_CIDRS,
            {
                "metadata": {"name": "replaced", "finalizers": ["networking.k8s.io/service-cidr-finalizer"]},
                "spec": {"cidrs": ["10.200.0.0/24"]},
            },
            "PATCH .*/servicecidrs/replaced/status",
            id="service-cidr",
        ),
        pytest.param(
            "endpoints", resources.ENDPOINTS, _NAMED, "DELETE .*/endpoints/replaced", id="endpoints"
        ),
    ],
)
async def test_write_for_a_deleted_object_does_not_reach_its_successor(
    scene: Scene, controller: str, resource: GroupVersionResource, obj: Object, request_pattern: str
) -> None:
    async def remove() -> None:
        await scene.user.patch(resource, "replaced", {"metadata": {"finalizers": None}}, scene.namespace)
        await scene.user.delete(resource, "replaced", scene.namespace)

    async def replace() -> None:
        await remove()
        await scene.create(resource, obj)

    await scene.create(resource, obj)
    scene.client.before(request_pattern, replace)
    options = {"allocate_node_cidrs": True, "cluster_cidr": "10.244.0.0/16"}
    async with scene.running(controller, node_startup_grace_period=0, node_monitor_period=0.05, **options):
        await wait_until(lambda: scene.client.sent(request_pattern))
    if not resource.namespaced:
        await remove()
    assert scene.client.sent(request_pattern)[0].endswith((" 409", " 422"))


async def test_patch_with_the_uid_of_a_replaced_object_is_a_conflict(scene: Scene) -> None:
    old = await scene.create(CONFIG_MAPS, _NAMED)
    await scene.recreate(CONFIG_MAPS, _NAMED)
    with pytest.raises(StatusError) as raised:
        await scene.user.patch(CONFIG_MAPS, "replaced", {"metadata": {"uid": uid_of(old)}}, scene.namespace)
    assert raised.value.code == 409


async def test_namespace_controller_spares_the_content_of_a_recreated_namespace(scene: Scene) -> None:
    async def replace_namespace() -> None:
        namespace = await scene.get(resources.NAMESPACES, scene.namespace)
        await scene.user.update(resources.NAMESPACES, {**namespace, "spec": {}}, subresource="finalize")
        await scene.user.create(resources.NAMESPACES, {"metadata": {"name": scene.namespace}})
        await scene.create(CONFIG_MAPS, {"metadata": {"name": "new"}})

    scene.client.before(f"GET .*/{scene.namespace}/pods", replace_namespace)
    await scene.user.delete(resources.NAMESPACES, scene.namespace)
    async with scene.running("namespace"):
        # The sync ends with a rejected write, or with a second read.
        await wait_until(lambda: scene.client.sent(f"/namespaces/{scene.namespace}(/status)? ")[1:])
        await settle(scene)
    assert [name_of(item) for item in await scene.all(CONFIG_MAPS)] == ["new"]


async def test_recreated_autoscaler_does_not_scale_by_the_history_of_the_old_one(scene: Scene) -> None:
    autoscalers = resources.HORIZONTAL_POD_AUTOSCALERS
    target = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r"}
    autoscaler = {"metadata": {"name": "a"}, "spec": {"scaleTargetRef": target, "maxReplicas": 9}}
    informers = SharedInformerFactory(scene.client)
    context = ControllerContext(scene.client, informers, RealClock(), Options())
    controller = HorizontalPodAutoscalerController(context)
    await scene.create(REPLICA_SETS, workload("ReplicaSet", "r", replicas=9))
    informers.informer(autoscalers).lister.put(old := await scene.create(autoscalers, autoscaler))
    await controller.reconcile(key_of(old))
    await scene.user.patch(REPLICA_SETS, "r", {"spec": {"replicas": 1}}, scene.namespace)
    informers.informer(autoscalers).lister.put(new := await scene.recreate(autoscalers, autoscaler))
    await controller.reconcile(key_of(new))
    await scene.user.delete(REPLICA_SETS, "r", scene.namespace)
    assert [change.count for change in controller._scale_history_by_hpa.get(new).recommendations] == [1]


# --- stale caches


async def test_job_runs_once_if_its_pod_ends_during_a_relist(scene: Scene) -> None:
    async with scene.running("job"):
        await scene.create(JOBS, job("j", backoffLimit=0))
        await until(lambda: scene.get(JOBS, "j"), lambda found: status_count(found, "active"))
        await settle(scene)
        (pod,) = await scene.all(PODS)
        async with scene.client.held(JOBS):
            await scene.client.expire_watch(JOBS)
            await scene.end_pod(pod)
            await wait_until(lambda: scene.client.sent(f"PATCH .*/pods/{name_of(pod)}"))
            await scene.user.delete(PODS, name_of(pod), scene.namespace)
            await settle(scene)
        await until(
            lambda: scene.get(JOBS, "j"),
            lambda found: is_condition_true(found, "Complete") or status_count(found, "active"),
        )
    assert len(scene.client.sent(f"POST .*/{scene.namespace}/pods")) == 1


@pytest.mark.parametrize(
    ("kind", "resource"),
    [
        ("ReplicaSet", REPLICA_SETS),
        ("StatefulSet", resources.STATEFUL_SETS),
        ("DaemonSet", resources.DAEMON_SETS),
    ],
)
async def test_workload_sync_waits_for_the_pods_that_it_created(
    scene: Scene, kind: str, resource: GroupVersionResource, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Otherwise the cache would have the new pod at once, and there would be nothing to wait for.
    monkeypatch.setattr("control_plane.client.informer.Informer.cache_own_write", lambda *_: None)

    def skips() -> float:
        name = f"{kind.lower()}_controller_stale_sync_skips_total"
        return REGISTRY.get_sample_value(name, {"group": "", "resource": "pods"}) or 0

    await scene.create(NODES, {"metadata": {"name": scene.namespace}})
    skips_before = skips()
    async with scene.running(kind.lower()):
        await scene.informers.informer(PODS).wait_for_sync()
        async with scene.client.held(PODS):
            await scene.client.expire_watch(PODS)
            obj = workload(kind, "w")
            obj["spec"]["template"]["spec"] |= {"nodeName": scene.namespace}
            obj["spec"]["template"]["spec"]["tolerations"] = [{"operator": "Exists"}]
            await scene.create(resource, obj)
            await wait_until(lambda: skips() > skips_before)
        await scene.user.patch(resource, "w", {"spec": {"minReadySeconds": 1}}, scene.namespace)
        await until(lambda: scene.get(resource, "w"), lambda w: status_count(w, "observedGeneration") == 2)
    await scene.user.delete(resource, "w", scene.namespace)
    assert len(scene.client.sent(f"POST .*/{scene.namespace}/pods")) == 1


async def test_job_pod_gets_one_finalizer_patch_while_the_watch_lags(scene: Scene) -> None:
    async with scene.running("job"):
        await scene.create(JOBS, job("j"))
        (pod,) = await until(lambda: scene.all(PODS))
        pattern, gate = f"PATCH .*/pods/{name_of(pod)}", scene.client.held(PODS)
        scene.client.before(pattern, gate.acquire)
        await scene.user.delete(PODS, name_of(pod), scene.namespace)
        await wait_until(lambda: scene.client.sent(pattern))
        await settle(scene)
        assert len(scene.client.sent(pattern)) == 1
        gate.release()
        await until(lambda: scene.get(JOBS, "j"), lambda found: status_count(found, "failed"))


async def test_detaching_volume_is_not_listed_as_attached_again(scene: Scene) -> None:
    node = scene.namespace
    managed = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}
    await scene.create(NODES, {"metadata": {"name": node, "annotations": managed}})
    access = {"accessModes": ["ReadWriteOnce"]}
    claim_spec = {**access, "volumeName": node, "resources": {"requests": {"storage": "1Gi"}}}
    await scene.create(resources.PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "c"}, "spec": claim_spec})
    pv_spec = {**access, "capacity": {"storage": "1Gi"}, "csi": {"driver": "d.test", "volumeHandle": "h"}}
    await scene.create(resources.PERSISTENT_VOLUMES, {"metadata": {"name": node}, "spec": pv_spec})
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]
    pod = {**pod_template("p", nodeName=node, volumes=volumes), "metadata": {"name": "p"}}
    attachments = resources.VOLUME_ATTACHMENTS

    async def attached_volumes() -> object:
        return (await scene.get(NODES, node))["status"].get("volumesAttached")

    async with scene.running("persistentvolume-attach-detach", "persistentvolume-binder"):
        await scene.create(PODS, pod)
        name = name_of((await until(lambda: scene.all(attachments)))[0])
        await scene.user.patch(attachments, name, {"metadata": {"finalizers": ["d.test/attacher"]}})
        await scene.user.patch(attachments, name, {"status": {"attached": True}}, subresource="status")
        await until(attached_volumes)
        async with scene.client.held(attachments):
            await scene.user.delete(PODS, "p", scene.namespace, grace_period_seconds=0)
            await wait_until(lambda: scene.client.sent("DELETE .*/volumeattachments/"))
            await scene.create(PODS, pod)
            await settle(scene)
            assert not await attached_volumes()
        await scene.user.patch(attachments, name, {"metadata": {"finalizers": None}})
        await wait_until(lambda: scene.client.sent("POST .*/volumeattachments")[1:])
        await scene.user.patch(attachments, name, {"status": {"attached": True}}, subresource="status")
        await until(attached_volumes)


# --- the garbage collector


async def create_owner_of_config_map(scene: Scene) -> tuple[str, GroupVersionResource]:
    """Returns the name and the resource of a new CRD, whose only object owns a ConfigMap."""
    crd = crds.crd(crds.crd_version(), crds.crd_version("v2", storage=False))
    await scene.user.create(CRDS, crd)
    await until(lambda: scene.get(CRDS, name_of(crd)), lambda found: is_condition_true(found, "Established"))
    resource = GroupVersionResource(crd["spec"]["group"], "v2", "crontabs", "CronTab", True)
    owner = await scene.create(resource, crds.crontab("owner", resource.api_version))
    await scene.create(CONFIG_MAPS, owned_by(owner, "dependent"))
    return name_of(crd), resource


def owned_by(owner: Object, name: str) -> Object:
    reference = {key: owner[key] for key in ("apiVersion", "kind")}
    reference |= {"name": name_of(owner), "uid": uid_of(owner)}
    return {"metadata": {"name": name, "ownerReferences": [reference]}}


async def wait_for_garbage_collection(scene: Scene) -> None:
    absent_owner = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "none", "uid": "none"}}
    await scene.create(CONFIG_MAPS, owned_by(absent_owner, "garbage"))
    await until(lambda: scene.all(CONFIG_MAPS), lambda items: "garbage" not in map(name_of, items))


async def test_deleting_a_crd_deletes_the_dependents_of_its_objects(scene: Scene) -> None:
    crd_name, resource = await create_owner_of_config_map(scene)
    async with scene.running("garbage-collector"):
        await wait_for_garbage_collection(scene)
        async with scene.client.held(resource):  # The CRD is gone before its objects' events arrive.
            await scene.user.delete(CRDS, crd_name)
            await until(lambda: scene.all(CONFIG_MAPS), lambda items: not items)


async def test_dependent_stays_when_the_version_of_its_owner_is_no_longer_served(scene: Scene) -> None:
    crd_name, resource = await create_owner_of_config_map(scene)
    async with scene.running("garbage-collector"):
        await wait_for_garbage_collection(scene)
        async with scene.client.held(resource), scene.client.held(CRDS):
            owner = await scene.create(resource, crds.crontab("unseen", resource.api_version))
            versions = (await scene.get(CRDS, crd_name))["spec"]["versions"]
            versions = [{**version, "served": version["name"] != "v2"} for version in versions]
            await scene.user.patch(CRDS, crd_name, {"spec": {"versions": versions}})
            await until(lambda: discover_kinds(scene.user, resource.group, "v2"), lambda kinds: not kinds)
            await scene.create(CONFIG_MAPS, owned_by(owner, "second"))
            await wait_until(lambda: scene.client.sent("GET .*/crontabs/unseen"))
            await settle(scene)
    assert sorted(map(name_of, await scene.all(CONFIG_MAPS))) == ["dependent", "second"]


async def test_dependent_stays_when_a_crd_with_another_name_takes_over_the_kind(scene: Scene) -> None:
    crd_name, resource = await create_owner_of_config_map(scene)
    successor = crds.crd(group=resource.group)
    successor["metadata"]["name"] = f"schedules.{resource.group}"
    successor["spec"]["names"]["plural"] = "schedules"
    schedules = GroupVersionResource(resource.group, "v1", "schedules", "CronTab", True)
    async with scene.running("garbage-collector"):
        await wait_for_garbage_collection(scene)
        async with scene.client.held(schedules):
            await scene.user.delete(CRDS, crd_name)
            await until(lambda: scene.all(CONFIG_MAPS), lambda items: not items)
            await until(lambda: discover_kinds(scene.user, resource.group, "v1"), lambda kinds: not kinds)
            discovery_may_go_on = asyncio.Event()
            scene.client.before("GET /apis$", discovery_may_go_on.wait)
            await scene.user.create(CRDS, successor)
            await until(lambda: discover_kinds(scene.user, resource.group, "v1"))
            owner = await scene.create(schedules, crds.crontab("new", schedules.api_version))
            await scene.create(CONFIG_MAPS, owned_by(owner, "kept"))
            await wait_until(lambda: scene.client.sent("GET .*/(crontabs|schedules)/new"))
            await settle(scene)
    assert list(map(name_of, await scene.all(CONFIG_MAPS))) == ["kept"]


async def test_garbage_collector_works_while_secrets_cannot_be_listed(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail_list() -> None:
        scene.client.before("GET /api/v1/secrets$", fail_list)
        raise StatusError(500, "InternalError", "a Secret cannot be decrypted")

    monkeypatch.setattr(informer, "_UNLISTABLE_SECONDS", 0.0)
    scene.client.before("GET /api/v1/secrets$", fail_list)
    owner = await scene.create(CONFIG_MAPS, {"metadata": {"name": "owner"}})
    await scene.create(resources.SECRETS, owned_by(owner, "kept"))
    async with scene.running("garbage-collector"):
        await wait_for_garbage_collection(scene)
        await scene.user.delete(CONFIG_MAPS, "owner", scene.namespace, propagation_policy="Orphan")
        await until(lambda: scene.all(CONFIG_MAPS), lambda items: not items)
    assert not (await scene.get(resources.SECRETS, "kept"))["metadata"].get("ownerReferences")


# --- namespaces


async def test_namespace_that_a_finalizer_holds_is_checked_less_and_less_often(scene: Scene) -> None:
    await scene.create(CONFIG_MAPS, {"metadata": {"name": "held", "finalizers": ["example.test/hold"]}})
    await scene.user.delete(resources.NAMESPACES, scene.namespace)
    clock = FakeClock()
    context = ControllerContext(scene.client, SharedInformerFactory(scene.client), clock, Options())
    controller = NamespaceController(context)
    await clock.advance(await controller.reconcile(scene.namespace) or 0)
    assert [await controller.reconcile(scene.namespace) for _ in range(6)] == [1, 1, 2, 4, 8, 8]
    await scene.user.patch(CONFIG_MAPS, "held", {"metadata": {"finalizers": None}}, scene.namespace)
    assert await controller.reconcile(scene.namespace) is None
