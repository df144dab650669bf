"""Metrics for the latency and results of admission webhooks.

Source: k8s.io/apiserver/pkg/admission/metrics/metrics.go.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from prometheus_client import REGISTRY
from prometheus_client.core import CounterMetricFamily, Metric

from control_plane.apiserver.admission.webhook.configuration import Phase
from control_plane.lib.metrics.histogram import LabeledHistograms

BUCKETS = (0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0)
_MAX_CODE = 600

CALLING_ERROR = "calling_webhook_error"
INTERNAL_ERROR = "apiserver_internal_error"
NO_ERROR = "no_error"


class WebhookMetrics:
    """Collects webhook latencies, rejections and match condition results for Prometheus."""

    def __init__(self) -> None:
        self._duration_histograms = LabeledHistograms(
            "apiserver_admission_webhook_admission_duration_seconds",
            "Admission webhook latency histogram in seconds, identified by name and broken out for each "
            "operation and API resource and type (validate or admit).",
            ("name", "type", "operation", "rejected"),
            BUCKETS,
        )
        self._request_counts: dict[tuple[str, str, str, str, str], int] = {}
        self._rejection_counts: dict[tuple[str, str, str, str, str], int] = {}
        self._fail_open_counts: dict[tuple[str, str], int] = {}
        self._exclusion_counts: dict[tuple[str, str, str, str], int] = {}
        self._condition_error_counts: dict[tuple[str, str, str, str], int] = {}

    def observe(
        self, name: str, phase: Phase, operation: str, seconds: float, *, rejected: bool, code: int
    ) -> None:
        rejected_label = "true" if rejected else "false"
        self._duration_histograms[name, phase, operation, rejected_label].observe(seconds)
        total = (name, phase, operation, str(min(code, _MAX_CODE)), rejected_label)
        self._request_counts[total] = self._request_counts.get(total, 0) + 1

    def count_rejection(self, name: str, phase: Phase, operation: str, error_type: str, code: int) -> None:
        key = (name, phase, operation, error_type, str(min(code, _MAX_CODE)))
        self._rejection_counts[key] = self._rejection_counts.get(key, 0) + 1

    def count_fail_open(self, name: str, phase: Phase) -> None:
        self._fail_open_counts[name, phase] = self._fail_open_counts.get((name, phase), 0) + 1

    def count_exclusion(self, name: str, phase: str, operation: str, kind: str = "webhook") -> None:
        key = (name, kind, phase, operation)
        self._exclusion_counts[key] = self._exclusion_counts.get(key, 0) + 1

    def count_condition_error(self, name: str, phase: str, operation: str, kind: str = "webhook") -> None:
        key = (name, kind, phase, operation)
        self._condition_error_counts[key] = self._condition_error_counts.get(key, 0) + 1

    def collect(self) -> Iterable[Metric]:
        yield self._duration_histograms.family()
        requests = CounterMetricFamily(
            "apiserver_admission_webhook_request",
            "Admission webhook request total, identified by name and broken out for each admission type "
            "(validating or mutating) and operation.",
            labels=("name", "type", "operation", "code", "rejected"),
        )
        for total, count in self._request_counts.items():
            requests.add_metric(total, count)
        yield requests
        yield _counter_without_total_suffix(
            "apiserver_admission_webhook_rejection_count",
            "Admission webhook rejection count, identified by name and broken out for each admission type "
            "(validating or admit) and operation.",
            ("name", "type", "operation", "error_type", "rejection_code"),
            self._rejection_counts,
        )
        yield _counter_without_total_suffix(
            "apiserver_admission_webhook_fail_open_count",
            "Admission webhook fail open count, identified by name and broken out for each admission type "
            "(validating or mutating).",
            ("name", "type"),
            self._fail_open_counts,
        )
        for name, text, table in (
            (
                "apiserver_admission_match_condition_exclusions",
                "Admission match condition evaluation exclusions count, identified by name of resource "
                "containing the match condition.",
                self._exclusion_counts,
            ),
            (
                "apiserver_admission_match_condition_evaluation_errors",
                "Admission match condition evaluation errors count, identified by name of resource "
                "containing the match condition.",
                self._condition_error_counts,
            ),
        ):
            family = CounterMetricFamily(name, text, labels=("name", "kind", "type", "operation"))
            for labels, count in table.items():
                family.add_metric(labels, count)
            yield family


def _counter_without_total_suffix(
    name: str, text: str, labels: tuple[str, ...], table: Mapping[Any, int]
) -> Metric:
    """A counter whose name does not end in ``_total``, which the library would add."""
    metric = Metric(name, text, "unknown")
    for values, count in table.items():
        metric.add_sample(name, dict(zip(labels, values, strict=True)), count)
    return metric


METRICS = WebhookMetrics()
REGISTRY.register(METRICS)
