"""HTTP clients that record each request and each watch in the history. They never retry a request."""

import asyncio
import contextlib
import json
import random
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from typing import Any

import httpx

from tests.chaos.history import Event, History, Operation, Outcome, Stream

type Object = dict[str, Any]

#: Like client-go, the clients notice a connection whose peer has disappeared.
_KEEPALIVE = [
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 4),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 2),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 4),
]
_METHODS = {"get": "GET", "create": "POST", "update": "PUT", "patch": "PATCH", "delete": "DELETE"}
_CONNECTION_ERRORS = (httpx.TransportError, ssl.SSLError, TimeoutError)


def resource_version_of(obj: Object) -> int:
    return int(obj.get("metadata", {}).get("resourceVersion") or 0)


def outcome_for_status(status: int) -> Outcome:
    if status < 300:
        return "ok"
    if status >= 500:
        return "unknown"
    return {404: "not-found", 409: "conflict"}.get(status, "rejected")


class Server:
    """One API server, or the load balancer in front of all."""

    def __init__(self, name: str, url: str, tls: ssl.SSLContext, history: History) -> None:
        self.name = name
        self._history = history
        limits = httpx.Limits(max_connections=None, max_keepalive_connections=20)
        transport = httpx.AsyncHTTPTransport(verify=tls, socket_options=_KEEPALIVE, limits=limits)
        self.http = httpx.AsyncClient(base_url=url, transport=transport, trust_env=False)

    async def request(
        self, verb: str, collection: str, name: str = "", body: Object | None = None, *, timeout: float = 15
    ) -> tuple[Outcome, Object]:
        """Returns the outcome and, if that is ``ok``, the response."""
        payload = body or {}
        operation = Operation(
            resource=collection,
            key=name,
            verb=verb,
            server=self.name,
            start=time.time(),
            end=time.time(),
            outcome="unknown",  # Also if this task is cancelled.
            expected=resource_version_of(
                {"metadata": payload.get("preconditions") or payload.get("metadata", {})}
            ),
            value=payload.get("data", {}).get("value", ""),
        )
        self._history.operations.append(operation)
        path = f"{collection}/{name}" if name and verb != "create" else collection
        headers = {"Content-Type": "application/merge-patch+json"} if verb == "patch" else {}
        try:
            response = await self.http.request(
                _METHODS[verb], path, json=body, headers=headers, timeout=timeout
            )
            operation.outcome = outcome_for_status(response.status_code)
        except httpx.ConnectError, httpx.ConnectTimeout:
            operation.outcome = "rejected"
        except _CONNECTION_ERRORS:
            operation.outcome = "unknown"
        operation.end = time.time()
        if operation.outcome != "ok":
            return operation.outcome, {}
        obj = response.json()
        operation.version = resource_version_of(obj)
        operation.value = obj.get("data", {}).get("value", "")
        return "ok", obj

    async def is_ready(self) -> bool:
        try:
            return (await self.http.get("/readyz", timeout=10)).status_code == 200
        except _CONNECTION_ERRORS:
            return False

    async def get(self, collection: str, name: str = "", *, timeout: float = 15) -> Object:
        """Returns the object or list, or an empty dict if the request failed."""
        return (await self.request("get", collection, name, timeout=timeout))[1]


class Watcher:
    """Follows a collection like an informer: it resumes on any server, and lists only if it has to."""

    def __init__(
        self,
        collection: str,
        servers: Sequence[Server],
        history: History,
        summarize: Callable[[Object], Object] = lambda _: {},
    ) -> None:
        self.collection = collection
        #: The latest summary of each object.
        self.objects: dict[str, Object] = {}
        self.version = 0
        self._servers = servers
        self._summarize = summarize
        self._listed_events: list[Event] | None = None
        self._streams: list[Stream] = []
        history.watchers.append(self._streams)

    async def has_started(self) -> bool:
        return bool(self._streams)

    async def run(self, rng: random.Random) -> None:
        expired = 0
        while True:
            server = rng.choice(self._servers)
            # A server that has just started lacks the older events, but another one may have them.
            if not self.version or expired >= 2 * len(self._servers):
                expired = 0 if await self._relist(server) else expired
            with contextlib.suppress(*_CONNECTION_ERRORS):
                if self.version:
                    expired = expired + 1 if await self._record_watch(server) == 410 else 0
            await asyncio.sleep(0.3)

    async def _relist(self, server: Server) -> bool:
        if listing := await server.get(self.collection):
            self._listed_events = [self._to_event("ADDED", item) for item in listing["items"]]
            self.objects = {event.name: event.fields for event in self._listed_events}
            self.version = resource_version_of(listing)
        return bool(listing)

    def _to_event(self, kind: str, obj: Object) -> Event:
        fields = {} if kind == "BOOKMARK" else self._summarize(obj)
        return Event(kind, obj["metadata"].get("name", ""), resource_version_of(obj), fields, time.time())

    async def _record_watch(self, server: Server) -> int:
        """Records one stream, and returns the status code with which it ended."""
        query = {"watch": "1", "resourceVersion": self.version, "allowWatchBookmarks": "true"}
        request = server.http.build_request(
            "GET", self.collection, params=query, timeout=httpx.Timeout(5, read=None)
        )
        async with asyncio.timeout(10):
            response = await server.http.send(request, stream=True)
        async with contextlib.aclosing(response):
            if response.status_code != 200:
                return response.status_code
            stream = Stream(
                resource=self.collection,
                server=server.name,
                version=self.version,
                start=time.time(),
                listed=self._listed_events,
            )
            self._listed_events = None
            self._streams.append(stream)
            try:
                return await self._read_stream(response, stream)
            finally:
                stream.end = time.time()

    async def _read_stream(self, response: httpx.Response, stream: Stream) -> int:
        pending = b""
        async for chunk in response.aiter_bytes():
            *lines, pending = (pending + chunk).split(b"\n")
            for message in map(json.loads, lines):
                if message["type"] == "ERROR":
                    return int(message["object"]["code"])
                event = self._to_event(message["type"], message["object"])
                stream.events.append(event)
                self.version = event.version
                if event.type == "DELETED":
                    self.objects.pop(event.name, None)
                elif event.type != "BOOKMARK":
                    self.objects[event.name] = event.fields
        return 200
