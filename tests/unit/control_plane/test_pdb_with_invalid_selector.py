"""A PodDisruptionBudget with an invalid selector matches no pod, and disturbs nothing else.

Old versions of Kubernetes stored invalid label values, so an adopted cluster can have such an object.
"""

from control_plane.api.resources import POD_DISRUPTION_BUDGETS, PODS
from control_plane.controller_manager.policy.disruption import DisruptionController
from control_plane.scheduler import pod_info, preemption
from tests.support import builders
from tests.unit.control_plane.controller_manager.world import World

POD = builders.pod("p", "ns", "p", labels={"app": "a"}, phase="Running", ready=True)
PDBS = [
    {
        "metadata": {"name": name, "namespace": "ns"},
        "spec": {
            "minAvailable": 1,
            "selector": {"matchExpressions": [{"key": "app", "operator": "In", "values": values}]},
        },
    }
    for name, values in (("invalid", ["a", "not a label value"]), ("valid", ["a"]))
]


def test_scheduler_can_still_preempt():
    assert [pdb.covers_pod(pod_info.parse(POD)) for pdb in preemption.parse_pdbs(PDBS)] == [False, True]


async def test_other_pdbs_of_the_namespace_still_follow_their_pods():
    world = World()
    for pdb in PDBS:
        world.store(POD_DISRUPTION_BUDGETS, pdb)
    async with world.running(DisruptionController):
        world.store(PODS, POD)
        await world.clock.advance(0)
        assert world.find(POD_DISRUPTION_BUDGETS, "valid")["status"]["currentHealthy"] == 1
        assert world.find(POD_DISRUPTION_BUDGETS, "invalid")["status"]["disruptionsAllowed"] == 0
