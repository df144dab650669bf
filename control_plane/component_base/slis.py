"""The results of health checks, for ``/metrics/slis``.

Source: k8s.io/component-base/metrics/prometheus/slis.
"""

from collections import Counter

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

PATH = "/metrics/slis"


class Results:
    """Records health check results. As upstream, a check appears once it has run."""

    def __init__(self) -> None:
        self._last_result_by_check: dict[tuple[str, str], bool] = {}
        self._result_counts: Counter[tuple[str, str, str]] = Counter()

    def record(self, check: str, endpoint: str, *, passed: bool) -> None:
        self._last_result_by_check[check, endpoint] = passed
        self._result_counts[check, endpoint, "success" if passed else "error"] += 1

    def collect(self) -> list[Metric]:
        gauge = GaugeMetricFamily(
            "kubernetes_healthcheck",
            "This metric records the result of a single healthcheck.",
            labels=("name", "type"),
        )
        counter = CounterMetricFamily(
            "kubernetes_healthchecks",
            "This metric records the results of all healthcheck.",
            labels=("name", "type", "status"),
        )
        for check, has_passed in self._last_result_by_check.items():
            gauge.add_metric(check, int(has_passed))
        for labels, count in self._result_counts.items():
            counter.add_metric(labels, count)
        return [gauge, counter]
