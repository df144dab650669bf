"""Replica counts from metrics. The cases are from upstream's replica_calculator_test.go, by topic."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from control_plane.controller_manager.autoscaling import replicas
from control_plane.controller_manager.autoscaling.replicas import NoProposal, Sample, Settings
from tests.support import builders

_NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)
_SETTINGS = Settings()


def _format_time(moment: datetime) -> str:
    return moment.isoformat().replace("+00:00", "Z")


def _pod(
    name: str,
    *,
    phase: str = "Running",
    ready: bool = True,
    started: float = 3600,
    changed: float = 3500,
    request: str | None = "1",
) -> dict[str, Any]:
    """``started`` and ``changed`` (the last readiness change) are in seconds ago."""
    requests = {} if request is None else {"cpu": request}
    status = {"phase": phase, "startTime": _format_time(_NOW - timedelta(seconds=started))}
    since = _format_time(_NOW - timedelta(seconds=changed))
    containers = [builders.container("main", requests=requests)]
    return builders.pod(name, containers=containers, ready=ready, ready_changed=since, status=status)


def _samples(**values: int) -> dict[str, Sample]:
    return {name: Sample(value, _NOW, 30.0) for name, value in values.items()}


def _replicas_by_utilization(
    current: int, target: int, pods: list[dict[str, Any]], samples: dict[str, Sample]
) -> int:
    groups = replicas.group_pods(pods, samples, "cpu", _SETTINGS, _NOW)
    requests = replicas.requests_of(pods, "cpu")
    return replicas.replicas_for_utilization(current, target, samples, requests, groups, _SETTINGS).replicas


@pytest.mark.parametrize(
    ("target", "pods", "samples", "expected"),
    [
        pytest.param(30, ("a", "b", "c"), {"a": 300, "b": 500, "c": 700}, 5, id="more-are-needed"),
        pytest.param(50, ("a", "b", "c"), {"a": 100, "b": 300, "c": 500}, 2, id="fewer-will-do"),
        pytest.param(100, ("a", "b", "c"), {"a": 1010, "b": 1030, "c": 1020}, 3, id="within-the-tolerance"),
        pytest.param(50, ("a", "b"), {"a": 1000}, 2, id="without-metrics-idle-when-more-would-be-needed"),
        pytest.param(50, ("a", "b"), {"a": 100}, 2, id="without-metrics-busy-when-fewer-would-do"),
    ],
)
def test_replica_count_follows_resource_utilization(
    target: int, pods: tuple[str, ...], samples: dict[str, int], expected: int
) -> None:
    assert (
        _replicas_by_utilization(len(pods), target, [_pod(name) for name in pods], _samples(**samples))
        == expected
    )


@pytest.mark.parametrize(
    "starting",
    [
        pytest.param(_pod("b", phase="Pending"), id="pending"),
        pytest.param(_pod("b", ready=False, started=60, changed=60), id="unready-and-young"),
        pytest.param(_pod("b", started=60, changed=10), id="ready-for-less-than-the-metric-s-window"),
        pytest.param(_pod("b", ready=False, started=3600, changed=3595), id="never-was-ready"),
    ],
)
def test_cpu_usage_of_starting_pod_is_ignored(starting: dict[str, Any]) -> None:
    samples = _samples(a=600, b=5000)
    assert _replicas_by_utilization(2, 50, [_pod("a"), starting], samples) == 2


def test_missing_resource_request_error_names_pod() -> None:
    with pytest.raises(NoProposal, match="missing request for cpu in container main of Pod b"):
        replicas.requests_of([_pod("a"), _pod("b", request=None)], "cpu")


def test_no_metrics_gives_no_replica_proposal() -> None:
    with pytest.raises(NoProposal, match="did not receive metrics"):
        _replicas_by_utilization(1, 50, [_pod("a")], {})


def test_value_target_uses_ready_pods_and_average_value_uses_all() -> None:
    pods = [_pod("a"), _pod("b"), _pod("c", ready=False)]
    assert replicas.replicas_for_total_value(3, 20_000, 10_000, pods, _SETTINGS).replicas == 4
    assert replicas.replicas_for_per_pod_value(3, 20_000, 5_000, _SETTINGS) == replicas.Proposal(4, 6667)


def test_terminating_pod_usage_is_ignored() -> None:
    terminating = _pod("b")
    terminating["metadata"]["deletionTimestamp"] = _format_time(_NOW)
    assert _replicas_by_utilization(1, 50, [_pod("a"), terminating], _samples(a=500, b=1000)) == 1


def test_pod_without_metrics_is_assumed_to_use_target_above_100_percent() -> None:
    pods = [_pod("a"), _pod("b")]
    assert _replicas_by_utilization(2, 200, pods, _samples(a=1600)) == 2
    assert _replicas_by_utilization(2, 200, pods, _samples(a=100)) == 2
