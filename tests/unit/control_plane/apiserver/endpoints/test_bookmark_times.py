"""When watches get their bookmarks."""

import pytest

from control_plane.apiserver.endpoints.watch import next_bookmark_time


def test_watch_bookmarks_on_one_connection_are_sent_at_same_time() -> None:
    moments = {round(next_bookmark_time(now, 10_000, 0.5), 6) for now in (16, 30.001, 47.3, 74)}
    assert moments == {90}


@pytest.mark.parametrize("phase", [0, 0.25, 0.99])
def test_bookmarks_are_sent_each_minute_and_before_watch_timeout(phase: float) -> None:
    first = next_bookmark_time(1000, 10_000, phase)
    assert 1015 <= first <= 1075
    assert next_bookmark_time(first + 0.01, 10_000, phase) == pytest.approx(first + 60)
    assert next_bookmark_time(1000, 1010, phase) == 1008
