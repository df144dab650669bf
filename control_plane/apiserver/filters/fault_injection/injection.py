"""Applies an injected fault to a request, its watch or its admission webhooks.

Source: k8s.io/apiserver/pkg/server/filters, pkg/endpoints/handlers/responsewriters/status.go, and etcd's
api/v3rpc/rpctypes/error.go for datastore errors.
"""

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
_JTI_PREFIX = "JTI="
_STORE_TIMED_OUT = "etcdserver: request timed out"


def service_account_token_id(exchange: Exchange) -> str:
    """Returns the ID of the request's service account token, or an empty string."""
    for identifier in exchange.authenticated_user.extra.get(_CREDENTIAL_ID, ()):
        if identifier.startswith(_JTI_PREFIX):
            return identifier
    return ""


def is_continuation(exchange: Exchange) -> bool:
    """Whether the request continues a paginated list or resumes a watch."""
    query = exchange.query
    if exchange.info.verb == "list":
        return bool(_first_query_value(query, "continue"))
    has_resource_version = _first_query_value(query, "resourceVersion") not in ("", "0")
    return (
        exchange.info.verb == "watch"
        and has_resource_version
        and _first_query_value(query, "sendInitialEvents") != "true"
    )


def _first_query_value(query: dict[str, list[str]], name: str) -> str:
    return (query.get(name) or [""])[0]


def applies_in_handler(rule: rules.Rule, exchange: Exchange) -> bool:
    """Whether the rule takes effect in the handler instead of the filter."""
    if rule.expire_versions:
        return exchange.info.verb == "watch"
    return bool(rule.fail_webhooks or rule.cut_watches or rule.end_watches)


async def inject_fault(rule: rules.Rule, exchange: Exchange) -> None:
    """Injects the rule's fault.

    Raises: StatusError, EarlyResponse or Disconnected to end the request.
    """
    _log_fault(rule, exchange)
    if rule.delay:
        await asyncio.sleep(parse_duration(rule.delay))
    if rule.refuse is not None:
        raise _injected_error(rule.refuse, rule.retry_after, exchange)
    if rule.expire_tokens:
        raise errors.unauthorized()
    if rule.expire_versions:
        start, _ = continue_tokens.decode_token(_first_query_value(exchange.query, "continue"), "")
        raise continue_tokens.expired_error(start, "", True)
    if rule.lose_answer:
        # This runs after the handler, before the response is written.
        exchange.release.append(exchange.request.connection.abort)


def _injected_error(code: int, retry_after: int, exchange: Exchange) -> Exception:
    info = exchange.info
    match code:
        case 409:
            return errors.conflict(info.resource, info.name, group=info.group)
        case 429:
            headers = (("Retry-After", str(retry_after)), inflight.NOSNIFF)
            return EarlyResponse(http.text_response(429, inflight.MESSAGE, headers))
        case 503:
            return EarlyResponse(http.text_response(503, "service unavailable\n", (inflight.NOSNIFF,)))
        case 504:
            return errors.timeout_error("request did not complete within the allotted timeout")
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
        self._request_attributes = request
        self._list_active_rules = running
        self._open_watches = watches
        self._watch: OpenedWatch | None = None
        self._fault_timers: list[asyncio.TimerHandle] = []

    def is_webhook_unavailable(self, name: str) -> bool:
        for active_rule in self._list_active_rules():
            if name in active_rule.rule.fail_webhooks and active_rule.should_inject(self._request_attributes):
                _log_fault(active_rule.rule, self._exchange)
                return True
        return False

    def on_watch_started(self, watch: OpenedWatch) -> None:
        self._watch = watch
        for active_rule in self._list_active_rules():
            if active_rule.rule.expire_versions and active_rule.should_inject(self._request_attributes):
                _log_fault(active_rule.rule, self._exchange)
                requested_version = _first_query_value(self._exchange.query, "resourceVersion")
                watch.end_with_error(
                    errors.resource_expired(
                        f"too old resource version: {requested_version} ({watch.revision})"
                    )
                )
                return
        self._open_watches.add(self)
        self._exchange.release.append(self._on_watch_closed)
        self.schedule_watch_faults(self._list_active_rules())

    def schedule_watch_faults(self, ordered: Iterable[rules.ActiveRule]) -> None:
        """Starts the timers of the rules that end this watch."""
        loop = asyncio.get_running_loop()
        for active_rule in ordered:
            rule = active_rule.rule
            if (rule.cut_watches or rule.end_watches) and active_rule.should_inject(self._request_attributes):
                seconds = parse_duration(rule.cut_watches or rule.end_watches)
                self._fault_timers.append(loop.call_later(seconds, self._terminate_watch, rule))

    def _terminate_watch(self, rule: rules.Rule) -> None:
        _log_fault(rule, self._exchange)
        if rule.cut_watches:
            self._exchange.request.connection.abort()
        elif self._watch is not None:
            self._watch.end_with_error(WatchEnded())

    def _on_watch_closed(self) -> None:
        self._open_watches.discard(self)
        for timer in self._fault_timers:
            timer.cancel()


def _log_fault(rule: rules.Rule, exchange: Exchange) -> None:
    fault_text = ", ".join(rule.fault_names() or ["delay"])
    info = exchange.info
    log.info(
        "injected fault %s (%s): %s %s of %s", rule.name, fault_text, info.verb, info.path, exchange.user.name
    )
