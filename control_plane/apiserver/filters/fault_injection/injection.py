"""Applies an injected fault to a request, its watch or its admission webhooks.

Source: k8s.io/apiserver/pkg/server/filters, pkg/endpoints/handlers/responsewriters/status.go, and etcd's
api/v3rpc/rpctypes/error.go for datastore errors.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from control_plane.api import errors
from control_plane.apiserver import http
from control_plane.apiserver.filters import inflight
from control_plane.apiserver.filters.exchange import EarlyResponse, Exchange
from control_plane.apiserver.filters.fault_injection import rules
from control_plane.apiserver.registry import continue_tokens
from control_plane.apiserver.request import OpenedWatch
from control_plane.apiserver.storage.interface import WatchEnded
from control_plane.lib.duration import parse_duration

log = logging.getLogger(__name__)

_CREDENTIAL_ID = "authentication.kubernetes.io/credential-id"
_TOKEN = "JTI="
_STORE_TIMED_OUT = "etcdserver: request timed out"


def token_of(exchange: Exchange) -> str:
    """Returns the ID of the request's service account token, or an empty string."""
    for identifier in exchange.authenticated.extra.get(_CREDENTIAL_ID, ()):
        if identifier.startswith(_TOKEN):
            return identifier
    return ""


def continues(exchange: Exchange) -> bool:
    """Whether the request continues a paginated list or resumes a watch."""
    query = exchange.query
    if exchange.info.verb == "list":
        return bool(_first(query, "continue"))
    from_version = _first(query, "resourceVersion") not in ("", "0")
    return exchange.info.verb == "watch" and from_version and _first(query, "sendInitialEvents") != "true"


def _first(query: dict[str, list[str]], name: str) -> str:
    return (query.get(name) or [""])[0]


def applies_in_handler(rule: rules.Rule, exchange: Exchange) -> bool:
    """Whether the rule takes effect in the handler instead of the filter."""
    if rule.expire_versions:
        return exchange.info.verb == "watch"
    return bool(rule.fail_webhooks or rule.cut_watches or rule.end_watches)


async def inject(rule: rules.Rule, exchange: Exchange) -> None:
    """Injects the rule's fault.

    Raises: StatusError, EarlyResponse or Disconnected to end the request.
    """
    _log_fault(rule, exchange)
    if rule.delay:
        await asyncio.sleep(parse_duration(rule.delay))
    if rule.refuse is not None:
        raise _refusal(rule.refuse, rule.retry_after, exchange)
    if rule.expire_tokens:
        raise errors.unauthorized()
    if rule.expire_versions:
        start, _ = continue_tokens.decode_token(_first(exchange.query, "continue"), "")
        raise continue_tokens.expired(start, "", True)
    if rule.lose_answer:
        # This runs after the handler, before the response is written.
        exchange.release.append(exchange.request.connection.abort)


def _refusal(code: int, retry_after: int, exchange: Exchange) -> Exception:
    info = exchange.info
    match code:
        case 409:
            return errors.conflict(info.resource, info.name, group=info.group)
        case 429:
            headers = (("Retry-After", str(retry_after)), inflight.NOSNIFF)
            return EarlyResponse(http.text(429, inflight.MESSAGE, headers))
        case 503:
            return EarlyResponse(http.text(503, "service unavailable\n", (inflight.NOSNIFF,)))
        case 504:
            return errors.timeout("request did not complete within the allotted timeout")
    return errors.StatusError(500, "", _STORE_TIMED_OUT)


class HandlerFaults:
    """Injects one request's watch and webhook faults. Implements ``request.FaultHooks``.

    ``running`` returns the current rules. An open watch registers itself in the shared set ``watches``.
    """

    def __init__(
        self,
        exchange: Exchange,
        request: rules.Request,
        running: Callable[[], Iterable[rules.ActiveRule]],
        watches: set[HandlerFaults],
    ) -> None:
        self._exchange = exchange
        self._request = request
        self._running = running
        self._watches = watches
        self._watch: OpenedWatch | None = None
        self._timers: list[asyncio.TimerHandle] = []

    def webhook_is_away(self, name: str) -> bool:
        for running in self._running():
            if name in running.rule.fail_webhooks and running.happens(self._request):
                _log_fault(running.rule, self._exchange)
                return True
        return False

    def watching(self, watch: OpenedWatch) -> None:
        self._watch = watch
        for running in self._running():
            if running.rule.expire_versions and running.happens(self._request):
                _log_fault(running.rule, self._exchange)
                asked = _first(self._exchange.query, "resourceVersion")
                watch.end(errors.resource_expired(f"too old resource version: {asked} ({watch.revision})"))
                return
        self._watches.add(self)
        self._exchange.release.append(self._over)
        self.break_off(self._running())

    def break_off(self, ordered: Iterable[rules.ActiveRule]) -> None:
        """Starts the timers of the rules that end this watch."""
        loop = asyncio.get_running_loop()
        for running in ordered:
            rule = running.rule
            if (rule.cut_watches or rule.end_watches) and running.happens(self._request):
                seconds = parse_duration(rule.cut_watches or rule.end_watches)
                self._timers.append(loop.call_later(seconds, self._break, rule))

    def _break(self, rule: rules.Rule) -> None:
        _log_fault(rule, self._exchange)
        if rule.cut_watches:
            self._exchange.request.connection.abort()
        elif self._watch is not None:
            self._watch.end(WatchEnded())

    def _over(self) -> None:
        self._watches.discard(self)
        for timer in self._timers:
            timer.cancel()


def _log_fault(rule: rules.Rule, exchange: Exchange) -> None:
    happened = ", ".join(rule.accidents() or ["delay"])
    info = exchange.info
    log.info(
        "injected fault %s (%s): %s %s of %s", rule.name, happened, info.verb, info.path, exchange.user.name
    )
