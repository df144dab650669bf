"""When watches get their bookmarks."""

from __future__ import annotations

import pytest

from control_plane.apiserver.endpoints.watch import next_bookmark


def test_watches_of_one_connection_get_bookmarks_at_one_moment_whenever_they_began() -> None:
    moments = {round(next_bookmark(now, 10_000, 0.5), 6) for now in (16, 30.001, 47.3, 74)}
    assert moments == {90}


@pytest.mark.parametrize("phase", [0, 0.25, 0.99])
def test_bookmarks_come_each_minute_and_once_more_before_the_end(phase: float) -> None:
    first = next_bookmark(1000, 10_000, phase)
    assert 1015 <= first <= 1075
    assert next_bookmark(first + 0.01, 10_000, phase) == pytest.approx(first + 60)
    assert next_bookmark(1000, 1010, phase) == 1008
