"""What the HTTP handlers see of a resource: verbs on objects, without HTTP.

Order of a create: decode (endpoint) → ``default`` → mutating admission (endpoint) → ``create``: prepare,
validate, ``validating`` (the endpoint's validating admission), store. An update runs ``transform`` inside the
store's optimistic loop: patch application, defaulting and mutating admission happen there, so that each sees
the newest object.

Source: k8s.io/apiserver/pkg/registry (rest, generic/registry/store.go).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

import msgspec

from control_plane.api import codec
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.api.structured import schema as structured_schema
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry, Page, Watch

#: An entry's bytes go to the wire as they are; an Object (virtual resources, dry run) is encoded.
Reply = Entry | Object
#: Old object (None: does not exist, server-side apply or PUT-create) → the new one. Raises StatusError.
UpdateTransform = Callable[[Object | None], Awaitable[Object]]
#: Validating admission: (new object, old object). Raises StatusError.
Validating = Callable[[Object | None, Object | None], Awaitable[None]]


class ListOptions(msgspec.Struct, frozen=True, kw_only=True):
    label_selector: str = ""
    field_selector: str = ""
    limit: int = 0
    continue_token: str = ""
    resource_version: str = ""
    resource_version_match: str = ""
    send_initial_events: bool | None = None


class WatchOptions(msgspec.Struct, frozen=True, kw_only=True):
    label_selector: str = ""
    field_selector: str = ""
    resource_version: str = ""
    resource_version_match: str = ""
    send_initial_events: bool | None = None
    allow_bookmarks: bool = False
    continue_token: str = ""
    #: Changes by routine may be left out: ``storage.interest.SUBSTANCE``.
    skip_routine: bool = False


class DeleteOptions(msgspec.Struct, frozen=True, kw_only=True):
    """``propagation_policy``: Orphan, Background, Foreground or "" (the resource's default)."""

    grace_period_seconds: int | None = None
    propagation_policy: str = ""
    orphan_dependents: bool | None = None
    precondition_uid: str = ""
    precondition_resource_version: str = ""
    ignore_store_read_error: bool = False


class ListResult(msgspec.Struct, frozen=True):
    """``entries`` in key order; ``continue_token`` and ``remaining`` go into ListMeta."""

    page: Page
    continue_token: str = ""


class OpenWatch(msgspec.Struct, frozen=True):
    """``initial`` entries are sent first as ADDED (synthetic); with ``send_initial_bookmark`` a bookmark
    annotated ``k8s.io/initial-events-end`` follows; then ``watch``. ``matches`` filters entries.

    Who has sent ``initial`` empties it."""

    initial: list[Entry]
    initial_revision: int
    send_initial_bookmark: bool
    watch: Watch
    matches: Callable[[Entry], bool] | None


class Registry(Protocol):
    """One resource or subresource. Verbs that it lacks raise ``method_not_supported``.

    Keys are the *requested* group version's: ``kind`` is what goes over the wire.
    """

    kind: GroupVersionKind
    verbs: frozenset[str]

    @property
    def field_type(self) -> structured_schema.Type | None:
        """How the fields of these objects are merged and owned; None where nobody tracks owners."""

    async def in_version(self, obj: Object, version: str) -> tuple[Object, structured_schema.Type] | None:
        """An object of this kind in another version (``apps/v1``) and that version's type, for managed
        fields that were recorded there; None where it is not served. An empty object only asks for the
        type."""

    def decode(self, data: bytes, content_type: str, *, check_duplicates: bool) -> codec.Decoded:
        """A request body as an object of this kind, type-checked and pruned.

        Raises:
            StatusError: 400 for what cannot be read as that kind, 415 for a media type that is not spoken.
        """

    def check(self, obj: Object) -> codec.Decoded:
        """The same for an object that is already a dict (the result of a patch)."""

    def default(self, obj: Object) -> None:
        """Upstream's defaulting, in place."""

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply: ...

    async def list(self, context: RequestContext, namespace: str, options: ListOptions) -> ListResult: ...

    async def watch(self, context: RequestContext, namespace: str, options: WatchOptions) -> OpenWatch: ...

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        """``name`` is the parent's for subresources (binding, eviction, token), else empty."""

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
        """The selected objects as they were before; stored bytes, as there may be many."""


class Registries(Protocol):
    """All resources by (group, version, resource, subresource)."""

    def lookup(self, group: str, version: str, resource: str, subresource: str = "") -> Registry | None: ...
