"""A PVC's Unused condition follows its pods, whatever the order of the watch events."""

import pytest

from control_plane.api.meta import Object
from control_plane.api.resources import PERSISTENT_VOLUME_CLAIMS, PODS, GroupVersionResource
from control_plane.controller_manager.volume.protection import CLAIM_FINALIZER, ClaimProtectionController
from tests.unit.control_plane.controller_manager.world import World

VOLUMES = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]


class RacingWorld(World):
    """Shows a new pod to the controller while its first write of the condition is under way."""

    async def update(self, resource: GroupVersionResource, obj: Object, *, subresource: str = "") -> Object:
        if not self.all(PODS):
            self.store(PODS, {"metadata": {"name": "pod", "namespace": "ns"}, "spec": {"volumes": VOLUMES}})
            await self.clock.sleep(1)
        return await super().update(resource, obj, subresource=subresource)


async def test_pod_created_during_the_write_of_the_condition_is_noticed() -> None:
    world = RacingWorld()
    metadata = {"name": "data", "namespace": "ns", "finalizers": [CLAIM_FINALIZER]}
    world.store(PERSISTENT_VOLUME_CLAIMS, {"metadata": metadata, "spec": {}, "status": {"phase": "Bound"}})
    async with world.running(ClaimProtectionController):
        await world.clock.advance(1)
        (condition,) = world.find(PERSISTENT_VOLUME_CLAIMS, "data")["status"]["conditions"]
        assert condition["reason"] == "PodUsingPVC"


class WorldWithUnseenPod(World):
    """Its first list has a pod that no watch event ever shows, as after a relist."""

    unseen = (
        {"metadata": {"name": "pod", "namespace": "ns"}, "spec": {"nodeName": "node", "volumes": VOLUMES}},
    )

    async def list(self, resource, *arguments, **options):
        result = await super().list(resource, *arguments, **options)
        if resource == PODS and arguments == ("ns",) and not options:
            result.items.extend(self.unseen)
            self.unseen = ()
        return result


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_pod_that_only_a_list_has_shown_does_not_hold_the_pvc_forever(is_deleted) -> None:
    world = WorldWithUnseenPod()
    metadata = {"name": "data", "namespace": "ns", "finalizers": [CLAIM_FINALIZER]}
    metadata |= {"deletionTimestamp": "2027-01-01T00:00:00Z"} if is_deleted else {}
    in_use = {"type": "Unused", "status": "False", "reason": "PodUsingPVC"}
    status = {"phase": "Bound", "conditions": [in_use]}
    world.store(PERSISTENT_VOLUME_CLAIMS, {"metadata": metadata, "spec": {}, "status": status})
    async with world.running(ClaimProtectionController):
        await world.clock.advance(10)
        assert not world.unseen
        claims = world.all(PERSISTENT_VOLUME_CLAIMS)
        if is_deleted:
            assert not any(claim["metadata"].get("finalizers") for claim in claims)
        else:
            assert claims[0]["status"]["conditions"][0]["reason"] == "NoPodsUsingPVC"
