"""A garbage collector with a fake API server."""

from typing import Any

from control_plane.api.errors import not_found
from control_plane.api.meta import Object, namespace_of
from control_plane.api.resources import PODS, GroupVersionResource
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import ObjectList
from control_plane.controller_manager.context import ControllerContext, Options
from control_plane.controller_manager.lifecycle import garbage_collector
from control_plane.lib.clock import FakeClock


class Server:
    """Serves reads from a table and records writes."""

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str], Object] = {}
        self.deleted: list[tuple[str, str]] = []
        self.patched: list[tuple[str, Any]] = []

    def put(self, resource: GroupVersionResource, obj: Object) -> Object:
        self.objects[resource.resource, obj["metadata"]["name"]] = obj
        return obj

    async def get(self, resource: GroupVersionResource, name: str, namespace: str = "") -> Object:
        stored = self.objects.get((resource.resource, name))
        if stored is None or stored["metadata"].get("namespace", namespace) != namespace:
            raise not_found(resource.resource, name)
        return stored

    async def list(self, resource: GroupVersionResource, namespace: str, **options: Any) -> ObjectList:
        items = [obj for (name, _), obj in self.objects.items() if name == resource.resource]
        return ObjectList([obj for obj in items if namespace in ("", namespace_of(obj))], "1", "")

    async def delete(
        self, resource: GroupVersionResource, name: str, namespace: str, **options: Any
    ) -> Object:
        self.deleted.append((name, options["propagation_policy"]))
        return {}

    async def patch(
        self, resource: GroupVersionResource, name: str, patch: Any, namespace: str = "", **options: str
    ) -> Object:
        self.patched.append((name, patch["metadata"]))
        return {}


class Cluster:
    """A garbage collector on a fake server. ``add`` simulates informer events."""

    def __init__(self) -> None:
        self.server = Server()
        client: Any = self.server
        clock = FakeClock()
        context = ControllerContext(client, SharedInformerFactory(client, clock), clock, Options())
        self.collector = garbage_collector.GarbageCollector(context)

    def add(
        self,
        name: str,
        *owners: Object,
        resource: GroupVersionResource = PODS,
        finalizers: tuple[str, ...] = (),
        deleting: bool = False,
        namespace: str = "ns",
    ) -> str:
        meta: Object = {"name": name, "namespace": namespace, "uid": f"uid-{name}", "resourceVersion": "1"}
        meta["ownerReferences"] = list(owners)
        meta["finalizers"] = list(finalizers)
        if deleting:
            meta["deletionTimestamp"] = "2026-01-01T00:00:00Z"
        obj = self.server.put(resource, {"metadata": meta})
        self.collector._on_object(resource, obj)
        return f"uid-{name}"


def owner_reference(name: str, *, blocks: bool = True, uid: str = "") -> Object:
    return {
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "name": name,
        "uid": uid or f"uid-{name}",
        "blockOwnerDeletion": blocks,
    }
