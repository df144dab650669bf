"""Authorization metrics, which are counted in a dict and rendered on each scrape.

Source: k8s.io/apiserver/pkg/authorization/{metrics,cel}/metrics.go, pkg/endpoints/filters/metrics.go,
plugin/pkg/authorizer/webhook/metrics.
"""

from collections.abc import Iterable
from functools import cache

from prometheus_client import REGISTRY, Counter, Histogram, Metric
from prometheus_client.core import CounterMetricFamily

_WEBHOOK_BUCKETS = (0.001, 0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 15.0, 25.0, 30.0)


class Decisions:
    """Terminal decisions by the authorizer that made them."""

    def __init__(self) -> None:
        #: (type, name, decision)
        self.decision_counts: dict[tuple[str, str, str], int] = {}

    def record_decision(self, kind: str, name: str, decision: str) -> None:
        key = (kind, name, decision)
        self.decision_counts[key] = self.decision_counts.get(key, 0) + 1

    def collect(self) -> Iterable[Metric]:
        total = CounterMetricFamily(
            "apiserver_authorization_decisions",
            "Total number of terminal decisions made by an authorizer split by authorizer type, name, and "
            "decision.",
            labels=("type", "name", "decision"),
        )
        for key, count in self.decision_counts.items():
            total.add_metric(key, count)
        yield total


DECISIONS = Decisions()
REGISTRY.register(DECISIONS)


class WebhookMetrics:
    """The metrics of authorization webhooks and their match conditions."""

    def __init__(self) -> None:
        self.evaluations_counter = Counter(
            "apiserver_authorization_webhook_evaluations",
            "Round-trips to authorization webhooks.",
            ("name", "result"),
        )
        self.duration_histogram = Histogram(
            "apiserver_authorization_webhook_duration_seconds",
            "Request latency in seconds.",
            ("name", "result"),
            buckets=_WEBHOOK_BUCKETS,
        )
        self.fail_open_counter = Counter(
            "apiserver_authorization_webhook_evaluations_fail_open",
            "NoOpinion results due to webhook timeout or error.",
            ("name", "result"),
        )
        self.exclusions_counter = Counter(
            "apiserver_authorization_match_condition_exclusions",
            "Total number of exclusions when an authorization webhook is skipped because match conditions "
            "exclude it.",
            ("type", "name"),
        )
        self.condition_errors = Counter(
            "apiserver_authorization_match_condition_evaluation_errors",
            "Total number of errors when an authorization webhook encounters a match condition error split "
            "by authorizer type and name.",
            ("type", "name"),
        )
        self.condition_seconds = Histogram(
            "apiserver_authorization_match_condition_evaluation_seconds",
            "Authorization match condition evaluation time in seconds, split by authorizer type and name.",
            ("type", "name"),
            buckets=(0.001, 0.005, 0.01, 0.025, 0.1, 0.2, 0.25),
        )


@cache
def webhook_metrics() -> WebhookMetrics:
    """Returns the webhook metrics, which are registered on first use."""
    return WebhookMetrics()
