"""A rolling update keeps ``maxUnavailable`` while the statuses of its ReplicaSets lag behind their specs."""

import pytest

from control_plane.api.meta import Object, name_of
from control_plane.api.resources import DEPLOYMENTS, REPLICA_SETS
from control_plane.controller_manager.workload import deployment_rolling_update as rolling
from control_plane.controller_manager.workload.deployment import DeploymentController
from tests.unit.control_plane.controller_manager.app_objects import deployment, replica_set, template
from tests.unit.control_plane.controller_manager.world import World


def reporting(name: str, replicas: int, available: int, age: int = 0) -> Object:
    return {**replica_set(name, replicas, age=age), "status": {"availableReplicas": available}}


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        pytest.param([(8, 8)], (4, 3), {"old0": 5}, id="current-status"),
        pytest.param([(5, 8)], (7, 4), {}, id="old-set-counts-deleted-pods"),
        pytest.param([(0, 4), (6, 6)], (6, 3), {"old1": 5}, id="emptied-set-counts-deleted-pods"),
        pytest.param([(8, 8)], (2, 5), {"old0": 6}, id="new-set-counts-deleted-pods"),
        pytest.param([(2, 0), (4, 8)], (6, 6), {"old0": 0}, id="unavailable-pods-go-before-the-wait"),
        pytest.param([(8, 4)], (4, 1), {"old0": 7}, id="unavailable-pods-go-only-as-new-ones-arrive"),
    ],
)
def test_old_replica_sets_shrink_only_by_pods_that_will_stay(old, new, expected) -> None:
    """Each ReplicaSet is given as its replicas and the available replicas in its status."""
    old_sets = [reporting(f"old{age}", *counts, age=age) for age, counts in enumerate(old)]
    assert rolling.old_replica_set_sizes(deployment(8, 4, 0), old_sets, reporting("new", *new)) == expected


async def test_a_rollout_waits_for_the_status_of_a_replica_set_that_it_has_scaled_down() -> None:
    def sizes() -> list[int]:
        return [item["spec"]["replicas"] for item in world.all(REPLICA_SETS)]

    async def report(index: int, available: int) -> None:
        name = name_of(world.all(REPLICA_SETS)[index])
        await world.change(REPLICA_SETS, name, {"status": {"availableReplicas": available}})

    world, owner = World(), deployment(8, 4, 0)
    owner["metadata"]["namespace"] = "ns"
    owner["spec"]["selector"] = {"matchLabels": {"app": "web"}}
    world.store(DEPLOYMENTS, owner)
    async with world.running(DeploymentController):
        await report(0, 8)
        await world.change(DEPLOYMENTS, "web", {"spec": {"template": template("b")}})
        await report(1, 3)
        await report(1, 4)
        assert sizes() == [5, 7]
        await report(0, 5)
        assert sizes() == [4, 8]
