"""Which copies of a volume expire, and what a PVC's annotations ask for."""

import datetime

import pytest

from control_plane.lib.volume_copies import records, retention
from tests.support.volume_copies import NOW, copy

NIGHTLY = "30 3 * * *"


def test_copies_expire_beyond_keep_and_the_schedules_last_runs() -> None:
    copies = [copy(hours=24 * days) for days in range(5)]
    assert retention.expired(copies, 3, NIGHTLY, NOW) == [copies[4], copies[3]]


def test_burst_of_copies_pushes_out_no_recent_one() -> None:
    copies = [copy(hours=48), copy(hours=24), *(copy(hours=number / 1000) for number in range(50))]
    assert retention.expired(copies, 3, NIGHTLY, NOW) == []


def test_last_copy_and_last_consistent_copy_never_expire() -> None:
    older, consistent = copy(hours=9000, consistency="paused"), copy(hours=8000, consistency="paused")
    assert retention.expired([older, consistent, copy(hours=7000)], 1, NIGHTLY, NOW) == [older]


@pytest.mark.parametrize(
    ("schedule", "hours", "is_overdue"),
    [(NIGHTLY, 24, False), (NIGHTLY, 49, True), ("*/5 * * * *", 1, True), ("0 3 29 2 *", 9000, False)],
)
def test_copy_is_overdue_after_a_whole_period(schedule: str, hours: int, is_overdue: bool) -> None:
    assert (NOW - datetime.timedelta(hours=hours) < retention.overdue_before(schedule, NOW)) is is_overdue


@pytest.mark.parametrize(
    "annotations",
    [
        {records.MODE: "false"},
        *({records.MODE: "pause", records.PAUSE_SECONDS: text} for text in ("0", "601", "²", "")),
    ],
)
def test_volume_with_a_malformed_annotation_is_still_copied(annotations: dict[str, str]) -> None:
    policy = records.policy_of({"metadata": {"annotations": annotations}})
    assert policy.mode == "pause" and "must be" in policy.problem


def test_pods_are_paused_unless_the_pvc_asks_for_a_live_copy() -> None:
    assert records.policy_of({}) == records.policy_of(None) == records.Policy(mode="pause")
    assert records.policy_of({"metadata": {"annotations": {records.MODE: "live"}}}).mode == "live"
