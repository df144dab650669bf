"""Waits continue while there is progress, and poll less often the longer nothing happens."""

import contextlib
import io
import time

import pytest

from kubeforge import progress, waiting
from tests.support.virtual_time import VirtualClock
from tests.support.waiting import eventually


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


def test_long_wait_without_a_report_of_its_own_says_what_it_waits_for(monkeypatch):
    monkeypatch.setattr(waiting, "clock", VirtualClock())
    heard = []
    with waiting.reporting(heard.append):
        waiting.ProgressTimeout(60).sleep_sync("a short wait")
        wait = waiting.ProgressTimeout(60)
        while wait.elapsed < 30:
            wait.sleep_sync("waiting for a new leader")
    wait.sleep_sync("after the step")
    assert heard == ["waiting for a new leader"]


def test_log_is_not_silent_while_a_machine_stays_in_one_step():
    stream = io.StringIO()
    with contextlib.closing(progress.PlainReporter(stream, verbose=False, silence=0.01)) as view:
        view.stage_started("addons")
        view.step("cp1", "changed: Configure etcd")
        view.step("shop", "waiting for Deployment web")
        reminder = "addons: still running: shop: waiting for Deployment web\n"
        eventually(lambda: reminder in stream.getvalue(), "the reminder")
        view.stage_ended("addons", 1, "")
        time.sleep(0.05)
    assert stream.getvalue().endswith("addons: done in 1.0 s\n")
