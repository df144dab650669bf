"""Emits the audit events for each stage of a request.

Source: k8s.io/apiserver/pkg/endpoints/filters/audit.go, pkg/audit/request.go.
"""

import asyncio
import gzip
import logging
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any

import msgspec

from control_plane.api import errors, nesting, protobuf, yamltext
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver import http, offloading
from control_plane.apiserver.filters.audit import event as events
from control_plane.apiserver.filters.audit import policy
from control_plane.apiserver.filters.audit.backend import Backend, Counters
from control_plane.apiserver.filters.exchange import Exchange
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.lib.duration import format_duration

log = logging.getLogger(__name__)

_CLOSED_EARLY = {"metadata": {}, "status": "Success", "message": "Connection closed early", "code": 200}
_WITH_BODY = frozenset(("create", "update", "patch", "delete", "deletecollection"))
#: A streamed response larger than this many bytes is audited without its body.
_MAX_CAPTURED_BYTES = 32 * 1024 * 1024
#: The event of a request that took longer than this many seconds says where the time went.
_SLOW_REQUEST_SECONDS = 0.5


class Record:
    """The audit state of one request."""

    __slots__ = ("caller", "object_metadata", "policy_decision", "request_object", "response_started_task")

    def __init__(self, decision: policy.Decision, caller: events.Caller) -> None:
        self.policy_decision = decision
        self.caller = caller
        #: The task that emits ResponseStarted for a long-running request.
        self.response_started_task: asyncio.Task[bool] | None = None
        self.request_object: Any = None
        self.object_metadata: Object = {}

    @property
    def level(self) -> str:
        return self.policy_decision.level

    def log_request_object(self, obj: Object) -> None:
        """The decoded object with its defaults, before admission changes it."""
        metadata = obj.get("metadata")
        self.object_metadata = dict(metadata) if isinstance(metadata, dict) else {}
        if self.policy_decision.level_index >= policy.LEVELS.index(policy.REQUEST):
            self.request_object = msgspec.Raw(msgspec.json.encode(self._apply_omit_managed_fields(obj)))

    def _apply_omit_managed_fields(self, obj: Any) -> Any:
        return events.without_managed_fields(obj) if self.policy_decision.omit_managed_fields else obj


