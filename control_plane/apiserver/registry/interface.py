"""The interface between the HTTP handlers and the registries.

Order of a create: decode (endpoint) → ``default`` → mutating admission (endpoint) → ``create``: prepare,
validate, ``validating`` (the endpoint's validating admission), store. An update runs ``transform`` inside the
store's optimistic loop: patch application, defaulting and mutating admission happen there, so that each sees
the newest object.

Source: k8s.io/apiserver/pkg/registry (rest, generic/registry/store.go).
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

import msgspec

from control_plane.api import codec
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.api.structured import schema as structured_schema
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry, Page, Watch

#: An entry's bytes go to the wire as they are; an Object (virtual resources, dry run) is encoded.
type Reply = Entry | Object
#: Old object (None: does not exist, server-side apply or PUT-create) → the new one. Raises StatusError.
type UpdateTransform = Callable[[Object | None], Awaitable[Object]]
#: Validating admission: (new object, old object). Raises StatusError.
type Validating = Callable[[Object | None, Object | None], Awaitable[None]]


class ListOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The query parameters of a list request."""

    label_selector: str = ""
    field_selector: str = ""
    limit: int = 0
    continue_token: str = ""
    resource_version: str = ""
    resource_version_match: str = ""
    send_initial_events: bool | None = None


class WatchOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The query parameters of a watch request."""

    label_selector: str = ""
    field_selector: str = ""
    resource_version: str = ""
    resource_version_match: str = ""
    send_initial_events: bool | None = None
    allow_bookmarks: bool = False
    continue_token: str = ""
    #: Allows skipping routine updates such as heartbeats.
    #: See ``storage.watch_index.SIGNIFICANT_FIELDS_DIGEST``.
    skip_routine: bool = False


class DeleteOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a delete request. An empty ``propagation_policy`` selects the default."""

    grace_period_seconds: int | None = None
    propagation_policy: str = ""
    orphan_dependents: bool | None = None
    precondition_uid: str = ""
    precondition_resource_version: str = ""
    ignore_store_read_error: bool = False


class ListResult(msgspec.Struct, frozen=True):
    """One page of a list in key order, and the token for the next page."""

    page: Page
    continue_token: str = ""


class OpenWatch(msgspec.Struct, frozen=True):
    """A started watch and its initial state.

    ``initial`` is sent first as ADDED events and then cleared. With ``send_initial_bookmark``, a
    ``k8s.io/initial-events-end`` bookmark follows. ``matches`` filters the events.
    """

    initial: list[Entry]
    initial_revision: int
    send_initial_bookmark: bool
    watch: Watch
    matches: Callable[[Entry], bool] | None


class Registry(Protocol):
    """One resource or subresource. Verbs that it lacks raise ``method_not_supported``.

    Objects are in the requested group version, and ``kind`` is the kind that clients see.
    """

    kind: GroupVersionKind
    verbs: frozenset[str]

    @property
    def field_type(self) -> structured_schema.Type | None:
        """The server-side apply type, or None if managed fields are not tracked."""

    async def convert_to_version(
        self, obj: Object, version: str
    ) -> tuple[Object, structured_schema.Type] | None:
        """Returns the object and its type in another version, or None if that is not served.

        This is for managed fields recorded in that version. Pass an empty object to get only the type.
        """

    def decode(self, data: bytes, content_type: str, *, check_duplicates: bool) -> codec.Decoded:
        """Decodes, type-checks and prunes a request body.

        Raises: StatusError 400 for an invalid body, or 415 for an unsupported media type.
        """

    def check(self, obj: Object) -> codec.Decoded:
        """Type-checks and prunes an already decoded object, such as the result of a patch."""

    def apply_defaults(self, obj: Object) -> None:
        """Upstream's defaulting, in place."""

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply: ...

    async def list(self, context: RequestContext, namespace: str, options: ListOptions) -> ListResult: ...

    async def watch(self, context: RequestContext, namespace: str, options: WatchOptions) -> OpenWatch: ...

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        """Creates an object. ``name`` is only set for subresources, and names the parent."""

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
        """The stored object and whether it was created."""

    async def delete(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        options: DeleteOptions,
        validating: Validating,
    ) -> tuple[Reply, bool]:
        """The object (still terminating) or its last state, and whether it is gone now."""

    async def delete_collection(
        self,
        context: RequestContext,
        namespace: str,
        options: DeleteOptions,
        selection: ListOptions,
        validating: Callable[[Object], Validating],
    ) -> ListResult:
        """Deletes the selected objects and returns their previous state, still encoded."""


class Registries(Protocol):
    """All resources by (group, version, resource, subresource)."""

    def lookup_registry(
        self, group: str, version: str, resource: str, subresource: str = ""
    ) -> Registry | None: ...
