"""The inputs that BGP and VRRP share: LoadBalancer Services, endpoints and kube-proxy's health."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import ENDPOINT_SLICES, SERVICES
from control_plane.client.informer import SharedInformerFactory
from control_plane.lib.clock import Clock
from control_plane.node.network import vrrp

log = logging.getLogger(__name__)

_CHECK_SECONDS = 1.0
_CHECK_TIMEOUT = 2.0


class Services:
    """Watches LoadBalancer Services and their EndpointSlices, and calls ``changed`` on updates."""

    def __init__(self, informers: SharedInformerFactory, changed: Callable[[], None]) -> None:
        self._changed = changed
        self._services = informers.informer(SERVICES, transform=_slim_service)
        self._slices = informers.informer(
            ENDPOINT_SLICES, label_selector="!service.kubernetes.io/headless", transform=_slim_slice
        )
        self._slices.add_index("service", _service_of)
        self._services.add_handler(
            on_add=self._service_changed,
            on_update=self._service_changed,
            on_delete=self._service_changed,
        )
        self._slices.on_change(self._slice_changed)

    async def wait_for_sync(self) -> None:
        await self._services.wait_for_sync()
        await self._slices.wait_for_sync()

    def now(self) -> tuple[list[Object], Mapping[str, Sequence[Object]]]:
        """The Services, and by ``namespace/name`` the EndpointSlices of those whose traffic stays local."""
        services = [one for one in self._services.lister.list() if vrrp.is_load_balancer(one)]
        return services, {
            str(key): self._slices.lister.by_index("service", str(key))
            for key in map(meta.key_of, filter(vrrp.is_local, services))
        }

    def _service_changed(self, *versions: Object) -> None:
        """Reports a change only for LoadBalancer Services."""
        if any(vrrp.is_load_balancer(service) for service in versions):
            self._changed()

    def _slice_changed(self, item: Object) -> None:
        for name in _service_of(item):
            service = self._services.lister.get(name.partition("/")[2], meta.namespace_of(item))
            if service is not None and vrrp.is_local(service):
                self._changed()


class ProxyHealth:
    """Checks the local kube-proxy every second and marks it unhealthy after ``patience`` failures.

    ``works`` is None until the state is known.
    """

    def __init__(
        self, health: tuple[str, int], clock: Clock, changed: Callable[[], None], *, patience: int = 1
    ) -> None:
        self._health = health
        self._clock = clock
        self._changed = changed
        self._patience = patience
        self._missed = 0
        self.works: bool | None = None

    async def run(self) -> None:
        while True:
            self.note(await _is_healthy(*self._health))
            await self._clock.sleep(_CHECK_SECONDS)

    def note(self, answers: bool) -> None:
        """Records the result of a health check."""
        self._missed = 0 if answers else self._missed + 1
        if not answers and self._missed < self._patience:
            return
        if answers is not self.works:
            log.info("kube-proxy %s", "works" if answers else "does not work")
            self.works = answers
            self._changed()


async def _is_healthy(host: str, port: int) -> bool:
    """Does kube-proxy say that it is healthy?"""
    writer: asyncio.StreamWriter | None = None
    try:
        async with asyncio.timeout(_CHECK_TIMEOUT):
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            line = await reader.readline()
        return line.split(b" ")[1:2] == [b"200"]
    except (OSError, TimeoutError):
        return False
    finally:
        if writer is not None:
            writer.close()


def _service_of(item: Object) -> Iterable[str]:
    name = meta.labels_of(item).get(vrrp.SERVICE_NAME)
    return (f"{meta.namespace_of(item)}/{name}",) if name else ()


def _kept(obj: Object, *names: str) -> Object:
    metadata = obj.get("metadata") or {}
    return {name: metadata[name] for name in names if name in metadata}


def _slim_service(service: Object) -> Object:
    """Strips a Service down to the fields that announcements need."""
    spec = service.get("spec") or {}
    names = ("name", "namespace", "uid", "resourceVersion", "creationTimestamp", "deletionTimestamp")
    return {
        "metadata": _kept(service, *names),
        "spec": {
            name: spec[name]
            for name in ("type", "loadBalancerClass", "externalTrafficPolicy")
            if name in spec
        },
        "status": {"loadBalancer": (service.get("status") or {}).get("loadBalancer") or {}},
    }


def _slim_slice(item: Object) -> Object:
    return {
        "metadata": _kept(item, "name", "namespace", "uid", "resourceVersion", "labels"),
        "endpoints": [
            {
                "nodeName": endpoint.get("nodeName"),
                "conditions": {"ready": (endpoint.get("conditions") or {}).get("ready")},
            }
            for endpoint in item.get("endpoints") or ()
        ],
    }
