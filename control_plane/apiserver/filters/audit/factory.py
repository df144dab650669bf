"""Builds the auditor from the ``--audit-*`` flags.

Source: k8s.io/apiserver/pkg/server/options/audit.go.
"""

import logging

from prometheus_client import REGISTRY

from control_plane.apiserver.filters.audit import policy
from control_plane.apiserver.filters.audit.auditor import Auditor
from control_plane.apiserver.filters.audit.backend import Backend, Counters, TruncatingBackend
from control_plane.apiserver.filters.audit.buffered import BatchOptions, BufferedBackend
from control_plane.apiserver.filters.audit.log_backend import LogBackend, Rotation
from control_plane.apiserver.filters.audit.webhook_backend import WebhookBackend
from control_plane.component_base.flags import UsageError, Values
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

MODES = ("batch", "blocking", "blocking-strict")


def check(values: Values) -> None:
    """Validates the audit flags.

    Raises: UsageError with the first flag that is wrong.
    """
    for backend_name in ("log", "webhook"):
        prefix = f"audit-{backend_name}"
        mode = values.get_string(f"{prefix}-mode")
        if mode not in MODES:
            raise UsageError(f"invalid audit {backend_name} mode {mode}, allowed modes are {','.join(MODES)}")
        if values.get_string(f"{prefix}-version") != policy.API_VERSION:
            raise UsageError(f"--{prefix}-version: only {policy.API_VERSION} is known")
        if mode == "batch":
            _check_batch_flags(values, prefix)
        if values.get_bool(f"{prefix}-truncate-enabled"):
            event = values.get_int(f"{prefix}-truncate-max-event-size")
            batch = values.get_int(f"{prefix}-truncate-max-batch-size")
            if not 0 < event <= batch:
                raise UsageError(f"--{prefix}-truncate-max-event-size must be positive and at most {batch}")
    if values.get_string("audit-log-format") not in ("json", "legacy"):
        log_format = values.get_string("audit-log-format")
        raise UsageError(f"invalid audit log format {log_format}, allowed formats are legacy,json")
    for name in ("maxage", "maxbackup", "maxsize"):
        if values.get_int(f"audit-log-{name}") < 0:
            raise UsageError(
                f"--audit-log-{name} {values.get_int(f'audit-log-{name}')} can't be a negative number"
            )


def _check_batch_flags(values: Values, prefix: str) -> None:
    size, max_size = values.get_int(f"{prefix}-batch-buffer-size"), values.get_int(f"{prefix}-batch-max-size")
    if size <= 0:
        raise UsageError(f"invalid audit batch buffer size {size}, must be a positive number")
    if max_size <= 0:
        raise UsageError(f"invalid audit batch max batch size {max_size}, must be a positive number")
    if values.get_bool(f"{prefix}-batch-throttle-enable"):
        if values.get_float(f"{prefix}-batch-throttle-qps") <= 0:
            raise UsageError(f"--{prefix}-batch-throttle-qps must be a positive number")
        if values.get_int(f"{prefix}-batch-throttle-burst") <= 0:
            raise UsageError(f"--{prefix}-batch-throttle-burst must be a positive number")


def build_auditor(values: Values, clock: Clock) -> Auditor | None:
    """Returns the auditor, or None if auditing is not configured.

    Raises: UsageError.
    """
    check(values)
    path, webhook = values.get_string("audit-log-path"), values.get_string("audit-webhook-config-file")
    if not values.get_string("audit-policy-file"):
        for flag, value in (("audit-log-path", path), ("audit-webhook-config-file", webhook)):
            if value:
                log.warning("--%s records nothing, because no audit policy file is set", flag)
        return None
    audit_policy = policy.load(values.get_string("audit-policy-file"))
    counters = Counters()
    backends: list[tuple[Backend, bool]] = []
    if path:
        rotation_limits = Rotation(
            max_age=values.get_int("audit-log-maxage"),
            max_backups=values.get_int("audit-log-maxbackup"),
            max_size=values.get_int("audit-log-maxsize"),
            compress=values.get_bool("audit-log-compress"),
        )
        log_backend = LogBackend(path, values.get_string("audit-log-format"), rotation_limits, counters)
        backends.append(_wrap_backend(log_backend, "audit-log", values, counters, clock))
    if webhook:
        backoff = values.get_duration_seconds("audit-webhook-initial-backoff")
        backends.append(
            _wrap_backend(
                WebhookBackend(webhook, backoff, counters), "audit-webhook", values, counters, clock
            )
        )
    if not backends:
        return None
    REGISTRY.register(counters)
    return Auditor(policy.Evaluator(audit_policy), backends, counters, clock)


def _wrap_backend(
    backend: Backend, prefix: str, values: Values, counters: Counters, clock: Clock
) -> tuple[Backend, bool]:
    if values.get_bool(f"{prefix}-truncate-enabled"):
        backend = TruncatingBackend(
            backend,
            counters,
            most_event=values.get_int(f"{prefix}-truncate-max-event-size"),
            most_batch=values.get_int(f"{prefix}-truncate-max-batch-size"),
        )
    mode = values.get_string(f"{prefix}-mode")
    if mode == "batch":
        is_throttled = values.get_bool(f"{prefix}-batch-throttle-enable")
        options = BatchOptions(
            buffer_size=values.get_int(f"{prefix}-batch-buffer-size"),
            max_size=values.get_int(f"{prefix}-batch-max-size"),
            max_wait=values.get_duration_seconds(f"{prefix}-batch-max-wait"),
            qps=values.get_float(f"{prefix}-batch-throttle-qps") if is_throttled else 0.0,
            burst=values.get_int(f"{prefix}-batch-throttle-burst"),
        )
        backend = BufferedBackend(backend, options, counters, clock)
    return backend, mode == "blocking-strict"
