"""Stores devices, taint rules and the pods that use them."""

from typing import Any

from control_plane.api.meta import Object, format_time
from control_plane.api.resources import DEVICE_TAINT_RULES, PODS, RESOURCE_CLAIMS, RESOURCE_SLICES
from tests.unit.control_plane.controller_manager.world import World


def store_pod(world: World, name: str = "p", **status: Any) -> None:
    spec = {"resourceClaims": [{"name": "gpu", "resourceClaimName": "c"}], "nodeName": "n"}
    if status:
        del spec["resourceClaims"]
    stored = world.store(
        PODS, {"metadata": {"name": name, "namespace": "ns"}, "spec": spec, "status": status}
    )
    user = {"resource": "pods", "name": name, "uid": stored["metadata"]["uid"]}
    owner = {"apiVersion": "v1", "kind": "Pod", "name": name, "uid": user["uid"], "controller": True}
    store_resource_claim(world, user, ownerReferences=[owner])


def store_resource_claim(
    world: World, *users: Object, tolerations: list[Object] | None = None, **meta: Any
) -> None:
    result = {"request": "r", "driver": "d", "pool": "p", "device": "x", "tolerations": tolerations or []}
    status = {"allocation": {"devices": {"results": [result]}}, "reservedFor": list(users)}
    world.store(RESOURCE_CLAIMS, {"metadata": {"name": "c", "namespace": "ns", **meta}, "status": status})


def store_resource_slice(world: World, *taints: Object, name: str = "s", generation: int = 1) -> None:
    spec = {
        "driver": "d",
        "pool": {"name": "p", "generation": generation, "resourceSliceCount": 1},
        "devices": [{"name": "x", "taints": list(taints)}],
    }
    world.store(RESOURCE_SLICES, {"metadata": {"name": name}, "spec": spec})


def store_taint_rule(world: World, effect: str = "NoExecute", **selector: str) -> None:
    taint = {"key": "broken", "effect": effect, "timeAdded": format_time(world.clock.now())}
    spec = {"deviceSelector": selector or {"driver": "d"}, "taint": taint}
    world.store(DEVICE_TAINT_RULES, {"metadata": {"name": "r", "generation": 1}, "spec": spec})
