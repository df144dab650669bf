"""Higher-priority pods preempt others for slots that only one node has.

The slots are an extended resource that each test adds to that node's capacity, as upstream's tests do.
Source: test/e2e/scheduling/{preemption,predicates}.go.
"""

from collections.abc import Iterator

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.e2e.cluster import eventually, idle_pod, workload


class NodeSlots:
    """``count`` slots on one node, and the PriorityClasses `low` and `high`."""

    def __init__(self, namespace: Namespace, count: int) -> None:
        self.namespace = namespace
        self.resource = f"{namespace.name}.example.com/place"
        self.low, self.high = f"{namespace.name}-low", f"{namespace.name}-high"
        self._node = f"/api/v1/nodes/{namespace.cluster.nodes()[0]['metadata']['name']}"
        for name, value in ((self.low, 1), (self.high, 1000)):
            body = {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name}}
            namespace.api.make({**body, "value": value})
        self._set_capacity(str(count))
        eventually(
            lambda: namespace.api.get(self._node)["status"]["allocatable"].get(self.resource) == str(count),
            what=f"{self.resource} to be allocatable",
        )

    def _set_capacity(self, count: str | None) -> None:
        patch = {"status": {"capacity": {self.resource: count}}}
        self.namespace.api.patch(f"{self._node}/status", patch)

    def remove(self) -> None:
        self._set_capacity(None)
        for name in (self.low, self.high):
            self.namespace.api.delete(f"/apis/scheduling.k8s.io/v1/priorityclasses/{name}")

    def pod(self, name: str, count: int, priority: str) -> Object:
        body = idle_pod(name, priorityClassName=priority)
        amounts = {self.resource: str(count)}
        body["spec"]["containers"][0]["resources"] = {"requests": amounts, "limits": amounts}
        return body


@pytest.fixture
def slot_resource(namespace: Namespace) -> Iterator[NodeSlots]:
    """Ten slots."""
    slots = NodeSlots(namespace, 10)
    yield slots
    slots.remove()


def _condition(pod: Object, kind: str) -> Object:
    matches = (entry for entry in pod["status"].get("conditions", []) if entry["type"] == kind)
    return next(matches, {})


@pytest.mark.conformance(
    "[sig-scheduling] SchedulerPredicates validates resource limits of pods that are allowed to run"
)
def test_pod_is_unschedulable_when_node_resources_are_insufficient(
    namespace: Namespace, slot_resource: NodeSlots
) -> None:
    namespace.run(slot_resource.pod("first", 6, slot_resource.low))
    namespace.create(slot_resource.pod("second", 6, slot_resource.low))
    scheduled = eventually(
        lambda: _condition(namespace.pod("second"), "PodScheduled"),
        lambda entry: entry.get("reason") == "Unschedulable",
        what="a pod without a place",
    )
    assert f"Insufficient {slot_resource.resource}" in scheduled["message"]


@pytest.mark.conformance("[sig-scheduling] SchedulerPreemption validates basic preemption works")
@pytest.mark.conformance(
    "[sig-scheduling] SchedulerPreemption validates pod disruption condition is added to the preempted pod"
)
def test_higher_priority_pod_preempts_lower_priority_pod(
    namespace: Namespace, slot_resource: NodeSlots
) -> None:
    victim = slot_resource.pod("victim", 6, slot_resource.low)
    victim["metadata"]["finalizers"] = ["example.com/look"]  # so that it can be looked at afterwards
    namespace.run(victim)
    namespace.run(slot_resource.pod("bystander", 4, slot_resource.high))
    namespace.run(slot_resource.pod("important", 6, slot_resource.high))
    live_pod = namespace.pod("victim")
    assert live_pod["metadata"]["deletionTimestamp"]
    condition = _condition(live_pod, "DisruptionTarget")
    assert (condition["status"], condition["reason"]) == ("True", "PreemptionByScheduler")
    assert "deletionTimestamp" not in namespace.pod("bystander")["metadata"]
    namespace.api.patch(namespace.path_of(victim), {"metadata": {"finalizers": None}})


@pytest.mark.conformance(
    "[sig-scheduling] SchedulerPreemption validates lower priority pod preemption by critical pod"
)
def test_critical_pod_preempts_lower_priority_pod(namespace: Namespace, slot_resource: NodeSlots) -> None:
    namespace.run(slot_resource.pod("ordinary", 10, slot_resource.high))
    critical = slot_resource.pod(f"critical-{namespace.name}", 10, "system-cluster-critical")
    system = Namespace(namespace.cluster, "kube-system")
    try:
        system.run(critical)
        namespace.wait_for_deletion(namespace.path("v1", "pods", "ordinary"))
    finally:
        system.api.delete(system.path_of(critical))


@pytest.mark.conformance(
    "[sig-scheduling] SchedulerPreemption PreemptionExecutionPath runs ReplicaSets to verify preemption running "
    "path"
)
def test_preemption_evicts_fewest_pods_and_replicasets_replace_them(
    namespace: Namespace, slot_resource: NodeSlots
) -> None:
    sizes = {"small": 2, "medium": 3, "kept": 5}
    for name, size in sizes.items():
        priority = slot_resource.high if name == "kept" else slot_resource.low
        template = slot_resource.pod(name, size, priority)["spec"]
        namespace.create(workload("ReplicaSet", name, template, replicas=1))

    def running(name: str) -> list[str]:
        return [
            pod["metadata"]["uid"] for pod in namespace.pods(app=name) if pod["status"]["phase"] == "Running"
        ]

    before = {name: eventually(lambda name=name: running(name), what=f"{name} to run") for name in sizes}
    namespace.run(slot_resource.pod("important", 5, slot_resource.high))
    for name in ("small", "medium"):
        eventually(
            lambda name=name: [pod["metadata"]["uid"] for pod in namespace.pods(app=name)],
            lambda actual, name=name: len(actual) == 1 and actual != before[name],
            what=f"another pod of {name}, which waits",
        )
        assert not running(name)
    assert running("kept") == before["kept"]
