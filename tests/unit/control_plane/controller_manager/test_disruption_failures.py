"""The disruption controller errs on the safe side when it cannot read, or its cache is stale."""

from typing import Any

from control_plane.api.errors import conflict
from control_plane.api.meta import get_condition, resource_version_of
from control_plane.api.resources import POD_DISRUPTION_BUDGETS, PODS
from control_plane.client.rest import Unavailable
from control_plane.controller_manager.policy.disruption import DisruptionController
from tests.unit.control_plane.controller_manager.world import World

META = {"name": "web", "namespace": "ns"}


async def test_a_pdb_allows_no_disruption_while_the_scale_of_a_custom_owner_times_out() -> None:
    class WithoutDiscovery(World):
        async def raw(self, method: str, path: str, **_: Any) -> bytes:
            raise Unavailable("the request timed out")

    world = WithoutDiscovery()
    owner = {"apiVersion": "example.com/v1", "kind": "App", "name": "web", "uid": "app", "controller": True}
    world.store(PODS, {"metadata": {**META, "ownerReferences": [owner]}})
    spec = {"selector": {}, "maxUnavailable": 1}
    world.store(POD_DISRUPTION_BUDGETS, {"metadata": META, "spec": spec, "status": {"disruptionsAllowed": 1}})
    async with world.running(DisruptionController):
        assert world.find(POD_DISRUPTION_BUDGETS, "web")["status"]["disruptionsAllowed"] == 0


async def test_a_disruption_target_condition_that_the_cache_has_not_seen_is_kept() -> None:
    class WithPreconditions(World):
        async def patch(self, resource, name, patch, namespace="", **options):
            self.fail("precondition")
            version = resource_version_of(self.find(resource, name))
            if patch["metadata"].get("resourceVersion", version) != version:
                raise conflict(resource.resource, name)
            return await super().patch(resource, name, patch, namespace, **options)

    world = WithPreconditions()
    condition = {"type": "DisruptionTarget", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}
    pod = world.store(PODS, {"metadata": META, "status": {"conditions": [condition]}})

    def kubelet_stops_the_pod(request: str) -> None:
        if request == "precondition":
            world.fail = lambda _: None
            world.store(
                PODS, {**pod, "status": {"conditions": [condition | {"reason": "TerminationByKubelet"}]}}
            )

    world.fail = kubelet_stops_the_pod
    async with world.running(DisruptionController):
        await world.clock.advance(1)
        assert get_condition(world.find(PODS, "web"), "DisruptionTarget")["status"] == "True"
