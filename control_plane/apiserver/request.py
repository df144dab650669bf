"""The user, request info and context that every layer of the API server shares.

Source: k8s.io/apiserver/pkg/endpoints/request, pkg/authentication/user.
"""

from collections.abc import Callable
from typing import Any, Protocol

import msgspec

from control_plane.api.meta import Object
from control_plane.api.user_info import UserInfo as UserInfo

ANONYMOUS = "system:anonymous"
ALL_AUTHENTICATED = "system:authenticated"
ALL_UNAUTHENTICATED = "system:unauthenticated"
MASTERS_GROUP = "system:masters"

# The pieces of a path template, in the order in which they appear after the API version.
LEGACY_WATCH = "watch/"
IN_NAMESPACE = "namespaces/{namespace}/"
IN_EMPTY_NAMESPACE = "namespaces//"
COLLECTION = "{resource}"
OBJECT = "{resource}/{name}"
SUBRESOURCE = "{resource}/{name}/{subresource}"
SUBPATH = "{resource}/{name}/{subresource}/{path}"


class RequestInfo(msgspec.Struct, frozen=True, gc=False):
    """The parsed request line. ``verb`` is the API verb (get, list, watch, create, update, patch, delete,
    deletecollection, proxy) for resource requests, else the lower-cased HTTP method.

    ``resource`` is the plural name; ``subresource`` may hold one part ("status", "proxy"); ``parts`` are the
    path segments from the resource on, for ``proxy`` the remaining path.

    ``template`` is the shape of the path after the version, such as ``IN_NAMESPACE + OBJECT``. It is empty
    for a path that no route can have. ``endpoints/routes.py`` finds the route from this struct alone.
    """

    is_resource_request: bool
    path: str
    verb: str
    api_prefix: str = ""
    group: str = ""
    version: str = ""
    namespace: str = ""
    resource: str = ""
    subresource: str = ""
    name: str = ""
    parts: tuple[str, ...] = ()
    field_selector: str = ""
    label_selector: str = ""
    template: str = ""


class OpenedWatch(Protocol):
    """The interface that fault injection uses to end a running watch."""

    @property
    def revision(self) -> int: ...

    def end_with_error(self, error: Exception) -> None: ...


class FaultHooks(Protocol):
    """Hooks that inject faults into a request's watch and webhook calls."""

    def on_watch_started(self, watch: OpenedWatch) -> None:
        """The request's watch has begun."""

    def is_webhook_unavailable(self, name: str) -> bool:
        """Whether to simulate that this admission webhook is unreachable."""


class RequestContext(msgspec.Struct, kw_only=True):
    """Travels from the filters to the registry. ``warnings`` become ``Warning`` headers (code 299)."""

    info: RequestInfo
    user: UserInfo
    user_agent: str = ""
    remote_address: str = ""
    #: When the request times out, by ``time.monotonic``. It is 0 if the request is long-running.
    deadline: float = 0.0
    dry_run: bool = False
    field_manager: str = ""
    #: Whether the write may change immutable addresses; see ``api.address_reassignment``.
    reassigns_addresses: bool = False
    #: The UID in the body of a PUT, which is a precondition.
    expected_uid: str = ""
    #: Bytes that the client sent.
    body_size: int = 0
    #: Whether the result of an update has to be checked against the nesting limit.
    may_deepen: bool = False
    warnings: list[str] = msgspec.field(default_factory=list)
    #: The values that the client set for disabled features, as (parent, name, value).
    off: tuple[tuple[Object, str, Any], ...] = ()
    audit_annotations: dict[str, str] = msgspec.field(default_factory=dict)
    #: Takes the decoded object of a create or update, where the request is audited.
    on_request_object: Callable[[Object], None] | None = None
    #: At which level it is audited: empty, Metadata, Request or RequestResponse.
    audit_level: str = ""
    #: The keys and revisions of the storage guards that admission has put on the write.
    guards: list[tuple[str, int]] = msgspec.field(default_factory=list)
    fault_hooks: FaultHooks | None = None
    #: What to call once a watch has sent its initial events. It is None if there are none.
    after_initial_events: list[Callable[[], None]] | None = None
    #: Seconds spent waiting for admission webhooks, and when the last of those calls ended.
    webhook_seconds: float = 0.0
    last_webhook_ended_at: float = 0.0
    #: The part of ``webhook_seconds`` that mutating webhooks took.
    mutating_webhook_seconds: float = 0.0
