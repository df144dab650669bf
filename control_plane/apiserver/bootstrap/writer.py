"""Lets the API server write its own objects through the regular registries.

The writes are idempotent, because several API servers can start at once.

Source: the loopback client in kubernetes/pkg/controlplane.
"""

import contextlib
import time
from collections.abc import Callable, Iterator

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver import request
from control_plane.apiserver.registry.interface import DeleteOptions, Registries, Registry
from control_plane.apiserver.storage.interface import Entry
from control_plane.lib.metrics import rest_client

USER = request.UserInfo("system:apiserver", groups=(request.MASTERS_GROUP,))


class ResourceId:
    """A resource that the bootstrap writes."""

    __slots__ = ("group", "resource", "version")

    def __init__(self, group: str, version: str, resource: str) -> None:
        self.group, self.version, self.resource = group, version, resource


CONFIG_MAPS = ResourceId("", "v1", "configmaps")
ENDPOINTS = ResourceId("", "v1", "endpoints")
ENDPOINT_SLICES = ResourceId("discovery.k8s.io", "v1", "endpointslices")
NAMESPACES = ResourceId("", "v1", "namespaces")
PRIORITY_CLASSES = ResourceId("scheduling.k8s.io", "v1", "priorityclasses")
SERVICES = ResourceId("", "v1", "services")
RBAC = {
    kind: ResourceId("rbac.authorization.k8s.io", "v1", resource)
    for kind, resource in (
        ("ClusterRole", "clusterroles"),
        ("ClusterRoleBinding", "clusterrolebindings"),
        ("Role", "roles"),
        ("RoleBinding", "rolebindings"),
    )
}


class Writer:
    """An in-process client that bypasses authorization and admission."""

    def __init__(self, registries: Registries) -> None:
        self._registries = registries

    def _lookup_registry(self, resource: ResourceId, subresource: str = "") -> Registry:
        registry = self._registries.lookup_registry(
            resource.group, resource.version, resource.resource, subresource
        )
        if registry is None:
            raise RuntimeError(f"no registry for {resource.resource}.{resource.version}.{resource.group}")
        return registry

    def _request_context(
        self, resource: ResourceId, verb: str, namespace: str, name: str
    ) -> request.RequestContext:
        info = request.RequestInfo(
            is_resource_request=True,
            path="",
            verb=verb,
            api_prefix="apis" if resource.group else "api",
            group=resource.group,
            version=resource.version,
            namespace=namespace,
            resource=resource.resource,
            name=name,
        )
        return request.RequestContext(
            info=info, user=USER, user_agent="kube-apiserver", field_manager="kube-apiserver"
        )

    async def get(self, resource: ResourceId, namespace: str, name: str) -> Object | None:
        """Reads an object from this server's cache."""
        context = self._request_context(resource, "get", namespace, name)
        try:
            with _counted_request("GET"):
                reply = await self._lookup_registry(resource).get(context, namespace, name, "0")
        except errors.StatusError as error:
            if errors.is_not_found(error):
                return None
            raise
        return reply.decode() if isinstance(reply, Entry) else reply

    async def create(self, resource: ResourceId, obj: Object) -> bool:
        """Creates the object, and returns False if it already exists."""
        namespace, name = meta.namespace_of(obj), meta.name_of(obj)
        registry = self._lookup_registry(resource)
        obj_copy = {**obj, "metadata": dict(obj["metadata"])}
        registry.apply_defaults(obj_copy)
        try:
            with _counted_request("POST", "201"):
                await registry.create(
                    self._request_context(resource, "create", namespace, name),
                    namespace,
                    "",
                    obj_copy,
                    _skip_admission,
                )
        except errors.StatusError as error:
            if errors.is_already_exists(error):
                return False
            raise
        return True

    async def update(
        self,
        resource: ResourceId,
        namespace: str,
        name: str,
        change: Callable[[Object], Object],
        *,
        subresource: str = "",
    ) -> None:
        """Applies ``change`` to the latest version. An unchanged result is not written."""
        registry = self._lookup_registry(resource, subresource)

        async def apply_change(old: Object | None) -> Object:
            assert old is not None
            return change(old)

        with _counted_request("PUT"):
            await registry.update(
                self._request_context(resource, "update", namespace, name),
                namespace,
                name,
                apply_change,
                _skip_admission,
            )

    async def create_or_update(
        self, resource: ResourceId, desired: Object, change: Callable[[Object], Object | None]
    ) -> None:
        """Creates ``desired`` or updates the existing object. ``change`` returns None to skip the update."""
        namespace, name = meta.namespace_of(desired), meta.name_of(desired)
        existing_obj = await self.get(resource, namespace, name)
        if existing_obj is None:
            if await self.create(resource, desired):
                return
        elif change(existing_obj) is None:
            return
        await self.update(resource, namespace, name, lambda old: change(old) or old)

    async def delete(self, resource: ResourceId, namespace: str, name: str) -> None:
        context = self._request_context(resource, "delete", namespace, name)
        try:
            with _counted_request("DELETE"):
                await self._lookup_registry(resource).delete(
                    context, namespace, name, DeleteOptions(), _skip_admission
                )
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                raise


@contextlib.contextmanager
def _counted_request(method: str, success_code: str = "200") -> Iterator[None]:
    """Counts a call in ``rest_client_*``, where upstream has the requests of its loopback client."""
    started_at, code = time.monotonic(), "<error>"
    try:
        yield
        code = success_code
    except errors.StatusError as error:
        code = str(error.code)
        raise
    finally:
        rest_client.observe_request("loopback", method, code, time.monotonic() - started_at)


async def _skip_admission(new: Object | None, old: Object | None) -> None:
    """The API server's own objects need no admission."""
