"""A set of registries over a real SQLite store, and a small driver that does what the endpoints do."""

from typing import Any

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.registry import registries
from control_plane.apiserver.registry.interface import (
    DeleteOptions,
    ListOptions,
    Registry,
    Reply,
)
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from control_plane.apiserver.storage.interface import Entry, Store
from control_plane.lib.clock import FakeClock
from tests.support import builders

GROUPS = {
    "csinodes": ("storage.k8s.io", "v1"),
    "deployments": ("apps", "v1"),
    "replicasets": ("apps", "v1"),
    "statefulsets": ("apps", "v1"),
    "daemonsets": ("apps", "v1"),
    "jobs": ("batch", "v1"),
    "poddisruptionbudgets": ("policy", "v1"),
    "leases": ("coordination.k8s.io", "v1"),
    "ipaddresses": ("networking.k8s.io", "v1"),
    "servicecidrs": ("networking.k8s.io", "v1"),
    "certificatesigningrequests": ("certificates.k8s.io", "v1"),
    "horizontalpodautoscalers": ("autoscaling", "v2"),
}


async def admit(new: Object | None, old: Object | None) -> None:
    """An admission function that allows everything."""


def as_object(reply: Reply) -> Object:
    return reply.decode() if isinstance(reply, Entry) else reply


class Api:
    """Requests without HTTP: defaulting where the endpoints do it, then the registry."""

    def __init__(self, store: Store, built: registries.Registries, clock: FakeClock) -> None:
        self.store = store
        self.registries = built
        self.clock = clock

    def context(self, dry_run: bool = False, user: str = "alice") -> RequestContext:
        info = RequestInfo(is_resource_request=True, path="/", verb="")
        return RequestContext(info=info, user=UserInfo(user, groups=("staff",)), dry_run=dry_run)

    def registry(self, resource: str, subresource: str = "", version: str = "", group: str = "") -> Registry:
        default_group, default_version = (group, "v1") if group else GROUPS.get(resource, ("", "v1"))
        registry = self.registries.lookup_registry(
            default_group, version or default_version, resource, subresource
        )
        assert registry is not None, resource
        return registry

    async def create(
        self, resource: str, obj: Object, namespace: str = "default", *, dry_run: bool = False, **lookup: str
    ) -> Object:
        registry = self.registry(resource, **lookup)
        registry.apply_defaults(obj)
        return as_object(await registry.create(self.context(dry_run), namespace, "", obj, admit))

    async def create_subresource(
        self, resource: str, subresource: str, name: str, obj: Object, *, dry_run: bool = False
    ) -> Object:
        registry = self.registry(resource, subresource)
        registry.apply_defaults(obj)
        return as_object(await registry.create(self.context(dry_run), "default", name, obj, admit))

    async def get(self, resource: str, name: str, namespace: str = "default", **lookup: str) -> Object:
        return as_object(await self.registry(resource, **lookup).get(self.context(), namespace, name))

    async def exists(self, resource: str, name: str, namespace: str = "default") -> bool:
        try:
            await self.get(resource, name, namespace)
        except StatusError as error:
            assert error.code == 404
            return False
        return True

    async def patch(
        self,
        resource: str,
        name: str,
        changes: Object,
        namespace: str = "default",
        *,
        subresource: str = "",
        dry_run: bool = False,
    ) -> Object:
        registry = self.registry(resource, subresource)

        async def transform(old: Object | None) -> Object:
            assert old is not None
            new = merge_patch(old, changes)
            registry.apply_defaults(new)
            return new

        reply, _ = await registry.update(self.context(dry_run), namespace, name, transform, admit)
        return as_object(reply)

    async def put(self, resource: str, obj: Object, namespace: str = "default", **lookup: str) -> Object:
        registry = self.registry(resource, **lookup)

        async def transform(old: Object | None) -> Object:
            registry.apply_defaults(obj)
            return obj

        name = obj["metadata"]["name"]
        reply, _ = await registry.update(self.context(), namespace, name, transform, admit)
        return as_object(reply)

    async def delete(
        self, resource: str, name: str, namespace: str = "default", *, dry_run: bool = False, **options: Any
    ) -> tuple[Object, bool]:
        registry = self.registry(resource)
        reply, deleted = await registry.delete(
            self.context(dry_run), namespace, name, DeleteOptions(**options), admit
        )
        return as_object(reply), deleted

    async def names(self, resource: str, namespace: str = "default", **options: Any) -> list[str]:
        result = await self.registry(resource).list(self.context(), namespace, ListOptions(**options))
        return [entry.name for entry in result.page.entries]


def merge_patch(old: Object, changes: Object) -> Object:
    """A JSON merge patch."""
    result = dict(old)
    for key, value in changes.items():
        if value is None:
            result.pop(key, None)
        elif isinstance(value, dict) and isinstance(result.get(key), dict):
            result[key] = merge_patch(result[key], value)
        else:
            result[key] = value
    return result


def service(name: str, **spec: Any) -> Object:
    return {"metadata": {"name": name}, "spec": {"ports": [{"port": 80}], **spec}}


async def allocated_ips(api: Api) -> list[str]:
    await api.store.wait_until_fresh()
    return [entry.name for entry in api.store.scan("ipaddresses")]


def pod(name: str, **spec: Any) -> Object:
    return builders.pod(name, labels={"app": "a"}, **{"containers": [{"name": "c", "image": "a:1"}], **spec})


async def run(api: Api, name: str) -> None:
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    await api.patch("pods", name, {"status": status}, subresource="status")
