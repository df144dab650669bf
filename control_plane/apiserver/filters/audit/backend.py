"""The audit backend interface, the audit metrics and the truncation of large events.

Source: k8s.io/apiserver/pkg/audit/{types.go, metrics.go}, plugin/pkg/audit/truncate.
"""

import logging
from collections.abc import Iterable, Sequence
from typing import Protocol

from prometheus_client.core import CounterMetricFamily, Metric

from control_plane.api.meta import Object
from control_plane.apiserver.filters.audit import event as events

log = logging.getLogger(__name__)

TRUNCATED = "audit.k8s.io/truncated"


class Backend(Protocol):
    """A destination for audit events. ``name`` labels its error metric."""

    name: str

    async def process(self, batch: Sequence[Object]) -> bool:
        """Handles a batch, and returns False if events were lost."""

    async def run(self) -> None:
        """Runs until cancelled, then flushes buffered events."""

    def close(self) -> None: ...


class Counters:
    """Counts audit events, levels, errors and rejected requests for Prometheus."""

    def __init__(self) -> None:
        self.event_count = 0
        self.rejected_request_count = 0
        self.errors_by_plugin: dict[str, int] = {}
        self.counts_by_level: dict[str, int] = {}

    def record_failure(self, plugin: str, events: int, problem: object) -> None:
        self.errors_by_plugin[plugin] = self.errors_by_plugin.get(plugin, 0) + events
        log.error("Error in audit plugin '%s' affecting %d audit events: %s", plugin, events, problem)

    def collect(self) -> Iterable[Metric]:
        yield CounterMetricFamily(
            "apiserver_audit_event",
            "Counter of audit events generated and sent to the audit backend.",
            value=self.event_count,
        )
        yield CounterMetricFamily(
            "apiserver_audit_requests_rejected",
            "Counter of apiserver requests rejected due to an error in audit logging backend.",
            value=self.rejected_request_count,
        )
        errors = CounterMetricFamily(
            "apiserver_audit_error",
            "Counter of audit events that failed to be audited properly. Plugin identifies the plugin "
            "affected by the error.",
            labels=("plugin",),
        )
        for plugin, count in self.errors_by_plugin.items():
            errors.add_metric((plugin,), count)
        yield errors
        levels = CounterMetricFamily(
            "apiserver_audit_level",
            "Counter of policy levels for audit events (1 per request).",
            labels=("level",),
        )
        for level, count in self.counts_by_level.items():
            levels.add_metric((level,), count)
        yield levels


class TruncatingBackend:
    """Strips objects from oversized events, drops those that remain too large, and splits batches.

    Both limits are in bytes of JSON.
    """

    def __init__(self, backend: Backend, counters: Counters, *, most_event: int, most_batch: int) -> None:
        self.name = backend.name
        self._backend = backend
        self._audit_counters = counters
        self._max_event_bytes, self._max_batch_bytes = most_event, most_batch

    async def process(self, batch: Sequence[Object]) -> bool:
        succeeded = True
        sub_batch: list[Object] = []
        size = 0
        for event in batch:
            truncated_event, event_size = self._truncate_event(event)
            if truncated_event is None:
                self._audit_counters.record_failure("truncate", 1, "event is too large even after truncating")
                continue
            if sub_batch and size + event_size > self._max_batch_bytes:
                succeeded = await self._backend.process(sub_batch) and succeeded
                sub_batch, size = [], 0
            sub_batch.append(truncated_event)
            size += event_size
        if sub_batch:
            succeeded = await self._backend.process(sub_batch) and succeeded
        return succeeded

    def _truncate_event(self, event: Object) -> tuple[Object | None, int]:
        size = len(events.encode(event))
        if size <= self._max_event_bytes:
            return event, size
        if event["level"] not in ("Request", "RequestResponse"):
            return None, size
        stripped_event = {
            key: value for key, value in event.items() if key not in ("requestObject", "responseObject")
        }
        stripped_event["annotations"] = {**(event.get("annotations") or {}), TRUNCATED: "true"}
        size = len(events.encode(stripped_event))
        return (stripped_event, size) if size <= self._max_event_bytes else (None, size)

    async def run(self) -> None:
        await self._backend.run()

    def close(self) -> None:
        self._backend.close()
