"""The handler chain, which runs the filters and then the endpoint.

The order is authentication, impersonation, flow control and authorization. A filter raises StatusError to
reject a request. Deadlines and errors are handled here, so that each request is counted, audited and logged
once.

Source: k8s.io/apiserver/pkg/server/config.go (DefaultBuildHandlerChain).
"""

import asyncio
import contextlib
import itertools
import logging
import random
import uuid
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Protocol

lazy from opentelemetry.trace import Span

from control_plane.api import errors, limits, selectors
from control_plane.apiserver import http, offloading
from control_plane.apiserver.endpoints import options, responses, warning_headers
from control_plane.apiserver.filters import cors, request_info
from control_plane.apiserver.filters.exchange import EarlyResponse, Exchange
from control_plane.apiserver.filters.metrics import RequestMetrics
from control_plane.apiserver.filters.request_timeout import effective_timeout
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from control_plane.apiserver.storage.interface import BackendUnavailable, NotRegistered
from control_plane.component_base import logs, stalls

log = logging.getLogger(__name__)

Stage = Callable[[Exchange], Awaitable[None]]
_MUTATING = frozenset(("create", "update", "patch", "delete", "deletecollection"))
#: Bytes of a URL that take at most a few milliseconds to parse.
_MAX_INLINE_URL_LENGTH = 4096
_NO_STORE = ("Cache-Control", "no-cache, private")


class Endpoint(Protocol):
    """The handler for requests that have passed all filters."""

    def __call__(
        self, request: http.Request, context: RequestContext, query: dict[str, list[str]]
    ) -> Awaitable[http.Response | None]: ...


class Auditor(Protocol):
    """The audit hooks for the end of a request."""

    async def on_response_complete(
        self, exchange: Exchange, response: http.Response | None, error: errors.StatusError | None
    ) -> None: ...

    async def on_panic(self, exchange: Exchange, problem: BaseException) -> None: ...

    async def on_authentication_failure(self, exchange: Exchange, error: errors.StatusError) -> None: ...


class Tracing(Protocol):
    """The tracing hook for the end of a request."""

    def finish(self, span: Span, status: int, sent: int) -> None: ...


class Chain:
    """Runs ``stages`` in order before the endpoint.

    ``request_timeout`` is in seconds and does not apply to long-running requests. ``goaway_chance`` is the
    probability that a response closes its connection, which rebalances clients across servers.
    """

    def __init__(
        self,
        stages: Sequence[Stage],
        endpoint: Endpoint,
        metrics: RequestMetrics,
        *,
        request_timeout: float,
        auditor: Auditor | None = None,
        hsts: str = "",
        cors: cors.Cors | None = None,
        goaway_chance: float = 0.0,
        tracing: Tracing | None = None,
    ) -> None:
        self.stages = tuple(stages)
        self._endpoint = endpoint
        self._request_metrics = metrics
        self._request_timeout = request_timeout
        self._auditor = auditor
        self._hsts_header = ("Strict-Transport-Security", hsts) if hsts else None
        self._cors_filter = cors
        self._goaway_chance = goaway_chance
        self._tracing = tracing
        self._audit_id_generator = _generate_audit_ids()
        self._open_exchanges: set[Exchange] = set()

    def abort_requests(self, is_affected: Callable[[UserInfo], bool]) -> None:
        """Breaks off the requests in progress, such as watches, of users whose credentials were revoked."""
        for exchange in [item for item in self._open_exchanges if is_affected(item.authenticated_user)]:
            exchange.request.connection.abort()

    async def handle(self, request: http.Request) -> http.Response | None:
        audit_id = request.headers.get("audit-id", "")
        if not audit_id or len(audit_id) > 64 or not audit_id.isprintable():
            audit_id = next(self._audit_id_generator)
        request.extra_headers = [("Audit-Id", audit_id), _NO_STORE]
        if self._hsts_header is not None:
            request.extra_headers.append(self._hsts_header)
        if self._cors_filter is not None:
            preflight_response = self._cors_filter(request)
            if preflight_response is not None:
                return preflight_response
        offloading.begin_request()
        try:
            size = len(request.raw_path) + len(request.query)
            query, info = (
                _parse_request_url(request)
                if size <= _MAX_INLINE_URL_LENGTH
                else await _parse_long_request_url(request, size)
            )
        except errors.StatusError as timeout_error:
            return responses.error_response(request, timeout_error)
        long_running = request_info.is_long_running(info)
        if self._goaway_chance and not long_running and random.random() < self._goaway_chance:
            request.keep_alive = False
        exchange = Exchange(request, info, query, long_running)
        exchange.audit_id = audit_id
        request.cancel_on_disconnect = long_running or info.verb not in _MUTATING
        key = self._request_metrics.series_key(exchange)
        if long_running:
            self._request_metrics.start_long_running(key)
        task = request.connection.handler_task
        stalls.requests[task] = exchange
        self._open_exchanges.add(exchange)
        error: errors.StatusError | None = None
        response: http.Response | None = None
        try:
            if not long_running:
                request.deadline = request.started_at + effective_timeout(query, self._request_timeout)
            for stage in self.stages:
                await stage(exchange)
            exchange.context = RequestContext(
                info=info,
                user=exchange.user,
                user_agent=request.headers.get("user-agent", ""),
                remote_address=request.remote_address,
                deadline=0.0 if long_running else request.deadline,
                audit_annotations=exchange.audit_annotations,
                fault_hooks=exchange.fault_hooks,
            )
            if exchange.audit_record is not None:
                exchange.context.on_request_object = exchange.audit_record.log_request_object
                exchange.context.audit_level = exchange.audit_record.level
            response = await self._endpoint(request, exchange.context, query)
            if exchange.context.warnings and response is not None:
                warning_headers.add_warnings(request, exchange.context)
        except errors.StatusError as status_error:
            # The traceback holds this frame, which holds the error: a cycle for each refused request.
            error = status_error.with_traceback(None)
        except EarlyResponse as early_exit:
            response = early_exit.response
        except http.Disconnected:
            pass
        except NotRegistered:
            error = errors.generic_not_found()
        except BackendUnavailable as status_error:
            log.error("%s %s: %s", request.method, request.path, status_error)
            error = _datastore_timeout_error(info)
        except asyncio.CancelledError:
            if not request.timed_out:
                raise
            error = errors.timeout_error("request did not complete within the allotted timeout")
        except Exception as status_error:
            log.exception("%s %s failed unexpectedly", request.method, request.path)
            error = errors.internal_error(str(status_error) or type(status_error).__name__)
            if self._auditor is not None:
                await self._auditor.on_panic(exchange, status_error)
        finally:
            stalls.requests.pop(task, None)
            self._open_exchanges.discard(exchange)
            # Both would form reference cycles, which a long request takes into the oldest generation.
            task = request.start_callbacks = None
            for release in exchange.release:
                release()
            if error is not None:
                response = self._error_response(exchange, error)
            if self._auditor is not None:
                if exchange.audit_record is not None:
                    await self._auditor.on_response_complete(exchange, response, error)
                elif error is not None and error.code == 401 and not exchange.authenticated_user.name:
                    await self._auditor.on_authentication_failure(exchange, error)
            self._record_completed_request(exchange, key, response)
        return response

    def _error_response(self, exchange: Exchange, error: errors.StatusError) -> http.Response | None:
        request = exchange.request
        if request.status:
            # The headers are already sent, so only an aborted connection can signal the error.
            request.connection.abort()
            return None
        if exchange.context is not None and exchange.context.warnings:
            warning_headers.add_warnings(request, exchange.context)
        return responses.error_response(request, error)

    def _record_completed_request(
        self,
        exchange: Exchange,
        key: tuple[str, str, str, str, str, str],
        response: http.Response | None,
    ) -> None:
        request = exchange.request
        status = request.status or (response.status if response is not None else 0)
        seconds = request.connection.server.clock() - request.started_at
        if exchange.long_running:
            self._request_metrics.finish_long_running(key)
        if response is not None and not request.sent_bytes:
            body = response.body
            request.sent_bytes = len(body) if isinstance(body, bytes) else sum(map(len, body))
        self._request_metrics.observe(exchange, key, status, seconds)
        if exchange.span is not None and self._tracing is not None:
            self._tracing.finish(exchange.span, status, request.sent_bytes)
        if logs.is_verbosity_enabled(3):
            log.info(
                '"HTTP" verb="%s" URI="%s" latency="%.3fms" userAgent="%s" audit-ID="%s" srcIP="%s" '
                'user="%s" resp=%d',
                exchange.info.verb,
                request.raw_path + ("?" + request.query if request.query else ""),
                seconds * 1000,
                request.headers.get("user-agent", ""),
                exchange.audit_id,
                request.remote_address,
                exchange.authenticated_user.name,
                status,
            )


