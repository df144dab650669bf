"""Waits continue while there is progress, and poll less often the longer nothing happens."""

import pytest

from kubeforge import waiting
from tests.support.virtual_time import VirtualClock


class Clock:
    now = 0.0

    def __call__(self):
        return self.now


def polls_until_expiry(state):
    clock = Clock()
    wait, polls = waiting.ProgressTimeout(120, clock=clock), 0
    while not wait.is_expired:
        wait.observe_state(state(clock.now))
        clock.now += wait.poll_interval
        polls += 1
    return clock.now, polls


def test_progress_deadline_expires_after_few_polls_without_progress():
    seconds, polls = polls_until_expiry(lambda now: "pending")
    assert 120 < seconds < 125 and polls < 80


def test_progress_deadline_is_extended_by_progress():
    seconds, _ = polls_until_expiry(lambda now: min(now // 100, 5))
    assert 620 < seconds < 630


def test_progress_deadline_is_not_reset_by_flapping_status():
    seconds, _ = polls_until_expiry(lambda now: now // 10 % 2)
    assert seconds < 140


def test_progress_deadline_has_overall_limit_despite_endless_progress():
    seconds, _ = polls_until_expiry(lambda now: now // 60)
    assert seconds < 120 * waiting.LIMIT_FACTOR + 5


def test_wait_reports_each_new_reason_and_stops_with_the_last(monkeypatch):
    monkeypatch.setattr(waiting, "clock", VirtualClock())
    shown = []
    wait = waiting.ProgressTimeout(10, report=shown.append, hint="look")
    with pytest.raises(waiting.TimedOut, match=r"timed out after 1\d s: 1 left") as raised:
        for _ in range(1000):
            left = 2 if waiting.now() < 5 else 1
            wait.sleep_sync(f"{left} left", state=left)
    assert (shown, raised.value.hint) == (["2 left", "1 left"], "look")
    assert waiting.now() > 15
