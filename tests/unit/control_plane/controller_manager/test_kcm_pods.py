"""What controllers of pods share: the order of deletion, batches, expectations, adoption, back-off."""

from datetime import UTC, datetime

import pytest

from control_plane.api.errors import StatusError, not_found
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.controller_manager import pods
from control_plane.controller_manager.expectations import Expectations
from control_plane.controller_manager.workload import scale_down_order
from control_plane.lib.clock import FakeClock
from tests.support import builders

NOW = datetime(2026, 1, 2, tzinfo=UTC)


def pod(
    name: str = "p",
    *,
    node: str = "n1",
    phase: str = "Running",
    ready: str = "2026-01-01T00:00:00Z",
    created: str = "2026-01-01T00:00:00Z",
    restarts: int = 0,
    cost: str = "",
) -> Object:
    metadata = {"annotations": {scale_down_order.DELETION_COST: cost} if cost else {}}
    status = {"phase": phase, "containerStatuses": [{"restartCount": restarts}]}
    readiness = {"ready": bool(ready), "ready_changed": ready}
    return builders.pod(name, created=created, metadata=metadata, nodeName=node, status=status, **readiness)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        pytest.param(pod(node=""), pod(), id="unassigned"),
        pytest.param(pod(phase="Pending"), pod(), id="pending"),
        pytest.param(pod(ready=""), pod(), id="not-ready"),
        pytest.param(pod(cost="-5"), pod(), id="cheap"),
        pytest.param(pod(node="crowded"), pod(), id="crowded-node"),
        pytest.param(pod(ready="2026-01-01T23:59:00Z"), pod(), id="ready-for-a-short-time"),
        pytest.param(pod(restarts=3), pod(), id="restarted"),
        pytest.param(pod(created="2026-01-01T23:59:00Z"), pod(), id="young"),
    ],
)
def test_pods_are_deleted_in_upstreams_order(first: Object, second: Object) -> None:
    related = {"crowded": 3, "n1": 1}
    assert scale_down_order.deletion_rank(first, NOW, related) < scale_down_order.deletion_rank(
        second, NOW, related
    )


def test_pod_availability_waits_for_min_ready_seconds() -> None:
    recently_ready = pod(ready="2026-01-01T23:59:50Z")
    assert pods.is_pod_available(recently_ready, 0, NOW)
    assert pods.is_pod_available(recently_ready, 10, NOW)
    assert not pods.is_pod_available(recently_ready, 11, NOW)


async def test_slow_start_doubles_its_batches_and_stops_at_the_first_failing_one() -> None:
    calls: list[int] = []

    async def action(index: int) -> None:
        calls.append(index)
        if index == 4:
            raise not_found("pods", "x")

    with pytest.raises(StatusError, match="x"):
        await pods.slow_start_batch(100, action)
    assert calls == list(range(7))


async def test_expectations_are_satisfied_when_observed_or_after_five_minutes() -> None:
    clock = FakeClock()
    expectations: Expectations[str] = Expectations(clock)
    expectations.expect("a", creations=2, deletions=["x"])
    expectations.creation_observed("a")
    expectations.deletion_observed("a", "x")
    expectations.deletion_observed("a", "x")
    assert not expectations.is_satisfied("a")
    expectations.creation_observed("a")
    assert expectations.is_satisfied("a")
    expectations.expect("b", creations=1)
    await clock.advance(301)
    assert expectations.is_satisfied("b")


def test_pod_from_template_gets_generate_name_and_one_controller_ref() -> None:
    owner: Object = {"metadata": {"name": "web", "namespace": "ns", "uid": "u"}}
    kind = GroupVersionKind("apps", "v1", "ReplicaSet")
    new_pod = pods.pod_from_template({"metadata": {"labels": {"a": "b"}}, "spec": {"x": 1}}, owner, kind)
    assert new_pod["metadata"]["generateName"] == "web-"
    assert new_pod["metadata"]["labels"] == {"a": "b"}
    assert [item["uid"] for item in new_pod["metadata"]["ownerReferences"] if item["controller"]] == ["u"]
