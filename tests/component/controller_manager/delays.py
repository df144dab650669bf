"""Runs controllers in the test's process, with a client whose requests and watches the test can hold up."""

import asyncio
import contextlib
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, name_of, namespace_of
from control_plane.api.resources import NAMESPACES, PODS, SERVICE_ACCOUNTS, GroupVersionResource
from control_plane.client.config import ClientConfig
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client, ObjectList, WatchEvent
from control_plane.controller_manager.app import run_controllers
from control_plane.controller_manager.context import Options
from control_plane.lib import tasks
from control_plane.lib.clock import Clock, RealClock
from tests.support.waiting import wait_until


class DelayedClient(Client):
    """Logs each request as ``METHOD path code`` in ``requests``."""

    def __init__(self, config: ClientConfig) -> None:
        super().__init__(config, "controllers")
        self.requests: list[str] = []
        self._actions: dict[str, Callable[[], Awaitable[object]]] = {}
        self._gates: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._expiries: dict[str, asyncio.Event] = defaultdict(asyncio.Event)

    def before(self, pattern: str, action: Callable[[], Awaitable[object]]) -> None:
        """Runs ``action`` before the first request whose ``METHOD path`` matches."""
        self._actions[pattern] = action

    def sent(self, pattern: str) -> list[str]:
        return [request for request in self.requests if re.search(pattern, request)]

    def held(self, resource: GroupVersionResource) -> asyncio.Lock:
        """Within this context, the events and lists of the resource do not arrive."""
        return self._gates[resource.resource]

    async def expire_watch(self, resource: GroupVersionResource) -> None:
        """Ends the watch as too old, losing its undelivered events, and waits until a list is on its way."""
        await wait_until(lambda: resource.resource in self._expiries)
        pattern = f"GET {resource.path()} "
        list_count = len(self.sent(pattern))
        self._expiries.pop(resource.resource).set()
        await wait_until(lambda: len(self.sent(pattern)) > list_count)

    async def raw(self, method: str, path: str, **options: Any) -> bytes:
        request = f"{method} {path}"
        for pattern in [pattern for pattern in self._actions if re.search(pattern, request)]:
            await self._actions.pop(pattern)()
        try:
            body = await super().raw(method, path, **options)
        except StatusError as error:
            self.requests.append(f"{request} {error.code}")
            raise
        self.requests.append(f"{request} 200")
        return body

    async def list(self, resource: GroupVersionResource, *args: Any, **options: Any) -> ObjectList:
        result = await super().list(resource, *args, **options)
        async with self.held(resource):
            return result

    async def watch(
        self, resource: GroupVersionResource, *args: Any, **options: Any
    ) -> AsyncIterator[WatchEvent]:
        expiry = self._expiries[resource.resource]
        arrived: asyncio.Queue[WatchEvent | Exception | None] = asyncio.Queue()
        events = super().watch(resource, *args, **options)

        async def forward() -> None:
            try:
                async for event in events:
                    async with self.held(resource):
                        arrived.put_nowait(event)
            except Exception as error:
                arrived.put_nowait(error)
            arrived.put_nowait(None)

        async def expire() -> None:
            await expiry.wait()
            arrived.put_nowait(StatusError(410, "Expired", "too old resource version"))

        running = [asyncio.create_task(forward()), asyncio.create_task(expire())]
        try:
            while (item := await arrived.get()) is not None:
                if isinstance(item, Exception):
                    raise item
                yield item
        finally:
            await tasks.stop(*running)
            await events.aclose()


class Scene:
    """One test's namespace. ``user`` is the test's client, and ``client`` that of the controllers."""

    def __init__(self, user: Client, client: DelayedClient, namespace: str) -> None:
        self.user, self.client, self.namespace = user, client, namespace

    async def prepare(self) -> None:
        await self.user.create(NAMESPACES, {"metadata": {"name": self.namespace}})
        await self.create(SERVICE_ACCOUNTS, {"metadata": {"name": "default"}})

    @contextlib.asynccontextmanager
    async def running(
        self, *controllers: str, clock: Clock | None = None, **options: Any
    ) -> AsyncIterator[None]:
        clock = clock or RealClock()
        self.informers = SharedInformerFactory(self.client, clock)
        names = tuple(f"{name}-controller" for name in controllers)
        work = run_controllers(self.client, names, Options(**options), clock=clock, informers=self.informers)
        running = [asyncio.create_task(work), asyncio.create_task(self.informers.run())]
        try:
            yield
        finally:
            await tasks.stop(*running)

    async def create(self, resource: GroupVersionResource, obj: Object) -> Object:
        namespace = self.namespace if resource.namespaced else ""
        metadata = {**obj["metadata"], "namespace": namespace}
        return await self.user.create(resource, {**obj, "metadata": metadata})

    async def recreate(self, resource: GroupVersionResource, obj: Object) -> Object:
        await self.user.delete(
            resource, name_of(obj), self.namespace, propagation_policy="Background", grace_period_seconds=0
        )
        return await self.create(resource, obj)

    async def get(self, resource: GroupVersionResource, name: str) -> Object:
        return await self.user.get(resource, name, self.namespace)

    async def all(self, resource: GroupVersionResource, selector: str = "") -> list[Object]:
        return (await self.user.list(resource, self.namespace, label_selector=selector)).items

    async def end_pod(self, pod: Object) -> None:
        patch = {"status": {"phase": "Succeeded"}}
        await self.user.patch(PODS, name_of(pod), patch, namespace_of(pod), subresource="status")


async def until(probe: Callable[[], Awaitable[Any]], check: Callable[[Any], object] = bool) -> Any:
    """Returns the first result of ``probe`` that passes ``check``."""
    started_at = asyncio.get_running_loop().time()
    while not check(result := await probe()):
        assert asyncio.get_running_loop().time() < started_at + 60, f"last seen: {result!r:.2000}"
        await asyncio.sleep(0.05)
    return result
