"""The scheduler's accounting ends up correct despite node and pod churn and random API errors."""

import random

import pytest

from control_plane.api.errors import StatusError
from control_plane.client.rest import Unavailable
from tests.unit.control_plane.scheduler.cluster import Cluster, running_scheduler

CPUS = 4


class Chaos:
    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.cluster = Cluster()
        self.cluster.fail = self.fail
        self.faults_disabled = False
        self.created_count = 0

    def fail(self, call: str) -> None:
        """Fails a quarter of the requests. Some of the others arrive after their pod is gone."""
        if self.faults_disabled or call in ("list", "watch", "get"):
            return
        verb, _, name = call.partition(" ")
        if verb == "bind" and self.rng.random() < 0.1:
            self.cluster.finish(name)
        elif self.rng.random() < 0.25:
            raise self.rng.choice([StatusError(500, "InternalError", "no leader"), Unavailable("no answer")])

    def names(self, kind: str) -> list[str]:
        return [name for resource, _, name in self.cluster.objects if resource == kind]

    def random_event(self) -> None:
        event = self.rng.random()
        pods, nodes = self.names("pods"), self.names("nodes")
        if event < 0.55:
            self.created_count += 1
            grace = self.rng.choice([0, 0, 30])
            cpu, priority = str(self.rng.randrange(1, 4)), self.rng.choice([-5, 0, 0, 10])
            self.cluster.pod(
                f"p{self.created_count}", cpu=cpu, priority=priority, terminationGracePeriodSeconds=grace
            )
        elif event < 0.75 and pods:
            self.cluster.finish(self.rng.choice(pods))
        elif event < 0.85 and nodes:
            self.cluster.remove_node(self.rng.choice(nodes))
        else:
            self.cluster.node(f"n{self.rng.randrange(4)}", cpu=str(CPUS))

    def end(self) -> None:
        """Acts as if kubelets stopped terminating pods, and pods of deleted nodes were garbage collected."""
        nodes = self.names("nodes")
        for name in self.names("pods"):
            pod = self.cluster.get_pod(name)
            node_name = pod["spec"].get("nodeName")
            if "deletionTimestamp" in pod["metadata"] or (node_name and node_name not in nodes):
                self.cluster.finish(name)

    def requested_cpu_by_node(self) -> dict[str, int]:
        """The millicores of the pods on each node, according to the API server."""
        requested = dict.fromkeys(self.names("nodes"), 0)
        for name in self.names("pods"):
            spec = self.cluster.get_pod(name)["spec"]
            if spec.get("nodeName"):
                requested[spec["nodeName"]] += 1000 * int(
                    spec["containers"][0]["resources"]["requests"]["cpu"]
                )
        return requested


@pytest.mark.parametrize("seed", range(12))
async def test_chaos_overcommits_no_node_and_loses_no_pod(seed: int) -> None:
    chaos = Chaos(seed)
    clock = chaos.cluster.clock
    async with running_scheduler(chaos.cluster) as scheduler:
        for _ in range(60):
            chaos.random_event()
            if chaos.rng.random() < 0.4:
                await clock.advance(chaos.rng.choice([0.1, 1.0, 5.0]))
        chaos.faults_disabled = True
        for _ in range(4):
            await clock.advance(21)
            chaos.end()
        await clock.advance(21)
        requested = chaos.requested_cpu_by_node()
        assert all(used <= 1000 * CPUS for used in requested.values())
        table = scheduler.table
        assert {
            name: int(table.requested_resources["cpu"][row]) for name, row in table.row_by_node_name.items()
        } == requested
        waiting = [chaos.cluster.get_pod(name) for name in chaos.names("pods")]
        free = max((1000 * CPUS - used for used in requested.values()), default=0)
        for pod in waiting:
            if not pod["spec"].get("nodeName"):
                pod_cpu = 1000 * int(pod["spec"]["containers"][0]["resources"]["requests"]["cpu"])
                assert pod_cpu > free, pod["metadata"]["name"]
                assert chaos.cluster.scheduled_condition(pod["metadata"]["name"])["reason"] == "Unschedulable"
        assert len(scheduler.queue) == sum(not pod["spec"].get("nodeName") for pod in waiting)
