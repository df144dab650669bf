"""Proxies requests to aggregated API servers.

Source: k8s.io/kube-aggregator/pkg/apiserver/handler_proxy.go, k8s.io/apimachinery/pkg/util/proxy.
"""

import logging

from control_plane.apiserver import http
from control_plane.apiserver.aggregator import transport
from control_plane.apiserver.aggregator.services import Remote
from control_plane.apiserver.endpoints.connect import proxy, streams
from control_plane.apiserver.request import RequestContext, UserInfo

log = logging.getLogger(__name__)

_REDIRECT = "the backend attempted to redirect this request, which is not permitted"
_BODYLESS_METHODS = frozenset(("GET", "HEAD"))
#: Response headers that this server sets itself.
_UNFORWARDED_HEADERS = frozenset(("audit-id", "content-length", "date"))


def _error_response(status: int, message: str) -> http.Response:
    return http.text_response(status, message + "\n", (("X-Content-Type-Options", "nosniff"),))


class Proxy:
    """Forwards a request with the caller's identity and streams the response back."""

    def __init__(self, connections: transport.Transport, *, reject_redirects: bool) -> None:
        self._transport = connections
        self._reject_redirects = reject_redirects

    async def serve(
        self,
        request: http.Request,
        context: RequestContext,
        remote: Remote,
        user: UserInfo | None = None,
    ) -> http.Response | None:
        """Proxies one request, as ``user`` instead of the caller if that is given."""
        if not remote.available:
            return _error_response(503, "service unavailable")
        target = request.raw_path + (f"?{request.query}" if request.query else "")
        # Only a request without a body can be retried on another connection.
        is_reusable = (
            request.method in _BODYLESS_METHODS and not request.has_unread_body and not request.is_upgrade
        )
        headers = proxy.forwarded_headers(request, keep=is_reusable)
        headers += transport.identity_headers(user or context.user)
        audit_id = next((value for name, value in request.extra_headers if name == "Audit-Id"), "")
        if audit_id:
            headers = [pair for pair in headers if pair[0].lower() != "audit-id"]
            headers.append(("Audit-ID", audit_id))
        try:
            source = await self._transport.open_request(
                remote, request.method, target, headers, fresh=not is_reusable
            )
        except transport.NoService as error:
            log.error("error resolving %s/%s: %s", remote.namespace, remote.service, error)
            return _error_response(503, "service unavailable")
        except transport.Unreachable as error:
            return _error_response(503, f"error trying to reach service: {error}")
        try:
            if not request.is_upgrade:
                await _send_body(request, source, headers)
            try:
                await source.wait_for_headers(timeout=transport.HEAD_TIMEOUT)
            except (OSError, TimeoutError) as error:
                return _error_response(503, f"error trying to reach service: {error}")
            if source.status == 101:
                raw = request.hijack(proxy.switching_protocols_response(source))
                await streams.pipe_hijacked_connection(request, raw, source)
                return None
            if self._reject_redirects and 300 <= source.status < 400 and source.header("location"):
                return http.Response(502, _REDIRECT.encode(), "text/plain; charset=utf-8")
            return await _relay_response(request, source)
        finally:
            self._transport.release(remote, source)


async def _send_body(
    request: http.Request, source: transport.Connection, headers: list[tuple[str, str]]
) -> None:
    try:
        await proxy.send_body(request, source, headers)
    except http.Disconnected:
        raise
    except OSError as error:
        # A server may respond before it reads the whole body. Otherwise, reading the response fails.
        log.info("%s %s: the body was not taken: %s", request.method, request.path, error)


async def _relay_response(request: http.Request, source: transport.Connection) -> http.Response | None:
    headers = [
        (name, value)
        for name, value in source.headers
        if name.lower() not in proxy.HOP_BY_HOP
        and name.lower() not in _UNFORWARDED_HEADERS
        and name.lower() != "cache-control"
        and name.lower() != "content-type"
    ]
    content_type = source.header("content-type")
    if source.status in (204, 304) or request.method == "HEAD":
        return http.Response(source.status, b"", content_type, headers)
    stream = request.start(source.status, content_type, headers)
    while data := await source.read():
        await stream.write(data)
    if source.is_broken:
        # The client must not mistake a truncated response for a complete one.
        stream.abort()
        return None
    stream.end()
    return None
