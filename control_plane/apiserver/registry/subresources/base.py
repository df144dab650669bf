"""A registry that refuses every verb: subresources and reviews override the few they have."""

from collections.abc import Callable

from control_plane.api import errors
from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.registry import body_decoding
from control_plane.apiserver.registry.interface import (
    DeleteOptions,
    ListOptions,
    ListResult,
    OpenWatch,
    Reply,
    UpdateTransform,
    Validating,
    WatchOptions,
)
from control_plane.apiserver.request import RequestContext

SUCCESS: Object = {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"}


class BaseRegistry(body_decoding.BuiltinCoding):
    """Rejects all verbs as unsupported. ``resource`` is the name in error messages."""

    verbs: frozenset[str] = frozenset()

    def __init__(self, kind: GroupVersionKind, resource: str, group: str = "") -> None:
        self.kind = kind
        self._resource = resource
        self._group = group

    def _method_not_supported_error(self, action: str) -> StatusError:
        return errors.method_not_supported(self._resource, action, self._group)

    def apply_defaults(self, obj: Object) -> None:
        """No defaults."""

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply:
        raise self._method_not_supported_error("get")

    async def list(self, context: RequestContext, namespace: str, options: ListOptions) -> ListResult:
        raise self._method_not_supported_error("list")

    async def watch(self, context: RequestContext, namespace: str, options: WatchOptions) -> OpenWatch:
        raise self._method_not_supported_error("watch")

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        raise self._method_not_supported_error("create")

    async def update(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        transform: UpdateTransform,
        validating: Validating,
        *,
        allow_create: bool = False,
    ) -> tuple[Reply, bool]:
        raise self._method_not_supported_error("update")

    async def delete(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        options: DeleteOptions,
        validating: Validating,
    ) -> tuple[Reply, bool]:
        raise self._method_not_supported_error("delete")

    async def delete_collection(
        self,
        context: RequestContext,
        namespace: str,
        options: DeleteOptions,
        selection: ListOptions,
        validating: Callable[[Object], Validating],
    ) -> ListResult:
        raise self._method_not_supported_error("deletecollection")


async def no_validation(new: Object | None, old: Object | None) -> None:
    """Skips validating admission for the server's own writes."""
