"""Controllers do work in proportion to a change, and reach the same result as after a restart."""

import random
from collections import Counter

import pytest

from control_plane.api.resources import ENDPOINT_SLICES, ENDPOINTS, NODES, PODS, REPLICA_SETS, SERVICES
from control_plane.controller_manager.node import ttl
from control_plane.controller_manager.service import pod_endpoints
from control_plane.controller_manager.service.endpoint_slices import EndpointSliceController
from control_plane.controller_manager.service.endpoints import EndpointsController
from control_plane.controller_manager.workload import replicaset
from tests.support import builders
from tests.unit.control_plane.controller_manager.world import World

CONTROLLERS = [(EndpointSliceController, ENDPOINT_SLICES), (EndpointsController, ENDPOINTS)]


def pod(number, app="web", ready=True, subnet=0):
    name, status = f"p{number}", {"phase": "Running", "podIP": f"10.0.{subnet}.{number}"}
    return builders.pod(
        name, "ns", name, labels={"app": app}, nodeName=f"n{number % 2}", ready=ready, status=status
    )


def node(number, zone="a"):
    return {"metadata": {"name": f"n{number}", "uid": f"n{number}", "labels": {pod_endpoints.ZONE: zone}}}


def service(app="web", distribution=None):
    spec = {"selector": {"app": app}, "ports": [{"port": 80}], "trafficDistribution": distribution}
    return {"metadata": {"name": "web", "namespace": "ns", "uid": "web"}, "spec": spec}


def make_world():
    world = World()
    for resource, items in (
        (NODES, map(node, range(2))),
        (PODS, map(pod, range(6))),
        (SERVICES, [service()]),
    ):
        for item in items:
            world.store(resource, item)
    return world


def published_endpoints(world, resource):
    (item,) = world.all(resource)
    return sorted(item.get("endpoints") or item.get("subsets") or [], key=str)


@pytest.mark.parametrize(("controller", "resource"), CONTROLLERS)
async def test_endpoints_after_random_changes_equal_those_computed_from_scratch(controller, resource):
    world, rng = make_world(), random.Random(1)
    async with world.running(controller):
        for _ in range(60):
            for kind in rng.choices(("pod", "node", "service", "delete"), (8, 2, 1, 2), k=2):
                app = rng.choice(("web", "web", "other"))
                if kind == "pod":
                    world.store(PODS, pod(rng.randrange(6), app, rng.random() < 0.7, rng.randrange(2)))
                elif kind == "node":
                    world.store(NODES, node(rng.randrange(2), rng.choice("ab")))
                elif kind == "service":
                    world.store(SERVICES, service(app, rng.choice((None, "PreferSameZone"))))
                elif names := world.names(victim := rng.choice((PODS, PODS, NODES))):
                    world.remove(victim, rng.choice(names), "ns" if victim == PODS else "")
            await world.clock.advance(0)
            restarted = World()
            for source in (NODES, PODS, SERVICES):
                for item in world.all(source):
                    restarted.store(source, item)
            async with restarted.running(controller):
                assert published_endpoints(world, resource) == published_endpoints(restarted, resource)


@pytest.mark.parametrize(("controller", "resource"), CONTROLLERS)
async def test_pod_change_recomputes_only_that_pods_endpoint(controller, resource, monkeypatch):
    world, calls, ports_for = make_world(), [], pod_endpoints.ports_for
    async with world.running(controller):
        before = published_endpoints(world, resource)
        monkeypatch.setattr(pod_endpoints, "ports_for", lambda *args: calls.append(args) or ports_for(*args))
        await world.change(PODS, "p3", pod(3, ready=False))
        assert published_endpoints(world, resource) != before
    assert len(calls) == 1


async def test_pods_that_become_ready_together_cause_one_replica_set_status_update():
    world, requests, labels = World(), [], {"app": "web"}
    world.fail = requests.append
    template = {"metadata": {"labels": labels}, "spec": {}}
    spec = {"replicas": 5, "selector": {"matchLabels": labels}, "template": template}
    world.store(REPLICA_SETS, {"metadata": {"name": "web", "namespace": "ns"}, "spec": spec})
    async with world.running(lambda context: replicaset.ReplicaSetController(context, REPLICA_SETS, "rs")):
        await world.clock.advance(0)
        *first, last = world.names(PODS)
        for name in first:
            await world.change(PODS, name, {"status": pod(0)["status"]})
        await world.clock.advance(replicaset.STATUS_BATCH_PERIOD)
        assert requests.count("status replicasets") == 2
        await world.change(PODS, last, {"status": pod(0)["status"]})
        assert world.find(REPLICA_SETS, "web")["status"]["readyReplicas"] == 5


def world_with_replica_set(replicas):
    world, labels = World(), {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {}}
    spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
    world.store(REPLICA_SETS, {"metadata": {"name": "web", "namespace": "ns"}, "spec": spec})
    return world


def replica_set_controller(context):
    return replicaset.ReplicaSetController(context, REPLICA_SETS, "rs")


async def test_bindings_and_status_updates_do_not_interrupt_replica_set_status_batching():
    world = world_with_replica_set(5)
    async with world.running(replica_set_controller):
        await world.clock.advance(0)
        first, second, *_ = world.names(PODS)
        await world.change(PODS, first, {"status": pod(0)["status"]})
        zone = {"labels": {"topology.kubernetes.io/zone": "a"}}
        await world.change(PODS, second, {"metadata": zone, "spec": {"nodeName": "n1"}})
        await world.change(REPLICA_SETS, "web", {"status": {"fullyLabeledReplicas": 4}})
        assert "readyReplicas" not in world.find(REPLICA_SETS, "web")["status"]
        await world.clock.advance(replicaset.STATUS_BATCH_PERIOD)
        assert world.find(REPLICA_SETS, "web")["status"]["readyReplicas"] == 1


@pytest.mark.parametrize("verb", ["create", "delete"])
@pytest.mark.parametrize("seconds", [0.5, pytest.param(10, id="slow-webhook")])
async def test_replica_set_limits_its_concurrent_pod_requests(verb, seconds, monkeypatch):
    world, started = world_with_replica_set(100), Counter()
    send = getattr(world, verb)

    async def send_slowly(resource, *arguments, **options):
        if resource == PODS:
            started[world.clock.monotonic()] += 1
            await world.clock.sleep(seconds)
        return await send(resource, *arguments, **options)

    monkeypatch.setattr(world, verb, send_slowly)
    async with world.running(replica_set_controller):
        for replicas in (100, 0):
            await world.change(REPLICA_SETS, "web", {"spec": {"replicas": replicas}})
            for _ in range(90):
                await world.clock.advance(1)
    assert (started.total(), max(started.values())) == (100, 8)


async def test_growing_cluster_changes_a_nodes_ttl_with_its_next_update():
    world = World()
    for number in range(100):
        world.store(NODES, {"metadata": {"name": f"n{number}"}})
    async with world.running(ttl.TtlController):
        for name in ("new", "n0"):
            for _ in range(10):
                await world.clock.settle()
            world.store(NODES, {"metadata": {"name": name, "annotations": {ttl.ANNOTATION: "0"}}})
        for _ in range(10):
            await world.clock.settle()
    seconds = Counter(node["metadata"]["annotations"][ttl.ANNOTATION] for node in world.all(NODES))
    assert seconds == {"0": 99, "15": 2}