class Auditor:
    """The audit filter. Each backend is paired with whether it is in blocking-strict mode."""

    def __init__(
        self,
        evaluator: policy.Evaluator,
        backends: Sequence[tuple[Backend, bool]],
        counters: Counters,
        clock: Clock,
    ) -> None:
        self._policy_evaluator = evaluator
        self._backends = tuple(backends)
        self._audit_counters = counters
        self._clock = clock

    async def __call__(self, exchange: Exchange) -> None:
        """Starts auditing an authenticated request.

        Raises: StatusError 500 when a strict backend fails.
        """
        decision = self._policy_evaluator.evaluate(exchange.user, exchange.info)
        levels = self._audit_counters.counts_by_level
        levels[decision.level] = levels.get(decision.level, 0) + 1
        if decision.level == policy.NONE:
            return
        request = exchange.request
        record = exchange.audit_record = Record(decision, self._build_caller(exchange))
        if exchange.info.verb in _WITH_BODY:
            request.keep_body = True
        if decision.level == policy.REQUEST_RESPONSE and not exchange.long_running:
            request.capture_response_bytes = _MAX_CAPTURED_BYTES
        if exchange.long_running:
            request.call_on_start(lambda: self._on_response_started(exchange, record))
        if not await self._emit_event(exchange, record, policy.RECEIVED):
            self._audit_counters.rejected_request_count += 1
            exchange.audit_record = None
            raise errors.internal_error("failed to store audit event")

    def _build_caller(self, exchange: Exchange) -> events.Caller:
        request = exchange.request
        # The request was received before authentication began.
        elapsed = timedelta(seconds=request.connection.server.clock() - request.started_at)
        received_at = self._clock.now() - elapsed
        return events.Caller(request, exchange.info.verb, exchange.authenticated_user, received_at)

    # -- stages

    def _on_response_started(self, exchange: Exchange, record: Record) -> None:
        status = {"metadata": {}, "code": exchange.request.status}
        emit_call = self._emit_event(exchange, record, policy.STARTED, status)
        record.response_started_task = tasks.start_awaited("audit/answer-began", emit_call)

    async def on_response_complete(
        self, exchange: Exchange, response: http.Response | None, error: errors.StatusError | None
    ) -> None:
        """Emits ResponseComplete, before a buffered response is sent or after a streamed one."""
        record = exchange.audit_record
        if not isinstance(record, Record):
            return
        status = self._response_status(exchange, response, error)
        if record.response_started_task is not None:
            await record.response_started_task
        elif exchange.long_running:
            # ResponseStarted is emitted even though no stream started.
            await self._emit_event(exchange, record, policy.STARTED, status)
        body = None
        if record.policy_decision.level == policy.REQUEST_RESPONSE and not exchange.long_running:
            size = exchange.request.sent_bytes if response is None else _body_size(response)
            body = await _parse_in_worker_if_large(
                exchange, size, lambda: self._response_object(exchange, record, response)
            )
        _annotate_latency(exchange)
        await self._emit_event(exchange, record, policy.COMPLETE, status, body)

    async def on_panic(self, exchange: Exchange, problem: BaseException) -> None:
        """Emits the Panic stage after an unexpected error in the handler."""
        record = exchange.audit_record
        if not isinstance(record, Record):
            return
        exchange.audit_record = None
        status = {
            "metadata": {},
            "status": "Failure",
            "message": f"APIServer panic'd: {problem}",
            "reason": "InternalError",
            "code": 500,
        }
        await self._emit_event(exchange, record, policy.PANIC, status)

    async def on_authentication_failure(self, exchange: Exchange, error: errors.StatusError) -> None:
        """Audits a failed authentication with a single ResponseStarted event, as upstream does."""
        decision = self._policy_evaluator.evaluate(exchange.user, exchange.info)
        if decision.level == policy.NONE:
            return
        record = Record(decision, self._build_caller(exchange))
        await self._emit_event(exchange, record, policy.STARTED, _audit_status_fields(error.status))

    # -- events

    async def _emit_event(
        self,
        exchange: Exchange,
        record: Record,
        stage: str,
        status: Object | None = None,
        body: Any = None,
    ) -> bool:
        if stage in record.policy_decision.omit_stages:
            return True
        if stage != policy.RECEIVED and record.request_object is None and exchange.request.body:
            size = len(exchange.request.body)
            record.request_object = await _parse_in_worker_if_large(
                exchange, size, lambda: self._request_object(exchange, record)
            )
        event = self._build_event(exchange, record, stage, status, body)
        self._audit_counters.event_count += 1
        succeeded = True
        for backend, is_strict in self._backends:
            if not await backend.process([event]) and is_strict:
                succeeded = False
        return succeeded

    def _build_event(
        self, exchange: Exchange, record: Record, stage: str, status: Object | None, body: Any
    ) -> Object:
        reference = events.object_reference(exchange.info)
        is_received_stage = stage == policy.RECEIVED
        if reference is not None and not is_received_stage and record.object_metadata:
            reference = events.fill_object_reference(reference, record.object_metadata)
        event = events.build_event(
            level=record.policy_decision.level,
            audit_id=exchange.audit_id,
            stage=stage,
            caller=record.caller,
            acting=exchange.user if exchange.user is not exchange.authenticated_user else None,
            constraint=exchange.impersonation,
            reference=reference,
            response_status=status,
            request_object=None if is_received_stage else record.request_object,
            response_object=body,
            now=self._clock.now(),
            annotations={} if is_received_stage else exchange.audit_annotations,
        )
        if exchange.impersonation:
            event["authenticationMetadata"] = {"impersonationConstraint": exchange.impersonation}
        return event

    def _request_object(self, exchange: Exchange, record: Record) -> Any:
        """The body as it arrived, if the endpoint has recorded no object: a patch or delete options."""
        if record.policy_decision.level_index < policy.LEVELS.index(policy.REQUEST):
            return None
        data = exchange.request.body
        if not data:
            return None
        decoded_body = _decode_body(
            data, exchange.request.headers.get("content-type", ""), exchange.info.version
        )
        return (
            events.without_managed_fields(decoded_body)
            if record.policy_decision.omit_managed_fields
            else decoded_body
        )

    def _response_status(
        self, exchange: Exchange, response: http.Response | None, error: errors.StatusError | None
    ) -> Object:
        if error is not None:
            return _audit_status_fields(error.status)
        code = exchange.request.status or (response.status if response is not None else 0)
        if not code:
            return dict(_CLOSED_EARLY)
        if response is not None and response.content_type.startswith("application/json"):
            body = response.body if isinstance(response.body, bytes) else b"".join(response.body[:2])
            if body.startswith(b'{"kind":"Status"'):
                # A deletion responds with a Status.
                decoded_body = _decode_body(body, "application/json", "")
                if isinstance(decoded_body, dict):
                    return {**_audit_status_fields(decoded_body), "code": code}
        return {"metadata": {}, "code": code}

    def _response_object(self, exchange: Exchange, record: Record, response: http.Response | None) -> Any:
        captured_response = exchange.request.captured_response
        if response is not None:
            body = response.body if isinstance(response.body, bytes) else b"".join(response.body)
            media_type, headers = response.content_type, dict(response.headers)
        elif captured_response:
            body, media_type, headers = (
                b"".join(captured_response),
                exchange.request.captured_content_type,
                {},
            )
        else:
            return None
        if headers.get("Content-Encoding") == "gzip" or body.startswith(b"\x1f\x8b"):
            body = gzip.decompress(body)
        if not exchange.info.is_resource_request:
            return None
        with nesting.with_increased_limits(nesting.UNLIMITED):
            decoded_body = _decode_body(body, media_type, exchange.info.version)
        return (
            events.without_managed_fields(decoded_body)
            if record.policy_decision.omit_managed_fields
            else decoded_body
        )

    async def run(self) -> None:
        """Runs the backends' background tasks until cancelled."""
        async with asyncio.TaskGroup() as group:
            for backend, _ in self._backends:
                group.create_task(backend.run(), name=f"audit/{backend.name}")

    def close(self) -> None:
        for backend, _ in self._backends:
            backend.close()


