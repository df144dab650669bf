"""ResourceClaims are created for pods, reserved for them, and released when they finish."""

from control_plane.api.meta import annotations_of
from control_plane.api.resource_claims import ENTRY_ANNOTATION, FINALIZER
from control_plane.api.resources import PODS, RESOURCE_CLAIM_TEMPLATES, RESOURCE_CLAIMS
from control_plane.controller_manager.workload.resource_claims import (
    ResourceClaimController,
    claim_name_prefix,
)
from tests.unit.control_plane.controller_manager.claim_objects import ALLOCATION, DEVICES, claim, pod
from tests.unit.control_plane.controller_manager.world import World


def template(world: World) -> None:
    spec = {"metadata": {"labels": {"a": "b"}}, "spec": DEVICES}
    world.store(RESOURCE_CLAIM_TEMPLATES, {"metadata": {"name": "one-gpu", "namespace": "ns"}, "spec": spec})


async def test_pod_gets_resource_claim_once_template_exists() -> None:
    world = World()
    pod(world, "p", resourceClaimTemplateName="one-gpu")
    async with world.running(ResourceClaimController):
        assert world.names(RESOURCE_CLAIMS) == []
        assert world.events() == ["FailedResourceClaimCreation"]
        template(world)
        await world.clock.advance(0)
        (created,) = world.all(RESOURCE_CLAIMS)
        assert annotations_of(created)[ENTRY_ANNOTATION] == "gpu"
        assert (created["metadata"]["labels"], created["spec"]) == ({"a": "b"}, DEVICES)
        name = created["metadata"]["name"]
        assert name.startswith("p-gpu-")
        statuses = [{"name": "gpu", "resourceClaimName": name}]
        assert world.find(PODS, "p")["status"]["resourceClaimStatuses"] == statuses
        # Somebody deletes it: the pod gets another.
        await world.delete_and_settle(RESOURCE_CLAIMS, name)
        (recreated,) = world.names(RESOURCE_CLAIMS)
        assert recreated != name
        assert world.find(PODS, "p")["status"]["resourceClaimStatuses"][0]["resourceClaimName"] == recreated
        # It goes with the end of the pod, which may be looked at for long, and stays away.
        await world.change(PODS, "p", {"status": {"phase": "Succeeded"}})
        assert world.names(RESOURCE_CLAIMS) == []


async def test_resource_claim_is_reused_after_failed_pod_status_update() -> None:
    world = World()
    template(world)
    fails = iter([True])

    def fail(request: str) -> None:
        if request == "patch pods" and next(fails, False):
            raise TimeoutError

    world.fail = fail
    pod(world, "p", resourceClaimTemplateName="one-gpu")
    async with world.running(ResourceClaimController):
        await world.clock.advance(10)
        (name,) = world.names(RESOURCE_CLAIMS)
        assert world.find(PODS, "p")["status"]["resourceClaimStatuses"][0]["resourceClaimName"] == name


async def test_resource_claim_in_another_namespace_is_not_taken_for_the_pods_own() -> None:
    world = World()
    template(world)
    uid = pod(world, "p", resourceClaimTemplateName="one-gpu")["metadata"]["uid"]
    owners = [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid, "controller": True}]
    claim(world, "foreign", namespace="other", ownerReferences=owners, annotations={ENTRY_ANNOTATION: "gpu"})
    writes = iter(range(5))  # Otherwise it would be recorded in the pod's status again and again.
    world.fail = lambda request: request == "patch pods" and next(writes)
    async with world.running(ResourceClaimController):
        (status,) = world.find(PODS, "p")["status"]["resourceClaimStatuses"]
        assert status["resourceClaimName"].startswith("p-gpu-")


async def test_resource_claim_is_deallocated_when_last_pod_finishes() -> None:
    world = World()
    first, second = (pod(world, name, node="n", resourceClaimName="shared") for name in ("a", "b"))
    claim(world, "shared", first, second)
    async with world.running(ResourceClaimController):
        await world.delete_and_settle(PODS, "a")
        status = world.find(RESOURCE_CLAIMS, "shared")["status"]
        assert [user["name"] for user in status["reservedFor"]] == ["b"]
        assert status["allocation"] == ALLOCATION
        await world.change(PODS, "b", {"status": {"phase": "Failed"}})
        free = world.find(RESOURCE_CLAIMS, "shared")
        assert "allocation" not in free["status"]
        assert not free["status"]["reservedFor"]
        assert free["metadata"]["finalizers"] == []


async def test_resource_claim_finalizer_is_removed_only_when_unused() -> None:
    world = World()
    user = pod(world, "p", node="n", resourceClaimName="used")
    deleting = {"deletionTimestamp": "2026-01-01T00:00:00Z"}
    claim(world, "used", user, **deleting)
    claim(world, "idle", **deleting)
    async with world.running(ResourceClaimController):
        assert world.find(RESOURCE_CLAIMS, "used")["metadata"]["finalizers"] == [FINALIZER]
        assert world.find(RESOURCE_CLAIMS, "idle")["metadata"]["finalizers"] == []


async def test_allocated_claim_is_reserved_for_pod_with_preset_node_name() -> None:
    world = World()
    claim(world, "ready")
    other_consumer = {"apiGroup": "other.io", "resource": "things", "name": "t", "uid": "t"}
    allocated = world.find(RESOURCE_CLAIMS, "ready")
    world.store(
        RESOURCE_CLAIMS, {**allocated, "status": {**allocated["status"], "reservedFor": [other_consumer]}}
    )
    pod(world, "p", node="n", resourceClaimName="ready")
    async with world.running(ResourceClaimController):
        users = world.find(RESOURCE_CLAIMS, "ready")["status"]["reservedFor"]
        assert [user["name"] for user in users] == ["t", "p"]


def test_generated_claim_name_is_truncated_proportionally() -> None:
    assert claim_name_prefix("web", "gpu") == "web-gpu-"
    assert claim_name_prefix("p" * 80, "c" * 20) == "p" * 44 + "-" + "c" * 11
