"""Tests the shared exponential backoff."""

import itertools

from control_plane.lib.backoff import Backoff, exponential_delay, exponential_delays


def test_backoff_delay_doubles_up_to_the_maximum_without_overflow() -> None:
    assert [exponential_delay(0.5, 3, doublings) for doublings in (0, 1, 2, 3, 5000)] == [0.5, 1, 2, 3, 3]


def test_backoff_delays_grow_by_the_factor() -> None:
    assert list(itertools.islice(exponential_delays(2, 5, 1.5), 5)) == [2, 3, 4.5, 5, 5]


def test_backoff_drops_the_key_with_the_oldest_failure_beyond_max_keys() -> None:
    backoff = Backoff(1, 8, max_keys=2)
    for key in "abac":
        backoff.record_attempt(key, 0)
    assert [backoff.remaining_since_update(key, 0.5) for key in "abc"] == [1.5, 0, 0.5]
