"""Controllers that meet malformed values, stale caches and objects that others have edited."""

import base64
from datetime import timedelta

import pytest

from control_plane.api.errors import conflict
from control_plane.api.meta import format_time, is_deleting, with_metadata
from control_plane.api.resources import CERTIFICATE_SIGNING_REQUESTS as CSRS
from control_plane.api.resources import (
    CONFIG_MAPS,
    NODES,
    PODS,
    REPLICA_SETS,
    RESOURCE_CLAIMS,
    STORAGE_CLASSES,
    SUBJECT_ACCESS_REVIEWS,
)
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS as PVCS
from control_plane.controller_manager.access import csr_rules, token_secrets
from control_plane.controller_manager.access.csr_approver import CsrApprover
from control_plane.controller_manager.node.device_taints import DeviceTaintEvictionController
from control_plane.controller_manager.node.taint_eviction import TaintEvictionController
from control_plane.controller_manager.service import pod_endpoints, slice_plan
from control_plane.controller_manager.volume.binder import VolumeBinder
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload import (
    deployment_rollout,
    job_pods,
    job_progress,
    statefulset_plan,
)
from control_plane.controller_manager.workload.replicaset import ReplicaSetController, replica_set_status
from tests.support import certs
from tests.unit.control_plane.controller_manager import garbage_cluster as garbage
from tests.unit.control_plane.controller_manager import tainted_devices as device_taints
from tests.unit.control_plane.controller_manager.app_objects import deployment, replica_set
from tests.unit.control_plane.controller_manager.job_objects import NOW, job, pod
from tests.unit.control_plane.controller_manager.signing_requests import csr
from tests.unit.control_plane.controller_manager.slice_objects import (
    SERVICE,
    WEB,
    endpoint_slice,
    endpoints,
    summarize_plan,
)
from tests.unit.control_plane.controller_manager.volume_objects import (
    event_messages,
    pvc,
    world_with,
)
from tests.unit.control_plane.controller_manager.world import World

NOT_INT32 = ["\N{SUPERSCRIPT TWO}", "\N{ARABIC-INDIC DIGIT THREE}", "2147483648", "9" * 5000]


@pytest.mark.parametrize("text", NOT_INT32, ids=lambda text: text[:10])
def test_non_int32_job_statefulset_and_deployment_counters_are_ignored(text):
    names = job_pods.INDEX_ANNOTATION, job_pods.FAILURE_COUNT_ANNOTATION, job_pods.IGNORED_ANNOTATION
    annotated = {"metadata": {"annotations": dict.fromkeys(names, text)}}
    assert (job_pods.completion_index(annotated), job_pods.index_failure_counts(annotated)) == (-1, (0, 0))
    assert statefulset_plan.ordinal_of({"metadata": {"name": "db"}}, f"db-{text}") == -1
    owner, current = deployment(4, 0, 1), replica_set("a", 2)
    current["metadata"]["annotations"] = {rolling.DESIRED_REPLICAS: text, rolling.MAX_REPLICAS: text}
    assert not deployment_rollout.is_scaling_event(deployment_rollout.Rollout(owner, [current]))
    assert rolling.proportional_sizes(owner, [current], 4) == {"a": 4}


def test_job_per_index_backoff_starts_at_latest_failure():
    later, earlier = pod("late", "Failed", index=0), pod("early", "Failed", index=0)
    state = {"terminated": {"exitCode": 1, "finishedAt": format_time(NOW + timedelta(seconds=5))}}
    later["status"]["containerStatuses"] = [{"name": "c", "state": state}]
    owner = job(completionMode="Indexed", backoffLimitPerIndex=3)
    assert job_progress.count_terminated_pods(owner, {}, [later, earlier], ended="").waiting == {0: later}


def test_an_existing_replica_failure_condition_is_kept():
    condition = {"type": "ReplicaFailure", "status": "True", "reason": "FailedDelete"}
    owner = {"spec": {"replicas": 1}, "status": {"conditions": [condition]}}
    assert replica_set_status(owner, [], 0, ValueError("no"), NOW)["conditions"] == [condition]


async def test_deleted_owner_in_stale_cache_creates_no_pods():
    world, labels = World(), {"app": "web"}
    spec = {"replicas": 1, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}}}
    cached = world.store(REPLICA_SETS, {"metadata": {"name": "web", "namespace": "ns"}, "spec": spec})
    world.store(PODS, {"metadata": {"name": "orphan", "namespace": "ns", "labels": labels}, "spec": {}})

    async def get_live(*_):
        return with_metadata(cached, deletionTimestamp=format_time(NOW))

    world.get = get_live
    async with world.running(lambda context: ReplicaSetController(context, REPLICA_SETS, "replicaset")):
        assert world.names(PODS) == ["orphan"]


async def test_the_garbage_collector_deletes_an_object_that_keeps_changing():
    cluster = garbage.Cluster()
    missing_owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "gone", "uid": "gone"}
    busy = {
        "metadata": {"name": "busy", "namespace": "ns", "uid": "busy", "ownerReferences": [missing_owner]}
    }
    cluster.collector._on_object(CONFIG_MAPS, busy)
    cluster.server.put(CONFIG_MAPS, with_metadata(busy, resourceVersion="1"))

    async def delete(resource, name, namespace, *, resource_version="", **_):
        if resource_version:
            cluster.server.put(CONFIG_MAPS, with_metadata(busy, resourceVersion=f"{resource_version}0"))
            raise conflict(resource.resource, name)
        cluster.server.deleted.append(name)

    cluster.server.delete = delete
    await cluster.collector.reconcile("busy")
    assert cluster.server.deleted == ["busy"]


