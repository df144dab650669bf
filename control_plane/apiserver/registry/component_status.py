"""The deprecated ComponentStatus API, which probes the scheduler, controller manager and datastore.

As upstream, it expects the first two on the local host.

Source: kubernetes/kubernetes pkg/registry/core/componentstatus, pkg/registry/core/rest
(componentStatusStorage).
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Mapping

import msgspec

from control_plane.api import errors, selectors
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.registry.interface import ListOptions, ListResult, Reply
from control_plane.apiserver.registry.subresources.base import BaseRegistry
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import BackendUnavailable, Entry, Page, Store
from control_plane.lib.http.client import Pool

KIND = GroupVersionKind("", "v1", "ComponentStatus")
DEPRECATED = "v1 ComponentStatus is deprecated in v1.19+"
#: Secure ports on this machine, as upstream's API server assumes them.
PORTS = {"controller-manager": 10257, "scheduler": 10259}
_STORE = "etcd-0"
_TIMEOUT = 5.0
_MAX_RESPONSE_BYTES = 64 * 1024

#: Returns whether a component is healthy, and its message.
Probe = Callable[[], Awaitable[tuple[bool, str]]]


def _insecure() -> ssl.SSLContext:
    """Returns an unverified TLS context. Health is public, and the certificates may be self-signed."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


async def probe(port: int) -> tuple[bool, str]:
    """Requests ``/healthz`` from a local component."""
    where = f"127.0.0.1:{port}"
    pool = Pool("127.0.0.1", port, _insecure())
    try:
        async with (
            asyncio.timeout(_TIMEOUT),
            pool.exchange("GET", "/healthz", [("User-Agent", "kube-probe/kubeforge")]) as response,
        ):
            body = await response.read_all(_MAX_RESPONSE_BYTES)
            if response.broken:
                return False, f'Get "https://{where}/healthz": unexpected EOF'
    except ConnectionRefusedError:
        return False, f'Get "https://{where}/healthz": dial tcp {where}: connect: connection refused'
    except (OSError, TimeoutError) as error:
        return False, f'Get "https://{where}/healthz": {str(error) or type(error).__name__}'
    finally:
        pool.close()
    if 200 <= response.status < 400:
        return True, body.decode("utf-8", "replace")
    return False, f"HTTP probe failed with statuscode: {response.status}"


def probes(store: Store) -> dict[str, Probe]:
    async def stored() -> tuple[bool, str]:
        try:
            await store.ping()
        except (BackendUnavailable, OSError, TimeoutError) as error:
            return False, str(error)
        return True, "ok"

    def local(port: int) -> Probe:
        return lambda: probe(port)

    return {**{name: local(port) for name, port in PORTS.items()}, _STORE: stored}


class ComponentStatusRegistry(BaseRegistry):
    """A read-only registry that runs the probes on each get or list."""

    verbs = frozenset(("get", "list"))

    def __init__(self, asked: Mapping[str, Probe]) -> None:
        super().__init__(KIND, "componentstatuses")
        self._probes = asked

    async def _status(self, name: str) -> Object:
        healthy, message = await self._probes[name]()
        condition: Object = {"type": "Healthy", "status": "True" if healthy else "False"}
        if message:
            condition["message"] = message
        return {
            "kind": KIND.kind,
            "apiVersion": KIND.api_version,
            "metadata": {"name": name},
            "conditions": [condition],
        }

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply:
        context.warnings.append(DEPRECATED)
        if name not in self._probes:
            raise errors.not_found("componentstatuses", name)
        return await self._status(name)

    async def list(self, context: RequestContext, namespace: str, options: ListOptions) -> ListResult:
        context.warnings.append(DEPRECATED)
        try:
            labels = selectors.parse_labels(options.label_selector)
            fields = selectors.parse_fields(options.field_selector)
        except selectors.SelectorError as error:
            raise errors.bad_request(str(error)) from error
        for item in fields.requirements:
            if item.field != "metadata.name":
                raise errors.bad_request(
                    f'"{item.field}" is not a known field selector: only "metadata.name"'
                )
        names = [
            name for name in self._probes if labels.matches({}) and fields.matches({"metadata.name": name})
        ]
        found = await asyncio.gather(*(self._status(name) for name in names))
        return ListResult(Page([_entry(obj) for obj in found], 0))


def _entry(obj: Object) -> Entry:
    name = obj["metadata"]["name"]
    return Entry(f"/componentstatuses/{name}", "", name, 0, msgspec.json.encode(obj), {}, {})
