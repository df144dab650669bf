"""Builds PVCs, and test clusters that hold them."""

from control_plane.api.resources import EVENTS
from tests.unit.control_plane.controller_manager.world import World

REFERENCE = {"namespace": "ns", "name": "p-data", "uid": "pvc-uid"}


def pvc(**spec):
    defaults = {"resources": {"requests": {"storage": "1Gi"}}, "accessModes": ["ReadWriteOnce"]}
    return {"metadata": dict(REFERENCE), "spec": defaults | spec}


def world_with(*objects):
    world = World()
    for resource, obj in objects:
        world.store(resource, obj)
    return world


def event_messages(world, reason):
    return [event["message"] for event in world.all(EVENTS) if event["reason"] == reason]
