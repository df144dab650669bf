"""Tracks which group versions are served by aggregated API servers.

Source: k8s.io/kube-aggregator/pkg/apiserver (apiserver.go, handler_proxy.go).
"""

import asyncio
import base64
import logging
from collections.abc import Callable

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.apiserver.aggregator.priorities import GroupVersionPriority
from control_plane.apiserver.storage.interface import Event, Store
from control_plane.lib import tasks
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

PREFIX = "apiregistration.k8s.io/apiservices"
AVAILABLE = "Available"


class Remote(msgspec.Struct, frozen=True):
    """An APIService that is backed by a Service. ``available`` reflects its status."""

    name: str
    group: str
    version: str
    namespace: str
    service: str
    port: int
    ca_bundle: bytes
    insecure: bool
    group_priority: int
    version_priority: int
    available: bool

    @property
    def server_name(self) -> str:
        return f"{self.service}.{self.namespace}.svc"

    @property
    def path_prefix(self) -> str:
        """The URL path prefix that it serves."""
        return f"/apis/{self.group}/{self.version}" if self.group else f"/api/{self.version}"

    @property
    def priority(self) -> GroupVersionPriority:
        return GroupVersionPriority(self.group, self.version, self.group_priority, self.version_priority)


def available_condition(obj: Object) -> Object | None:
    for condition in (obj.get("status") or {}).get("conditions") or ():
        if condition.get("type") == AVAILABLE:
            return dict(condition)
    return None


def parse_remote(obj: Object) -> Remote | None:
    """Parses an APIService, or returns None for a local one."""
    spec = obj.get("spec") or {}
    service = spec.get("service")
    if service is None:
        return None
    condition = available_condition(obj)
    return Remote(
        name=meta.name_of(obj),
        group=spec.get("group") or "",
        version=spec.get("version") or "",
        namespace=service.get("namespace") or "",
        service=service.get("name") or "",
        port=int(service.get("port") or 443),
        ca_bundle=base64.b64decode(spec.get("caBundle") or ""),
        insecure=bool(spec.get("insecureSkipTLSVerify")),
        group_priority=int(spec.get("groupPriorityMinimum") or 0),
        version_priority=int(spec.get("versionPriority") or 0),
        available=condition is not None and condition.get("status") == "True",
    )


class Services:
    """The current APIServices from the watch cache. ``generation`` counts changes to ``remotes_by_gv``."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.remotes_by_gv: dict[tuple[str, str], Remote] = {}
        self.generation = 0
        self._remotes_by_name: dict[str, Remote] = {}
        self._callbacks: list[Callable[[str], None]] = []
        self._waiters: set[asyncio.Future[None]] = set()
        store.subscribe(PREFIX, self._on_event)

    def subscribe(self, callback: Callable[[str], None]) -> None:
        """Calls ``callback`` with the name of each existing or changed APIService, local ones included."""
        self._callbacks.append(callback)
        for entry in self.store.scan(PREFIX):
            callback(entry.name)

    async def wait_for_change(self, since: int, seconds: float, clock: Clock) -> None:
        """Waits until the generation differs from ``since``, or for at most ``seconds``."""
        if self.generation != since:
            return
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.add(waiter)
        try:
            await tasks.first(waiter, clock.sleep(seconds))
        finally:
            self._waiters.discard(waiter)

    def get(self, name: str) -> Object | None:
        entry = self.store.peek(PREFIX, "", name)
        return None if entry is None else entry.decode()

    def _on_event(self, event: Event) -> None:
        name = event.entry.name
        new_server = None if event.type == "DELETED" else parse_remote(event.entry.decode())
        if self._remotes_by_name.get(name) != new_server:
            self._remotes_by_name.pop(name, None)
            if new_server is not None:
                self._remotes_by_name[name] = new_server
            self.remotes_by_gv = {(item.group, item.version): item for item in self._remotes_by_name.values()}
            self.generation += 1
            for waiter in self._waiters:
                if not waiter.done():
                    waiter.set_result(None)
        for callback in self._callbacks:
            callback(name)
