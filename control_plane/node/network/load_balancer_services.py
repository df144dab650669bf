"""The inputs that BGP and VRRP share: LoadBalancer Services, endpoints and kube-proxy's health."""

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
        self._on_change = changed
        self._service_informer = informers.informer(SERVICES, transform=_strip_service)
        self._slice_informer = informers.informer(
            ENDPOINT_SLICES, label_selector="!service.kubernetes.io/headless", transform=_strip_endpoint_slice
        )
        self._slice_informer.add_index("service", _index_by_service)
        self._service_informer.add_handler(
            on_add=self._on_service_change,
            on_update=self._on_service_change,
            on_delete=self._on_service_change,
        )
        self._slice_informer.on_change(self._on_slice_change)

    async def wait_for_sync(self) -> None:
        await self._service_informer.wait_for_sync()
        await self._slice_informer.wait_for_sync()

    def services_and_local_slices(self) -> tuple[list[Object], Mapping[str, Sequence[Object]]]:
        """The Services, and by ``namespace/name`` the EndpointSlices of those whose traffic stays local."""
        services = [
            service for service in self._service_informer.lister.list() if vrrp.is_load_balancer(service)
        ]
        return services, {
            str(key): self._slice_informer.lister.by_index("service", str(key))
            for key in map(meta.key_of, filter(vrrp.has_local_traffic_policy, services))
        }

    def _on_service_change(self, *versions: Object) -> None:
        """Reports a change only for LoadBalancer Services."""
        if any(vrrp.is_load_balancer(service) for service in versions):
            self._on_change()

    def _on_slice_change(self, item: Object) -> None:
        for name in _index_by_service(item):
            service = self._service_informer.lister.get(name.partition("/")[2], meta.namespace_of(item))
            if service is not None and vrrp.has_local_traffic_policy(service):
                self._on_change()


class ProxyHealth:
    """Checks the local kube-proxy every second and marks it unhealthy after ``patience`` failures.

    ``is_healthy`` is None until the state is known.
    """

    def __init__(
        self, health: tuple[str, int], clock: Clock, changed: Callable[[], None], *, patience: int = 1
    ) -> None:
        self._healthz_address = health
        self._clock = clock
        self._on_change = changed
        self._failure_threshold = patience
        self._consecutive_failures = 0
        self.is_healthy: bool | None = None

    async def run(self) -> None:
        while True:
            self.record_check_result(await _probe_kube_proxy(*self._healthz_address))
            await self._clock.sleep(_CHECK_SECONDS)

    def record_check_result(self, healthy: bool) -> None:
        """Records the result of a health check."""
        self._consecutive_failures = 0 if healthy else self._consecutive_failures + 1
        if not healthy and self._consecutive_failures < self._failure_threshold:
            return
        if healthy is not self.is_healthy:
            log.info("kube-proxy %s", "works" if healthy else "does not work")
            self.is_healthy = healthy
            self._on_change()


async def _probe_kube_proxy(host: str, port: int) -> bool:
    """Does kube-proxy say that it is healthy?"""
    writer: asyncio.StreamWriter | None = None
    try:
        async with asyncio.timeout(_CHECK_TIMEOUT):
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            line = await reader.readline()
        return line.split(b" ")[1:2] == [b"200"]
    except OSError, TimeoutError:
        return False
    finally:
        if writer is not None:
            writer.close()


def _index_by_service(item: Object) -> Iterable[str]:
    name = meta.labels_of(item).get(vrrp.SERVICE_NAME)
    return (f"{meta.namespace_of(item)}/{name}",) if name else ()


def _pick_metadata(obj: Object, *names: str) -> Object:
    metadata = obj.get("metadata") or {}
    return {name: metadata[name] for name in names if name in metadata}


def _strip_service(service: Object) -> Object:
    """Strips a Service down to the fields that announcements need."""
    spec = service.get("spec") or {}
    names = ("name", "namespace", "uid", "resourceVersion", "creationTimestamp", "deletionTimestamp")
    return {
        "metadata": _pick_metadata(service, *names),
        "spec": {
            name: spec[name]
            for name in ("type", "loadBalancerClass", "externalTrafficPolicy")
            if name in spec
        },
        "status": {"loadBalancer": (service.get("status") or {}).get("loadBalancer") or {}},
    }


def _strip_endpoint_slice(item: Object) -> Object:
    return {
        "metadata": _pick_metadata(item, "name", "namespace", "uid", "resourceVersion", "labels"),
        "endpoints": [
            {
                "nodeName": endpoint.get("nodeName"),
                "conditions": {"ready": (endpoint.get("conditions") or {}).get("ready")},
            }
            for endpoint in item.get("endpoints") or ()
        ],
    }
