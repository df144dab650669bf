"""Calls one admission webhook and records the outcome.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/{mutating,validating}/dispatcher.go.
"""

import logging
import time
from typing import Any

import msgspec

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.matching import MatchedResource
from control_plane.apiserver.admission.webhook import review
from control_plane.apiserver.admission.webhook.configuration import Webhook
from control_plane.apiserver.admission.webhook.metrics import CALLING_ERROR, INTERNAL_ERROR, METRICS, NO_ERROR
from control_plane.apiserver.webhook import client
from control_plane.apiserver.webhook.error_messages import CallFailed

log = logging.getLogger(__name__)

_DRY_RUN_SAFE = ("None", "NoneOnDryRun")


class CallingFailed(Exception):
    """The webhook was unreachable or sent an invalid response, so its failure policy applies."""

    def __init__(self, name: str, reason: str, code: int) -> None:
        super().__init__(f'failed calling webhook "{name}": {reason}')
        self.status_code = code


class Rejected(Exception):
    """The webhook denied the request."""

    def __init__(self, status: StatusError) -> None:
        super().__init__(status.message)
        self.status_error = status


class Invocation(msgspec.Struct, frozen=True):
    """A webhook to call, its position among all webhooks and the resource version that matched."""

    webhook: Webhook
    index: int
    matched: MatchedResource


def pre_encode_object(obj: Object | None) -> Any:
    """Encodes an object once for all webhooks that receive it."""
    return None if obj is None else msgspec.Raw(msgspec.json.encode(obj))


async def call_webhook(
    clients: client.ClientManager,
    invocation: Invocation,
    attributes: AdmissionAttributes,
    obj: Any,
    old: Any,
) -> review.Verdict:
    """Calls the webhook, records its warnings and audit annotations, and returns its approval.

    Raises: CallingFailed, Rejected, or StatusError if the webhook does not support dry runs.
    """
    webhook = invocation.webhook
    if attributes.dry_run and webhook.side_effects not in _DRY_RUN_SAFE:
        raise review.dry_run_unsupported_error(webhook.name)
    uid = review.new_uid()
    try:
        version = review.negotiate_version(webhook.versions)
    except review.InvalidResponse as error:
        raise CallingFailed(webhook.name, f"could not create admission objects: {error}", 400) from error
    try:
        target = clients.get_client(webhook.client_config)
    except ValueError as error:
        raise CallingFailed(webhook.name, f"could not get REST client: {error}", 400) from error
    body = review.build_review(version, review.build_request(uid, attributes, invocation.matched, obj, old))
    context, started_at = attributes.context, time.perf_counter()
    injected_faults = context.fault_hooks
    try:
        if injected_faults is not None and injected_faults.is_webhook_unavailable(webhook.name):
            raise target.connection_refused_error(webhook.timeout)
        response = await target.post(body, webhook.timeout, deadline=attributes.context.deadline)
    except CallFailed as error:
        raise CallingFailed(webhook.name, f"failed to call webhook: {error}", error.code) from error
    finally:
        # Validating webhooks are called in parallel, and the time that they share counts once.
        now = time.perf_counter()
        waited_seconds = now - max(started_at, context.last_webhook_ended_at)
        context.webhook_seconds += waited_seconds
        if webhook.phase == "admit":
            context.mutating_webhook_seconds += waited_seconds
        context.last_webhook_ended_at = now
    try:
        webhook_result = review.verify_response(response, version, uid, mutating=webhook.phase == "admit")
    except review.InvalidResponse as error:
        raise CallingFailed(webhook.name, f"received invalid webhook response: {error}", 503) from error
    attributes.context.warnings.extend(webhook_result.warnings)
    for key, value in webhook_result.audit_annotations.items():
        add_audit_annotation(attributes, f"{webhook.name}/{key}", value)
    if not webhook_result.allowed:
        raise Rejected(review.denial_error(webhook.name, webhook_result.status))
    return webhook_result


def add_audit_annotation(attributes: AdmissionAttributes, key: str, value: str) -> None:
    """Sets an audit annotation unless it already has a value."""
    existing_value = attributes.context.audit_annotations.setdefault(key, value)
    if existing_value != value:
        log.warning("failed to set audit annotation %s: it is already set to another value", key)


class CallMetrics:
    """Records the latency and result of a webhook call."""

    def __init__(self, webhook: Webhook, operation: str) -> None:
        self._webhook = webhook
        self._operation = operation
        self._started_at = time.perf_counter()

    def record_allowed(self) -> None:
        self._observe_latency(rejected=False, code=200)

    def record_failure(self, error: CallingFailed) -> None:
        """Records a failed call, which counts as a rejection only if the webhook fails closed."""
        if not self._webhook.fail_open:
            self._count_rejection(CALLING_ERROR, error.status_code)
        self._observe_latency(rejected=not self._webhook.fail_open, code=error.status_code)

    def record_rejected(self, error: Rejected) -> None:
        self._count_rejection(NO_ERROR, error.status_error.code)
        self._observe_latency(rejected=True, code=error.status_error.code)

    def record_internal_error(self) -> None:
        self._count_rejection(INTERNAL_ERROR, 0)
        self._observe_latency(rejected=True, code=0)

    def _count_rejection(self, error_type: str, code: int) -> None:
        METRICS.count_rejection(self._webhook.name, self._webhook.phase, self._operation, error_type, code)

    def _observe_latency(self, *, rejected: bool, code: int) -> None:
        METRICS.observe(
            self._webhook.name,
            self._webhook.phase,
            self._operation,
            time.perf_counter() - self._started_at,
            rejected=rejected,
            code=code,
        )
