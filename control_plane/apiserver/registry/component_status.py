"""The deprecated ComponentStatus API, which probes the scheduler, controller manager and datastore.

As upstream, it expects the first two on the local host.

Source: kubernetes/kubernetes pkg/registry/core/componentstatus, pkg/registry/core/rest
(componentStatusStorage).
"""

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
_DATASTORE_NAME = "etcd-0"
_TIMEOUT = 5.0
_MAX_RESPONSE_BYTES = 64 * 1024

#: Returns whether a component is healthy, and its message.
type Probe = Callable[[], Awaitable[tuple[bool, str]]]


def _insecure_tls_context() -> ssl.SSLContext:
    """Returns an unverified TLS context. Health is public, and the certificates may be self-signed."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


async def probe_healthz(port: int) -> tuple[bool, str]:
    """Requests ``/healthz`` from a local component."""
    address = f"127.0.0.1:{port}"
    pool = Pool("127.0.0.1", port, _insecure_tls_context())
    try:
        async with (
            asyncio.timeout(_TIMEOUT),
            pool.exchange("GET", "/healthz", [("User-Agent", "kube-probe/kubeforge")]) as response,
        ):
            body = await response.read_all(_MAX_RESPONSE_BYTES)
            if response.is_broken:
                return False, f'Get "https://{address}/healthz": unexpected EOF'
    except ConnectionRefusedError:
        return False, f'Get "https://{address}/healthz": dial tcp {address}: connect: connection refused'
    except (OSError, TimeoutError) as error:
        return False, f'Get "https://{address}/healthz": {str(error) or type(error).__name__}'
    finally:
        pool.close()
    if 200 <= response.status < 400:
        return True, body.decode("utf-8", "replace")
    return False, f"HTTP probe failed with statuscode: {response.status}"


def build_probes(store: Store) -> dict[str, Probe]:
    async def probe_datastore() -> tuple[bool, str]:
        try:
            await store.ping()
        except (BackendUnavailable, OSError, TimeoutError) as error:
            return False, str(error)
        return True, "ok"

    def local_component_probe(port: int) -> Probe:
        return lambda: probe_healthz(port)

    return {
        **{name: local_component_probe(port) for name, port in PORTS.items()},
        _DATASTORE_NAME: probe_datastore,
    }


class ComponentStatusRegistry(BaseRegistry):
    """A read-only registry that runs the probes on each get or list."""

    verbs = frozenset(("get", "list"))

    def __init__(self, component_probes: Mapping[str, Probe]) -> None:
        super().__init__(KIND, "componentstatuses")
        self._probes = component_probes

    async def _probe_component(self, name: str) -> Object:
        is_healthy, message = await self._probes[name]()
        condition: Object = {"type": "Healthy", "status": "True" if is_healthy else "False"}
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
        return await self._probe_component(name)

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
        statuses = await asyncio.gather(*(self._probe_component(name) for name in names))
        return ListResult(Page([_to_store_entry(obj) for obj in statuses], 0))


def _to_store_entry(obj: Object) -> Entry:
    name = obj["metadata"]["name"]
    return Entry(f"/componentstatuses/{name}", "", name, 0, msgspec.json.encode(obj), {}, {})
