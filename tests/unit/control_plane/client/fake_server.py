"""An API server of dicts with resource versions and optimistic locking, for tests of clients."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

from control_plane.api.errors import StatusError, already_exists, conflict, not_found
from control_plane.api.meta import Object, key_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client.rest import ObjectList, Unavailable, WatchEvent


class FakeServer:
    """``fail`` is called before each request and may raise."""

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str, str], Object] = {}
        self.version = 10
        self.fail: Callable[[str], None] = lambda _: None
        self.lists = 0
        self.watchers: list[asyncio.Queue[WatchEvent | Exception]] = []

    def _key(self, resource: GroupVersionResource, obj: Object) -> tuple[str, str, str]:
        key = key_of(obj)
        return resource.resource, key.namespace, key.name

    def store(self, resource: GroupVersionResource, obj: Object, event: str = "MODIFIED") -> Object:
        self.version += 1
        stored = {**obj, "metadata": {**obj["metadata"], "resourceVersion": str(self.version)}}
        self.objects[self._key(resource, stored)] = stored
        self.send_event(WatchEvent(event, stored))
        return stored

    def remove(self, resource: GroupVersionResource, name: str, namespace: str) -> None:
        self.version += 1
        removed = self.objects.pop((resource.resource, namespace, name))
        last = {**removed, "metadata": {**removed["metadata"], "resourceVersion": str(self.version)}}
        self.send_event(WatchEvent("DELETED", last))

    def send_event(self, event: WatchEvent | Exception) -> None:
        for watcher in self.watchers:
            watcher.put_nowait(event)

    async def get(
        self, resource: GroupVersionResource, name: str, namespace: str = "", *, subresource: str = ""
    ) -> Object:
        self.fail("get")
        try:
            return self.objects[resource.resource, namespace, name]
        except KeyError:
            raise not_found(resource.resource, name) from None

    async def create(self, resource: GroupVersionResource, obj: Object, namespace: str = "") -> Object:
        self.fail("create")
        if self._key(resource, obj) in self.objects:
            raise already_exists(resource.resource, obj["metadata"]["name"])
        return self.store(resource, obj, "ADDED")

    async def update(self, resource: GroupVersionResource, obj: Object) -> Object:
        self.fail("update")
        existing = self.objects.get(self._key(resource, obj))
        if existing is None:
            raise not_found(resource.resource, obj["metadata"]["name"])
        if existing["metadata"]["resourceVersion"] != obj["metadata"].get("resourceVersion"):
            raise conflict(resource.resource, obj["metadata"]["name"])
        return self.store(resource, obj)

    async def patch(
        self, resource: GroupVersionResource, name: str, patch: Any, namespace: str = ""
    ) -> Object:
        self.fail("patch")
        return self.store(resource, {**await self.get(resource, name, namespace), **patch})

    async def list(self, resource: GroupVersionResource, namespace: str = "", **_: Any) -> ObjectList:
        self.fail("list")
        self.lists += 1
        items = [dict(obj) for (kind, _ns, _n), obj in self.objects.items() if kind == resource.resource]
        return ObjectList(items, str(self.version))

    async def watch(
        self, resource: GroupVersionResource, namespace: str = "", **_: Any
    ) -> AsyncIterator[WatchEvent]:
        self.fail("watch")
        queue: asyncio.Queue[WatchEvent | Exception] = asyncio.Queue()
        self.watchers.append(queue)
        try:
            while True:
                event = await queue.get()
                if isinstance(event, Exception):
                    raise event
                yield event
        finally:
            self.watchers.remove(queue)


def expired_error() -> StatusError:
    return StatusError(410, "Expired", "too old resource version")


def unavailable_error() -> Unavailable:
    return Unavailable("connection refused")