def _parse_request_url(request: http.Request) -> tuple[dict[str, list[str]], RequestInfo]:
    """Parses the request's path and query.

    Raises: StatusError 400.
    """
    query = request_info.parse_query(request.query) if request.query else {}
    return query, request_info.parse(request.method, request.path, query)


async def _parse_long_request_url(
    request: http.Request, size: int
) -> tuple[dict[str, list[str]], RequestInfo]:
    """Parses a long URL in a worker. Raises: StatusError 400, 414."""
    if size > limits.URL_BYTES:
        message = f"the URL has {size} bytes, and the limit is {limits.URL_BYTES}: use a shorter selector"
        raise errors.StatusError(414, "RequestEntityTooLarge", message)

    def parse_url() -> tuple[dict[str, list[str]], RequestInfo]:
        query, info = _parse_request_url(request)
        # Parsed selectors are cached, so the later stages find them. They also report the errors.
        with contextlib.suppress(selectors.SelectorError):
            selectors.parse_labels(options.first_query_value(query, "labelSelector"))
        with contextlib.suppress(selectors.SelectorError):
            selectors.parse_fields(options.first_query_value(query, "fieldSelector"))
        return query, info

    # The client is not authenticated yet.
    return await offloading.offload(f"address {request.remote_address}", parse_url)


def _datastore_timeout_error(info: RequestInfo) -> errors.StatusError:
    """Builds the error for a datastore timeout, after which a write's outcome is unknown.

    Only reads get ``Retry-After``, because client-go follows it for any method and could apply a write twice.

    Source: k8s.io/apimachinery/pkg/api/errors (NewServerTimeout).
    """
    resource = errors.qualified_resource(info.resource, info.group)
    is_read = info.verb in ("get", "list", "watch")
    return errors.StatusError(
        500,
        "ServerTimeout",
        f"The {info.verb} operation against {resource} could not be completed at this time, "
        "please try again.",
        {"group": info.group, "kind": info.resource} | ({"retryAfterSeconds": 2} if is_read else {}),
        {"Retry-After": "2"} if is_read else {},
    )


def _generate_audit_ids() -> Iterator[str]:
    """Yields request IDs in UUID format. They need not be unpredictable, so they use a counter."""
    id_prefix = str(uuid.uuid4())[:24]
    for number in itertools.count(random.getrandbits(47)):
        yield f"{id_prefix}{number:012x}"


def internal_error_response(request: http.Request, error: BaseException) -> http.Response:
    """Returns the 500 response for an error in the chain itself."""
    log.error("%s %s failed outside of the stages", request.method, request.path, exc_info=error)
    return responses.error_response(request, errors.internal_error(str(error) or type(error).__name__))
