"""How many seats a request takes."""

from typing import Any, cast

import pytest

from control_plane.apiserver.filters.exchange import Exchange
from control_plane.apiserver.filters.flowcontrol import work_estimator
from control_plane.apiserver.request import RequestInfo


def _exchange(verb: str, query: dict[str, list[str]] | None = None, **fields: Any) -> Exchange:
    info = RequestInfo(
        is_resource_request=True, path="", verb=verb, version="v1", resource="pods", namespace="a", **fields
    )
    return Exchange(cast(Any, None), info, query or {}, verb == "watch")


def _estimate(
    exchange: Exchange, stored: int | None = 0, watchers: int = 0, max_seats: int = 10
) -> tuple[int, int, float]:
    watches = work_estimator.WatchCounts()
    for _ in range(watchers):
        watches.add(("", "pods", "", ""))
    return work_estimator.Estimator(lambda group, version, resource: stored, watches)(exchange, max_seats)


@pytest.mark.parametrize(
    ("exchange", "stored", "seats"),
    [
        pytest.param(_exchange("get", name="x"), 5000, 1, id="get"),
        pytest.param(_exchange("list"), 0, 1, id="empty-list"),
        pytest.param(_exchange("list"), 250, 3, id="list"),
        pytest.param(_exchange("list"), 5000, 10, id="large-list"),
        pytest.param(_exchange("list", {"limit": ["500"]}), 5000, 5, id="page"),
        pytest.param(
            _exchange("list", {"limit": ["500"]}, label_selector="a=b"), 5000, 10, id="selected-page"
        ),
        pytest.param(_exchange("list", name="x"), 5000, 1, id="list-of-one"),
        pytest.param(_exchange("list"), None, 1, id="unknown-resource"),
        pytest.param(_exchange("watch", {"resourceVersion": ["7"]}), 5000, 1, id="watch-that-resumes"),
        pytest.param(_exchange("watch", {"resourceVersion": ["0"]}), 5000, 10, id="watch-that-lists"),
        pytest.param(
            _exchange("watch", {"resourceVersion": ["7"], "sendInitialEvents": ["true"]}),
            5000,
            10,
            id="watch-list",
        ),
    ],
)
def test_apf_read_seats_scale_with_object_count(exchange: Exchange, stored: int | None, seats: int) -> None:
    assert _estimate(exchange, stored) == (seats, 0, 0.0)


def test_apf_write_holds_extra_seats_for_watch_notifications() -> None:
    write = _exchange("update", name="x")
    assert _estimate(write, watchers=9) == (1, 0, 0.0)
    assert _estimate(write, watchers=25) == (1, 3, work_estimator.EVENT_SECONDS)
    # What does not fit into the seats takes longer in them.
    seats, final, seconds = _estimate(write, watchers=200, max_seats=5)
    assert (seats, final) == (1, 5) and seconds == pytest.approx(work_estimator.EVENT_SECONDS * 20 / 5)
    token = _exchange("create", name="default", subresource="token")
    assert _estimate(token, watchers=200) == (1, 0, 0.0)


def test_apf_work_estimator_counts_watches_by_scope() -> None:
    watches = work_estimator.WatchCounts()
    cluster_wide, other_namespace = ("", "pods", "", ""), ("", "pods", "b", "")
    for key in (cluster_wide, ("", "pods", "a", ""), ("", "pods", "a", "x"), other_namespace):
        watches.add(key)
    assert watches.interested_watch_count(_exchange("update", name="x")) == 3
    assert watches.interested_watch_count(_exchange("update", name="y")) == 2
    watches.remove(cluster_wide)
    assert watches.interested_watch_count(_exchange("update", name="y")) == 1
    # A kubelet's watch of its own pods is one of many, of which an event wakes one.
    assert work_estimator.WatchCounts.watch_key(_exchange("watch", field_selector="spec.nodeName=n1")) is None


def test_max_seats_per_request_is_fraction_of_priority_level() -> None:
    assert [work_estimator.max_seats_per_request(nominal) for nominal in (1, 13, 49, 245)] == [1, 2, 8, 10]


@pytest.mark.parametrize("limit", ["²", "9" * 5000, "-1"], ids=["superscript", "huge", "negative"])
def test_list_with_invalid_limit_is_estimated_as_full_list(limit: str) -> None:
    assert _estimate(_exchange("list", {"limit": [limit]}), 250) == (3, 0, 0.0)


@pytest.mark.parametrize(
    ("exchange", "stored", "object_bytes", "seats"),
    [
        pytest.param(_exchange("list"), 0, 0, 1, id="empty"),
        pytest.param(_exchange("list"), 250, 300, 1, id="many-small-objects"),
        pytest.param(_exchange("list"), 3, 150_000, 5, id="few-large-objects"),
        pytest.param(_exchange("list"), 5000, 10_000, 10, id="capped"),
        pytest.param(_exchange("list", {"limit": ["20"]}, label_selector="a=b"), 5000, 10_000, 2, id="page"),
        pytest.param(_exchange("list", name="x"), 50, 250_000, 3, id="list-of-one"),
        pytest.param(_exchange("watch"), 3, 150_000, 5, id="watch-that-lists"),
        pytest.param(_exchange("watch", {"resourceVersion": ["7"]}), 3, 150_000, 1, id="watch-that-resumes"),
    ],
)
def test_list_takes_a_seat_for_each_100_kb(
    exchange: Exchange, stored: int, object_bytes: int, seats: int
) -> None:
    estimator = work_estimator.Estimator(
        lambda *_: stored, work_estimator.WatchCounts(), size=lambda *_: stored * object_bytes
    )
    assert estimator(exchange, 10) == (seats, 0, 0.0)
