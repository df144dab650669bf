"""Builds ResourceClaims and the pods that use them."""

from typing import Any

from control_plane.api.meta import Object
from control_plane.api.resource_claims import FINALIZER
from control_plane.api.resources import PODS, RESOURCE_CLAIMS
from tests.unit.control_plane.controller_manager.world import World

DEVICES: Object = {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}}
ALLOCATION: Object = {"devices": {"results": [{"request": "r", "driver": "d", "pool": "p", "device": "x"}]}}


def pod(world: World, name: str, *, node: str = "", **entry: str) -> Object:
    spec = {"resourceClaims": [{"name": "gpu", **entry}], "nodeName": node}
    return world.store(PODS, {"metadata": {"name": name, "namespace": "ns"}, "spec": spec, "status": {}})


def claim(world: World, name: str, *users: Object, **meta: Any) -> None:
    reserved = [
        {"resource": "pods", "name": user["metadata"]["name"], "uid": user["metadata"]["uid"]}
        for user in users
    ]
    world.store(
        RESOURCE_CLAIMS,
        {
            "metadata": {"name": name, "namespace": "ns", "finalizers": [FINALIZER], **meta},
            "spec": DEVICES,
            "status": {"allocation": ALLOCATION, "reservedFor": reserved},
        },
    )
