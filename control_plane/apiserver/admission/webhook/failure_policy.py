"""Decides whether a request proceeds when an admission webhook fails or times out.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/{mutating,validating}/dispatcher.go.
"""

import contextlib
import logging
from collections.abc import Iterator

from control_plane.api import errors
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.webhook import call
from control_plane.apiserver.admission.webhook.configuration import Webhook
from control_plane.apiserver.admission.webhook.metrics import METRICS

log = logging.getLogger(__name__)


@contextlib.contextmanager
def apply(webhook: Webhook, attributes: AdmissionAttributes, annotation: str) -> Iterator[None]:
    """Applies ``failurePolicy`` to the enclosed call. An ignored failure gets the audit ``annotation``.

    Raises: StatusError if the webhook rejects the request or fails closed.
    """
    outcome = call.CallMetrics(webhook, attributes.operation)
    try:
        yield
    except call.CallingFailed as error:
        outcome.record_failure(error)
        if not webhook.fail_open:
            log.warning("Failed calling webhook, failing closed %s: %s", webhook.name, error)
            raise errors.internal_error(str(error)) from error
        log.warning("Failed calling webhook, failing open %s: %s", webhook.name, error)
        METRICS.count_fail_open(webhook.name, webhook.phase)
        call.add_audit_annotation(attributes, annotation, webhook.name)
    except call.Rejected as error:
        outcome.record_rejected(error)
        try:
            raise error.status_error from error
        finally:
            del error.status_error  # The two errors would refer to each other.
    except errors.StatusError:
        outcome.record_internal_error()
        raise
    else:
        outcome.record_allowed()