def test_new_endpoints_are_written_to_as_few_slices_as_possible():
    existing = [endpoint_slice("one", "ab"), endpoint_slice("two", "c"), endpoint_slice("three", "def")]
    fits = slice_plan.plan_slices(SERVICE, {WEB: endpoints(*"abcdefgh")}, existing, most=4)
    assert summarize_plan(fits) == ({"one": [*"abgh"]}, [])
    overflowing = slice_plan.plan_slices(SERVICE, {WEB: endpoints(*"abcdefghijk")}, existing, most=4)
    assert summarize_plan(overflowing) == ({"": [*"ghij"], "three": [*"defk"]}, [])


@pytest.mark.parametrize(
    ("address", "family", "canonical"),
    [
        ("FD00:0:0::01", "IPv6", "fd00::1"),
        ("10.0.00.07", "IPv4", "10.0.0.7"),
        ("::ffff:10.0.0.7", "IPv4", "10.0.0.7"),
    ],
)
def test_pod_addresses_are_published_in_canonical_form(address, family, canonical):
    assert pod_endpoints.pod_ips({"status": {"podIPs": [{"ip": address}]}}, family) == [canonical]


async def test_a_longer_toleration_does_not_postpone_a_scheduled_eviction():
    def spec_with_toleration(seconds):
        return {"nodeName": "n", "tolerations": [{"operator": "Exists", "tolerationSeconds": seconds}]}

    world = World()
    world.store(NODES, {"metadata": {"name": "n"}, "spec": {"taints": [{"key": "k", "effect": "NoExecute"}]}})
    world.store(PODS, {"metadata": {"name": "p", "namespace": "ns"}, "spec": spec_with_toleration(10)})
    async with world.running(TaintEvictionController):
        await world.change(PODS, "p", {"spec": spec_with_toleration(1000)})
        await world.clock.advance(9)
        assert not is_deleting(world.find(PODS, "p"))
        await world.clock.advance(2)
        assert is_deleting(world.find(PODS, "p"))


async def test_pending_pvc_status_drops_capacity_of_earlier_binding():
    status = {"phase": "Bound", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}
    world = world_with((PVCS, {**pvc(), "status": status}))
    async with world.running(VolumeBinder):
        assert world.find(PVCS, "p-data")["status"] == {"phase": "Pending"}


async def test_unknown_in_tree_provisioner_gives_provisioning_failed_event():
    storage_class = {"metadata": {"name": "old"}, "provisioner": "kubernetes.io/glusterfs"}
    world = world_with((STORAGE_CLASSES, storage_class), (PVCS, pvc(storageClassName="old")))
    async with world.running(VolumeBinder):
        assert event_messages(world, "ProvisioningFailed") == [
            "no volume plugin matched name: kubernetes.io/glusterfs"
        ]


def test_a_token_secret_keeps_a_custom_namespace():
    key = certs.pem(certs.new_key())
    metadata, custom = {"name": "a", "namespace": "ns", "uid": "u"}, base64.b64encode(b"other").decode()
    secret = {"metadata": metadata, "data": {"namespace": custom}}
    filled = token_secrets.populate_token_secret(
        secret, {"metadata": metadata}, b"", token_secrets.Signer(key)
    )
    assert filled["data"]["namespace"] == custom


class Authorizer(World):
    """Has one kubelet client CSR, and answers SubjectAccessReviews with ``allowed``."""

    def __init__(self, *conditions, allowed):
        super().__init__()
        self.allowed = allowed
        spec = csr("digital signature", "client auth")["spec"]
        spec |= {"signerName": csr_rules.KUBELET_CLIENT, "username": "system:node:n"}
        self.store(CSRS, {"metadata": {"name": "c"}, "spec": spec, "status": {"conditions": [*conditions]}})

    async def create(self, resource, obj, namespace=""):
        assert resource == SUBJECT_ACCESS_REVIEWS
        return {"status": {"allowed": self.allowed}}

    async def update(self, resource, obj, *, subresource=""):
        return self.store(resource, obj)

    def conditions(self):
        return list(csr_rules.conditions_of(self.find(CSRS, "c", "")))


async def test_a_csr_is_approved_once_its_requester_gets_the_permission():
    world = Authorizer(allowed=False)
    async with world.running(CsrApprover):
        await world.clock.advance(20)
        assert world.conditions() == []
        world.allowed = True
        await world.clock.advance(30)
        assert world.conditions() == ["Approved"]


async def test_a_csr_with_a_custom_condition_is_approved():
    world = Authorizer({"type": "Audited", "status": "True"}, allowed=True)
    async with world.running(CsrApprover):
        assert world.conditions() == ["Audited", "Approved"]


async def test_a_device_taint_eviction_is_cancelled_when_the_reservation_is_removed():
    world = World()
    device_taints.store_pod(world)
    (user,) = world.find(RESOURCE_CLAIMS, "c")["status"]["reservedFor"]
    tolerations = [{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 60}]
    device_taints.store_resource_claim(world, user, tolerations=tolerations)
    device_taints.store_taint_rule(world)
    async with world.running(DeviceTaintEvictionController):
        await world.change(RESOURCE_CLAIMS, "c", {"status": {"reservedFor": None}})
        assert event_messages(world, "DeviceTaintManagerEviction") == ["Cancelling deletion"]


async def test_a_device_taint_eviction_counts_once_while_the_cache_is_stale():
    async def delete_unnoticed(*_, **__):
        deletions.append("p")

    world, deletions = World(), []
    world.delete = delete_unnoticed
    device_taints.store_pod(world)
    device_taints.store_taint_rule(world)
    async with world.running(DeviceTaintEvictionController):
        await world.change(RESOURCE_CLAIMS, "c", {"metadata": {"labels": {"edited": "yes"}}})
        assert deletions == ["p"]
