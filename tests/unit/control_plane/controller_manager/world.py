"""Runs a controller in one process, with an in-memory API server, informers and a fake clock.

Deleted pods stay terminating until the test removes them, as does any object with a finalizer.
"""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from typing import Any, Protocol, cast

from control_plane.api.errors import already_exists, conflict
from control_plane.api.meta import GroupVersionKind, Object, format_time, name_of, uid_of
from control_plane.api.patch import apply_merge_patch, apply_strategic_merge_patch
from control_plane.api.resources import EVENTS, PODS, GroupVersionResource
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import MERGE, STRATEGIC, Client, WatchEvent
from control_plane.controller_manager.context import ControllerContext, Options
from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.client.fake_server import FakeServer


class Runnable(Protocol):
    async def run(self) -> None: ...


class World(FakeServer):
    """``fail`` is called with the verb and resource, such as ``create pods``, and may raise."""

    def __init__(self, **options: Any) -> None:
        super().__init__()
        self.clock = FakeClock()
        client = cast(Client, self)
        informers = SharedInformerFactory(client, self.clock)
        self.context = ControllerContext(client, informers, self.clock, Options(**options))
        self._streams: dict[str, list[asyncio.Queue[WatchEvent]]] = defaultdict(list)

    @contextlib.asynccontextmanager
    async def running(self, build: Callable[[ControllerContext], Runnable]) -> AsyncIterator[None]:
        """The controller has reconciled everything once when the block begins."""
        controller = build(self.context)
        async with asyncio.TaskGroup() as group:
            parts = (self.context.informers, controller, *self.context.recorders)
            tasks = [group.create_task(part.run()) for part in parts]
            await self.clock.advance(0)
            try:
                yield
            finally:
                for task in tasks:
                    task.cancel()

    # --- what the test sees and does

    def all(self, resource: GroupVersionResource) -> list[Object]:
        return [obj for (kind, _, _), obj in self.objects.items() if kind == resource.resource]

    def names(self, resource: GroupVersionResource) -> list[str]:
        return sorted(name_of(obj) for obj in self.all(resource))

    def find(self, resource: GroupVersionResource, name: str, namespace: str = "ns") -> Object:
        return self.objects[resource.resource, namespace, name]

    def events(self) -> list[str]:
        return [str(event["reason"]) for event in self.all(EVENTS)]

    async def change(self, resource: GroupVersionResource, name: str, patch: Object) -> None:
        """Applies another client's change and processes its immediate effects."""
        existing = self.find(resource, name)
        self.store(resource, cast(Object, apply_merge_patch(existing, patch)))
        await self.clock.advance(0)

    async def delete_and_settle(self, resource: GroupVersionResource, name: str) -> None:
        self.remove(resource, name, "ns")
        await self.clock.advance(0)

    # --- the server

    def store(self, resource: GroupVersionResource, obj: Object, event: str = "MODIFIED") -> Object:
        self.version += 1
        stamped = {
            "uid": f"uid-{self.version}",
            "creationTimestamp": format_time(self.clock.now()),
            **obj["metadata"],
            "resourceVersion": str(self.version),
        }
        typed = {"apiVersion": resource.api_version, "kind": resource.kind}
        stored = {**typed, **obj, "metadata": stamped}
        self.objects[self._key(resource, stored)] = stored
        self._broadcast_watch_event(resource, WatchEvent(event, stored))
        return stored

    def remove(self, resource: GroupVersionResource, name: str, namespace: str) -> None:
        self.version += 1
        removed = self.objects.pop((resource.resource, namespace, name))
        last = {**removed, "metadata": {**removed["metadata"], "resourceVersion": str(self.version)}}
        self._broadcast_watch_event(resource, WatchEvent("DELETED", last))

    def _broadcast_watch_event(self, resource: GroupVersionResource, event: WatchEvent) -> None:
        for stream in self._streams[resource.resource]:
            stream.put_nowait(event)

    async def create(self, resource: GroupVersionResource, obj: Object, namespace: str = "") -> Object:
        self.fail(f"create {resource.resource}")
        meta = dict(obj["metadata"])
        if "generateName" in meta and "name" not in meta:
            meta["name"] = f"{meta['generateName']}{self.version}"
        created = {**obj, "metadata": meta}
        if resource == PODS:
            created["status"] = {"phase": "Pending"}
        if self._key(resource, created) in self.objects:
            raise already_exists(resource.resource, name_of(created))
        return self.store(resource, created, "ADDED")

    async def update(self, resource: GroupVersionResource, obj: Object, *, subresource: str = "") -> Object:
        self.fail(f"update {resource.resource}")
        return self._replace(resource, obj, status=subresource == "status")

    async def update_status(self, resource: GroupVersionResource, obj: Object) -> Object:
        self.fail(f"status {resource.resource}")
        return self._replace(resource, obj, status=True)

    def _replace(self, resource: GroupVersionResource, obj: Object, *, status: bool) -> Object:
        existing = self.objects[self._key(resource, obj)]
        if existing["metadata"]["resourceVersion"] != obj["metadata"].get("resourceVersion"):
            raise conflict(resource.resource, name_of(obj))
        spec_source = existing if status else obj
        status_source = obj if status else existing
        return self.store(
            resource,
            {**spec_source, "metadata": obj["metadata"], "status": status_source.get("status") or {}},
        )

    async def patch(
        self,
        resource: GroupVersionResource,
        name: str,
        patch: Any,
        namespace: str = "",
        *,
        patch_type: str = MERGE,
        **_: Any,
    ) -> Object:
        self.fail(f"patch {resource.resource}")
        existing = await self.get(resource, name, namespace)
        if patch_type == STRATEGIC:
            kind = GroupVersionKind(resource.group, resource.version, resource.kind)
            changed = apply_strategic_merge_patch(existing, patch, kind)
        else:
            changed = cast(Object, apply_merge_patch(existing, patch))
        if any(
            changed["metadata"].get(key) != existing["metadata"].get(key)
            for key in ("uid", "resourceVersion")
        ):
            raise conflict(resource.resource, name)
        return self._store_or_finalize_deletion(resource, changed)

    async def delete(
        self, resource: GroupVersionResource, name: str, namespace: str = "", *, uid: str = "", **_: Any
    ) -> Object:
        self.fail(f"delete {resource.resource}")
        existing = await self.get(resource, name, namespace)
        if uid and uid_of(existing) != uid:
            raise conflict(resource.resource, name)
        deleting = {"deletionTimestamp": format_time(self.clock.now()), **existing["metadata"]}
        if resource == PODS:
            return self.store(resource, {**existing, "metadata": deleting})
        return self._store_or_finalize_deletion(resource, {**existing, "metadata": deleting})

    def _store_or_finalize_deletion(self, resource: GroupVersionResource, obj: Object) -> Object:
        stored = self.store(resource, obj)
        if stored["metadata"].get("deletionTimestamp") and not stored["metadata"].get("finalizers"):
            self.remove(resource, name_of(stored), str(stored["metadata"].get("namespace") or ""))
        return stored

    async def watch(
        self, resource: GroupVersionResource, namespace: str = "", **_: Any
    ) -> AsyncIterator[WatchEvent]:
        stream: asyncio.Queue[WatchEvent] = asyncio.Queue()
        self._streams[resource.resource].append(stream)
        while True:
            yield await stream.get()
