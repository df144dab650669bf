"""The API clients of the components. That of the component under test can delay what it receives."""

import asyncio
import contextlib
import functools
import re
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import msgspec

from control_plane.api.errors import StatusError
from control_plane.client.rest import Client

_PATH = re.compile(r"/(?:api|apis/[^/]+)/[^/]+/(?:namespaces/([^/]+)/(?!status$|finalize$))?([^?]+)")


class Call(NamedTuple):
    method: str
    namespace: str
    resource: str
    name: str
    subresource: str
    body: dict

    @classmethod
    def parse(cls, method: str, path: str, body: bytes | None) -> Call:
        match = _PATH.match(path)
        namespace, rest = match.groups("") if match else ("", "discovery")
        resource, name, subresource = [*rest.split("/", 2), "", ""][:3]
        decoded = msgspec.json.decode(body) if body else {}
        return cls(
            method, namespace, resource, name, subresource, decoded if isinstance(decoded, dict) else {}
        )

    @property
    def kind(self) -> str:
        """Such as `PUT jobs/status`."""
        return f"{self.method} {self.resource}/{self.subresource}".rstrip("/")

    def __str__(self) -> str:
        return f"{self.kind} {self.name}".rstrip()


class QuietClient(Client):
    """Drops Events. No component reads them, and they would be a third of a case's cost."""

    async def raw(self, method, path, **options):
        if method in ("POST", "PATCH") and re.search("/events(/|$)", path):
            return options["body"]
        return await self.send(method, path, **options)

    async def send(self, method, path, **options):
        return await super().raw(method, path, **options)


class DelayingClient(QuietClient):
    """Can hold back and expire its watches."""

    def __init__(self, *args, **kwargs) -> None:
        super().__init__(*args, **kwargs)
        #: The UIDs in all responses and events so far.
        self.seen_uids: set[str] = set()
        self.watches: dict[asyncio.Queue, str] = {}
        self._events_held_until: dict[str, float] = {}
        self._lists_held_until: dict[str, float] = {}

    def hold_events(self, resource: str, seconds: float) -> None:
        self._events_held_until[resource] = time.monotonic() + seconds

    def hold_lists(self, resource: str, seconds: float) -> None:
        """The API server lists at once, but the response arrives late."""
        self._lists_held_until[resource] = time.monotonic() + seconds

    def expire_watches(self, resource: str) -> None:
        """Drops the undelivered events, and ends the watches as too old."""
        self._events_held_until.pop(resource, None)
        for events, watched in self.watches.items():
            if watched == resource:
                while not events.empty():
                    events.get_nowait()
                events.put_nowait(StatusError(410, "Expired", "too old resource version"))

    async def send(self, method, path, **options):
        data = await super().send(method, path, **options)
        if method == "GET" and self._lists_held_until:
            await _sleep_until(self._lists_held_until.get(path.rpartition("/")[2], 0))
        return data

    async def watch(self, resource, *args, **options):
        events: asyncio.Queue = asyncio.Queue()
        source = super().watch(resource, *args, **options)

        async def receive() -> None:
            try:
                async with contextlib.aclosing(source):
                    async for event in source:
                        events.put_nowait(event)
                events.put_nowait(None)
            except Exception as error:
                events.put_nowait(error)

        receiver = asyncio.create_task(receive())
        self.watches[events] = resource.resource
        try:
            while True:
                event = await events.get()
                while time.monotonic() < self._events_held_until.get(resource.resource, 0):
                    await asyncio.sleep(0.25)
                    if resource.resource not in self._events_held_until:  # The watch has expired.
                        event = await events.get()
                if event is None:
                    return
                if isinstance(event, Exception):
                    raise event
                self.seen_uids.add(event.object["metadata"].get("uid"))
                yield event
        finally:
            del self.watches[events]
            receiver.cancel()


class SubjectClient(DelayingClient):
    """The client of one run of the component under test. `intercept` gets each call, and sends it."""

    intercept: Callable[[SubjectClient, Call, Callable[[], Awaitable[bytes]]], Awaitable[bytes]]
    is_dead = False

    async def send(self, method, path, **options):
        await self._hang_if_dead()
        call = Call.parse(method, path, options.get("body"))
        try:
            data = await self.intercept(self, call, functools.partial(super().send, method, path, **options))
        finally:
            if not asyncio.current_task().cancelling():
                await self._hang_if_dead()
        self.seen_uids.update(uid.decode() for uid in re.findall(rb'"uid":"([^"]+)"', data))
        return data

    async def _hang_if_dead(self) -> None:
        """A killed process cannot clean up, but cancelled tasks can."""
        if self.is_dead:
            await asyncio.Event().wait()


async def _sleep_until(moment: float) -> None:
    if moment > time.monotonic():
        await asyncio.sleep(moment - time.monotonic())
