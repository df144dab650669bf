"""The per-request state that the filters share."""

from collections.abc import Callable
from typing import Protocol

lazy from opentelemetry.trace import Span

from control_plane.api.meta import Object
from control_plane.apiserver import http
from control_plane.apiserver.request import FaultHooks, RequestContext, RequestInfo, UserInfo

_UNKNOWN_USER = UserInfo("")


class EarlyResponse(Exception):
    """A filter ends the request with a response that is not a Status."""

    def __init__(self, response: http.Response) -> None:
        super().__init__(response.status)
        self.response = response


class AuditRecord(Protocol):
    """The part of a request's audit record that the handler chain uses."""

    @property
    def level(self) -> str: ...

    def log_request_object(self, obj: Object) -> None: ...


class Exchange:
    """A request in the handler chain.

    ``user`` is the identity after impersonation, and ``authenticated_user`` the original one. The ``release``
    callbacks run at the end and free resources such as seats.
    """

    __slots__ = (
        "audit_annotations",
        "audit_id",
        "audit_record",
        "authenticated_user",
        "context",
        "fault_hooks",
        "flow_distinguisher",
        "impersonation",
        "info",
        "long_running",
        "query",
        "queue_wait_seconds",
        "release",
        "request",
        "span",
        "user",
    )

    def __init__(
        self, request: http.Request, info: RequestInfo, query: dict[str, list[str]], long_running: bool
    ) -> None:
        self.request = request
        self.info = info
        self.query = query
        self.long_running = long_running
        self.user = _UNKNOWN_USER
        self.authenticated_user = _UNKNOWN_USER
        #: The verb that constrained impersonation was allowed by.
        self.impersonation = ""
        self.audit_id = ""
        self.flow_distinguisher = ""
        self.audit_record: AuditRecord | None = None
        self.span: Span | None = None
        #: Seconds spent in a flow control queue.
        self.queue_wait_seconds = 0.0
        self.audit_annotations: dict[str, str] = {}
        self.fault_hooks: FaultHooks | None = None
        self.context: RequestContext | None = None
        self.release: list[Callable[[], None]] = []

    def __str__(self) -> str:
        """Names the request in the log. The query is left out, because it can hold a command or a secret."""
        path, user = self.request.raw_path[:256], self.authenticated_user.name[:256]
        return f"{self.request.method} {path!r} user={user!r} audit-ID={self.audit_id!r}"
