"""When a pod is evicted from a node with several NoExecute taints."""

from datetime import UTC, datetime, timedelta

from control_plane.api.meta import format_time
from control_plane.controller_manager.node.taint_eviction import seconds_until_eviction

NOW = datetime(2026, 1, 1, tzinfo=UTC)
NOT_READY, UNREACHABLE = "node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"


def _taint(key: str, age: float = 0) -> dict:
    return {"key": key, "effect": "NoExecute", "timeAdded": format_time(NOW - timedelta(seconds=age))}


def _pod(seconds: dict[str, int | None]) -> dict:
    tolerations = [
        {"key": key, "operator": "Exists", "tolerationSeconds": value} for key, value in seconds.items()
    ]
    return {"metadata": {"creationTimestamp": "2020-01-01T00:00:00Z"}, "spec": {"tolerations": tolerations}}


def test_an_older_taint_does_not_shorten_the_toleration_of_a_new_one() -> None:
    taints = [_taint("dedicated", 5000), _taint(UNREACHABLE)]
    for tolerated in (None, 86400):
        first_seen = {"dedicated": NOW - timedelta(seconds=5000)}
        assert (
            seconds_until_eviction(_pod({"dedicated": tolerated, UNREACHABLE: 300}), taints, first_seen, NOW)
            == 300
        )


def test_toleration_period_continues_when_not_ready_node_becomes_unreachable() -> None:
    pod, first_seen = _pod({NOT_READY: 300, UNREACHABLE: 300}), {}
    assert seconds_until_eviction(pod, [_taint(NOT_READY)], first_seen, NOW) == 300
    assert seconds_until_eviction(pod, [_taint(UNREACHABLE)], first_seen, NOW + timedelta(seconds=100)) == 200
