"""A PodGroup is kept until its last pod has terminated."""

from control_plane.api.resources import POD_GROUPS, PODS
from control_plane.controller_manager.lifecycle.pod_groups import FINALIZER, PodGroupProtectionController
from tests.unit.control_plane.controller_manager.world import World


async def test_deleted_pod_group_keeps_finalizer_until_its_pods_finish() -> None:
    world = World(generic_workload=True)
    meta = {"name": "g", "namespace": "ns", "uid": "g", "finalizers": [FINALIZER, "mine"]}
    world.store(POD_GROUPS, {"metadata": meta, "spec": {}})
    pod = {"metadata": {"name": "p", "namespace": "ns", "uid": "p"}, "status": {"phase": "Running"}}
    world.store(PODS, {**pod, "spec": {"schedulingGroup": {"podGroupName": "g"}}})
    async with world.running(PodGroupProtectionController):
        await world.change(POD_GROUPS, "g", {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})
        assert world.find(POD_GROUPS, "g")["metadata"]["finalizers"] == [FINALIZER, "mine"]
        await world.change(PODS, "p", {"status": {"phase": "Succeeded"}})
        assert world.find(POD_GROUPS, "g")["metadata"]["finalizers"] == ["mine"]
