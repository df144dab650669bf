"""Latency metrics for the two admission phases and for each plugin.

Source: k8s.io/apiserver/pkg/admission/metrics/metrics.go.
"""

from collections.abc import Iterable

from prometheus_client import REGISTRY
from prometheus_client.core import Metric

from control_plane.lib.metrics.histogram import Histogram, LabeledHistograms

BUCKETS = (0.005, 0.025, 0.1, 0.5, 1.0, 2.5)


class StepMetrics:
    """Collects the latencies. ``step`` is ``admit`` or ``validate``."""

    def __init__(self) -> None:
        self._steps = LabeledHistograms(
            "apiserver_admission_step_admission_duration_seconds",
            "Admission sub-step latency histogram in seconds, broken out for each operation and API resource "
            "and step type (validate or admit).",
            ("type", "operation", "rejected"),
            BUCKETS,
        )
        self._plugins = LabeledHistograms(
            "apiserver_admission_controller_admission_duration_seconds",
            "Latency of each admission plugin in seconds, by operation and step type (validate or admit).",
            ("name", "type", "operation", "rejected"),
            BUCKETS,
        )

    def step_histogram(self, step: str, operation: str, *, rejected: bool) -> Histogram:
        return self._steps[step, operation, "true" if rejected else "false"]

    def plugin_histogram(self, name: str, step: str, operation: str, *, rejected: bool) -> Histogram:
        return self._plugins[name, step, operation, "true" if rejected else "false"]

    def observe(self, step: str, operation: str, seconds: float, *, rejected: bool) -> None:
        self.step_histogram(step, operation, rejected=rejected).observe(seconds)

    def collect(self) -> Iterable[Metric]:
        return self._steps.family(), self._plugins.family()


METRICS = StepMetrics()
REGISTRY.register(METRICS)
