"""Metrics for admission policy decisions and their latency.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/{validating,mutating}/metrics/metrics.go.
"""

from collections import defaultdict
from collections.abc import Iterable

from prometheus_client import REGISTRY
from prometheus_client.core import CounterMetricFamily, Metric

from control_plane.lib.metrics.histogram import Histogram, HistogramFamily

BUCKETS = (0.0000005, 0.001, 0.01, 0.1, 1.0)


class PolicyMetrics:
    """A prometheus_client collector for one of the two kinds of policies."""

    def __init__(self, kind: str, labels: tuple[str, ...]) -> None:
        self._metric_name_prefix = f"apiserver_{kind}_admission_policy_check"
        self._policy_type = kind
        self._label_names = labels
        self._latency_histograms: defaultdict[tuple[str, ...], Histogram] = defaultdict(
            lambda: Histogram(BUCKETS)
        )

    def observe(self, seconds: float, *labels: str) -> None:
        self._latency_histograms[labels].observe(seconds)

    def collect(self) -> Iterable[Metric]:
        policy_noun = "Validation" if self._policy_type == "validating" else "Mutation"
        total = CounterMetricFamily(
            self._metric_name_prefix,
            f"{policy_noun} admission policy check total, labeled by policy and further identified by binding"
            + (" and enforcement action taken." if "enforcement_action" in self._label_names else "."),
            labels=self._label_names,
        )
        durations = HistogramFamily(
            f"{self._metric_name_prefix}_duration_seconds",
            f"{policy_noun} admission latency for individual "
            f"{policy_noun.lower()} expressions in seconds, labeled by "
            "policy and binding.",
            labels=self._label_names,
        )
        for labels, histogram in self._latency_histograms.items():
            total.add_metric(labels, histogram.count)
            durations.add_histogram(labels, histogram)
        yield total
        yield durations


VALIDATING = PolicyMetrics("validating", ("policy", "policy_binding", "error_type", "enforcement_action"))
MUTATING = PolicyMetrics("mutating", ("policy", "policy_binding", "error_type"))
REGISTRY.register(VALIDATING)
REGISTRY.register(MUTATING)