def _audit_status_fields(status: Object) -> Object:
    result: Object = {"metadata": {}}
    for field in ("status", "message", "reason", "details", "code"):
        if status.get(field):
            result[field] = status[field]
    return result


_YAML = "yaml"
#: Bytes of a body that are parsed on the event loop.
_MAX_INLINE_BYTES, _MAX_INLINE_YAML_BYTES = 32 * 1024, 8 * 1024
_UNKNOWN = GroupVersionKind("", "v1", "Status")


def _annotate_latency(exchange: Exchange) -> None:
    """Records the duration of a slow request, and how long it waited in a queue and for webhooks."""
    request, context = exchange.request, exchange.context
    total_seconds = request.connection.server.clock() - request.started_at
    if total_seconds <= _SLOW_REQUEST_SECONDS or exchange.info.verb == "watch":
        return
    seconds_by_layer = {"total": total_seconds, "apf-queue-wait": exchange.queue_wait_seconds}
    if context is not None:
        seconds_by_layer["mutating-webhook"] = context.mutating_webhook_seconds
        seconds_by_layer["validating-webhook"] = context.webhook_seconds - context.mutating_webhook_seconds
    for layer, seconds in seconds_by_layer.items():
        if rounded_seconds := round(seconds, 6):
            exchange.audit_annotations[f"apiserver.latency.k8s.io/{layer}"] = format_duration(rounded_seconds)


def _body_size(response: http.Response) -> int:
    return len(response.body) if isinstance(response.body, bytes) else sum(map(len, response.body))


async def _parse_in_worker_if_large(exchange: Exchange, size: int, parse: Callable[[], Any]) -> Any:
    """Calls ``parse`` for a body of ``size`` bytes, in a worker if that can take long."""
    headers = exchange.request.headers
    uses_yaml = _YAML in headers.get("accept", "") or _YAML in headers.get("content-type", "")
    if size > (_MAX_INLINE_YAML_BYTES if uses_yaml else _MAX_INLINE_BYTES) or offloading.is_request_heavy():
        return await offloading.offload(exchange.user.name, parse)
    return parse()


def _is_json(data: bytes) -> bool:
    try:
        msgspec.json.decode(data, type=msgspec.Raw)
    except msgspec.DecodeError:
        return False
    return True


def _decode_body(data: bytes, media_type: str, version: str) -> Any:
    """Decodes a body for an event, or returns None if that fails."""
    try:
        if _YAML in media_type and not _is_json(data):
            return yamltext.load(data)
        if "protobuf" in media_type:
            return protobuf.decode(data, _UNKNOWN)
        if nesting.get_limits() != nesting.UNLIMITED:
            nesting.check(data)
        return msgspec.json.decode(data)
    except msgspec.DecodeError, errors.StatusError, ValueError, RecursionError:
        return None
