"""Counting a Job's pods exactly once, and deciding when the Job has finished."""

from datetime import timedelta
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.api.meta import Object, format_time
from control_plane.controller_manager.lifecycle import ttl_after_finished
from control_plane.controller_manager.workload import (
    job_backoff,
    job_completion,
    job_indexes,
    job_pods,
    job_progress,
)
from tests.unit.control_plane.controller_manager.job_objects import NOW, count_pods, job, pod


@pytest.mark.parametrize("text", ["", "0", "1,3-5,7", "0,1", "2-9,11"])
def test_job_index_list_text_round_trips(text: str) -> None:
    assert job_pods.format_indexes(job_pods.parse_indexes(text)) == text


@given(st.frozensets(st.integers(0, 200)))
def test_job_index_set_round_trips(indexes: frozenset[int]) -> None:
    assert job_pods.parse_indexes(job_pods.format_indexes(indexes)) == indexes


def test_job_pod_stays_uncounted_until_its_finalizer_is_removed() -> None:
    owner = job()
    first = count_pods(owner, [pod("a", "Succeeded"), pod("b", "Failed"), pod("c")])
    assert (first.uncounted_succeeded, first.uncounted_failed) == (["a"], ["b"])
    assert (first.succeeded, first.failed) == (0, 0)
    assert [item["metadata"]["uid"] for item in first.release] == ["a", "b"]
    status = {
        "uncountedTerminatedPods": {
            "succeeded": first.uncounted_succeeded,
            "failed": first.uncounted_failed,
        }
    }
    recounted = count_pods(job(status), [pod("a", "Succeeded", held=False), pod("b", "Failed")])
    assert (recounted.succeeded, recounted.uncounted_succeeded) == (1, [])
    assert (recounted.failed, recounted.uncounted_failed) == (0, ["b"])


def test_job_pod_counting_is_idempotent_after_interruption() -> None:
    pods = [pod("a", "Succeeded"), pod("b", "Failed")]
    first = count_pods(job(), pods)
    status = {
        "uncountedTerminatedPods": {
            "succeeded": first.uncounted_succeeded,
            "failed": first.uncounted_failed,
        }
    }
    second = count_pods(job(status), pods)
    assert not second.changed
    assert second.uncounted_succeeded == ["a"]


def test_deleted_pod_is_counted_from_uncounted_terminated_pods() -> None:
    status = {"succeeded": 1, "uncountedTerminatedPods": {"succeeded": ["a"], "failed": ["b"]}}
    result = count_pods(job(status), [])
    assert (result.succeeded, result.failed) == (2, 1)


def test_terminating_pod_counts_as_failed_unless_replacement_policy_is_failed() -> None:
    terminating = pod("a", deleting=True)
    assert count_pods(job(), [terminating]).uncounted_failed == ["a"]
    assert count_pods(job(podReplacementPolicy="Failed"), [terminating]).uncounted_failed == []


def test_running_pods_count_as_failed_when_job_has_failed() -> None:
    assert count_pods(job(), [pod("a")], ended="Failed").uncounted_failed == ["a"]


def test_pods_stopped_by_successful_job_lose_finalizer_without_being_counted() -> None:
    result = count_pods(job(), [pod("a")], ended="Complete")
    assert result.uncounted_failed == []
    assert [item["metadata"]["name"] for item in result.release] == ["a"]


def test_indexed_job_counts_each_completion_index_once() -> None:
    owner = job(completionMode="Indexed")
    result = count_pods(owner, [pod("a", "Succeeded", index=0), pod("b", "Succeeded", index=0)])
    assert (result.succeeded, set(result.completed)) == (1, {0})
    out_of_range = count_pods(owner, [pod("c", "Succeeded", index=9)])
    assert (out_of_range.succeeded, len(out_of_range.release)) == (0, 1)


def _terminal_condition_of(owner: Object, pods: list[Object]) -> job_completion.TerminalCondition | None:
    return job_completion.terminal_condition(owner, count_pods(owner, pods), pods, NOW)


@pytest.mark.parametrize(
    ("owner", "pods", "reason"),
    [
        pytest.param(job({"succeeded": 3}), [], "CompletionsReached", id="enough-successes"),
        pytest.param(job({"succeeded": 2}), [], None, id="one-missing"),
        pytest.param(job({"failed": 7}), [], "BackoffLimitExceeded", id="too-many-failures"),
        pytest.param(job({"failed": 6}), [], None, id="at-the-limit"),
        pytest.param(
            job({"startTime": "2026-01-01T11:59:00Z"}, activeDeadlineSeconds=60),
            [pod("a")],
            "DeadlineExceeded",
            id="deadline",
        ),
        pytest.param(
            job({"startTime": "2026-01-01T11:59:00Z"}, activeDeadlineSeconds=60, suspend=True),
            [],
            None,
            id="no-deadline-while-suspended",
        ),
        pytest.param(job({"succeeded": 1}, completions=None), [], "CompletionsReached", id="work-queue-done"),
        pytest.param(job({"succeeded": 1}, completions=None), [pod("a")], None, id="work-queue-going-on"),
        pytest.param(job(completions=0), [], "CompletionsReached", id="nothing-to-do"),
        pytest.param(
            job(
                podFailurePolicy={
                    "rules": [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [3]}}]
                }
            ),
            [pod("a", "Failed", code=3)],
            "PodFailurePolicy",
            id="failure-policy",
        ),
        pytest.param(
            job(completionMode="Indexed", backoffLimitPerIndex=0, maxFailedIndexes=0),
            [pod("a", "Failed", index=1)],
            "MaxFailedIndexesExceeded",
            id="too-many-failed-indexes",
        ),
        pytest.param(
            job({"completedIndexes": "0,2"}, completionMode="Indexed", backoffLimitPerIndex=0),
            [pod("a", "Failed", index=1)],
            "FailedIndexes",
            id="all-indexes-settled",
        ),
        pytest.param(
            job(
                {"completedIndexes": "1"},
                completionMode="Indexed",
                successPolicy={"rules": [{"succeededIndexes": "1-2", "succeededCount": 1}]},
            ),
            [],
            "SuccessPolicy",
            id="success-policy",
        ),
    ],
)
def test_job_terminal_condition_has_expected_reason(
    owner: Object, pods: list[Object], reason: str | None
) -> None:
    end = _terminal_condition_of(owner, pods)
    assert (end.reason if end else None) == reason


def test_failure_target_condition_determines_final_job_outcome() -> None:
    owner = job({"conditions": [{"type": "FailureTarget", "status": "True", "reason": "X"}], "succeeded": 3})
    end = _terminal_condition_of(owner, [])
    assert end is not None
    assert (end.kind, end.reason) == ("Failed", "X")


def test_pod_failure_policy_ignore_does_not_count_failure() -> None:
    rule = {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}
    evicted = pod("a", "Failed")
    evicted["status"]["conditions"] = [{"type": "DisruptionTarget", "status": "True"}]
    result = count_pods(job(podFailurePolicy={"rules": [rule]}), [evicted])
    assert (result.uncounted_failed, len(result.release)) == ([], 1)


@pytest.mark.parametrize(
    ("owner", "active", "expected"),
    [
        pytest.param(job(), 0, 2, id="parallelism"),
        pytest.param(job({"succeeded": 2}), 0, 1, id="what-is-missing"),
        pytest.param(job({"succeeded": 1}, completions=None), 1, 1, id="work-queue-starts-no-more"),
        pytest.param(job(completions=None), 0, 2, id="work-queue"),
        pytest.param(
            job(
                {"completedIndexes": "0", "failedIndexes": "1"},
                completionMode="Indexed",
                backoffLimitPerIndex=1,
                parallelism=9,
            ),
            0,
            1,
            id="failed-indexes-are-not-run-again",
        ),
    ],
)
def test_job_computes_desired_active_pod_count(owner: Object, active: int, expected: int) -> None:
    assert job_progress.desired_active_pods(owner, count_pods(owner, []), active) == expected


def test_job_backoff_doubles_with_failures_since_last_success() -> None:
    def backoff_seconds(*pods: Object) -> float:
        failures = job_backoff.Failures()
        failures.record_finished_pods(job(), pods)
        return failures.remaining_backoff(NOW + timedelta(seconds=1))

    assert backoff_seconds() == 0.0
    assert backoff_seconds(pod("a", "Failed")) == 9.0
    assert backoff_seconds(pod("a", "Failed", ended=NOW - timedelta(minutes=1)), pod("b", "Failed")) == 19.0
    assert backoff_seconds(pod("a", "Failed", ended=NOW - timedelta(minutes=1)), pod("b", "Succeeded")) == 0.0


def test_job_backoff_remembers_failures_of_deleted_pods() -> None:
    failures = job_backoff.Failures()
    failures.record_finished_pods(job(), [pod("a", deleting=True), pod("b", deleting=True, held=False)])
    failures.record_finished_pods(job(), [])
    assert failures.remaining_backoff(NOW) == 10.0
    failures.record_finished_pods(job(), [pod("c", "Succeeded", ended=NOW + timedelta(seconds=1))])
    assert failures.remaining_backoff(NOW) == 0.0


def failed_pod(**changes: Any) -> Object:
    result = pod("a", "Failed")
    result["status"] |= changes.pop("status", {})
    result["metadata"] |= changes
    return result


NOT_READY = {"type": "Ready", "status": "False", "lastTransitionTime": "2026-01-01T12:00:05Z"}
RUNNING = {"name": "d", "state": {"running": {}}}


@pytest.mark.parametrize(
    ("item", "second"),
    [
        pytest.param(failed_pod(), 0, id="containers"),
        pytest.param(
            failed_pod(status={"containerStatuses": [RUNNING], "conditions": [NOT_READY]}),
            5,
            id="no-longer-ready",
        ),
        pytest.param(
            failed_pod(
                status={"containerStatuses": []},
                deletionTimestamp="2026-01-01T12:00:37Z",
                deletionGracePeriodSeconds=30,
            ),
            7,
            id="asked-to-go",
        ),
        pytest.param(
            failed_pod(status={"containerStatuses": []}, creationTimestamp="2026-01-01T12:00:09Z"),
            9,
            id="made",
        ),
    ],
)
def test_job_pod_finish_time_matches_upstream(item: Object, second: int) -> None:
    """Source: TestGetFinishedTime."""
    assert job_pods.finish_time(item) == NOW + timedelta(seconds=second)


def pod_with_index_failures(uid: str, index: int, failures: int, phase: str = "Failed") -> Object:
    result = pod(uid, phase, index=index)
    result["metadata"]["annotations"][job_pods.FAILURE_COUNT_ANNOTATION] = str(failures)
    return result


def test_last_failed_pod_of_index_is_kept_until_replacement_has_failure_count() -> None:
    """Deleting the pod earlier would lose the failure count."""
    owner = job(completionMode="Indexed", backoffLimitPerIndex=3)
    first, second, other_index = (
        pod_with_index_failures("a", 0, 0),
        pod_with_index_failures("b", 0, 1),
        pod_with_index_failures("c", 1, 0),
    )
    result = count_pods(owner, [second, first, other_index])
    assert {index: item["metadata"]["uid"] for index, item in result.waiting.items()} == {0: "b", 1: "c"}
    assert result.uncounted_failed == ["a"]
    assert job_progress.inherited_failure_counts(owner, result.waiting[0]) == (2, 0)
    successor = pod_with_index_failures("d", 0, 2, "Running")
    assert count_pods(owner, [second, successor]).uncounted_failed == ["b"]
    assert count_pods(owner, [second], ended="Failed").uncounted_failed == ["b"]


def test_retained_per_index_failures_count_toward_backoff_limit() -> None:
    owner = job(completionMode="Indexed", backoffLimitPerIndex=3, backoffLimit=1)
    end = _terminal_condition_of(
        owner, [pod_with_index_failures("a", 0, 0), pod_with_index_failures("b", 1, 0)]
    )
    assert end is not None and end.reason == "BackoffLimitExceeded"


def test_indexed_job_picks_lowest_indexes_without_a_pod() -> None:
    owner = job({"completedIndexes": "0"}, completionMode="Indexed", completions=5)
    pods = [pod("a", index=1), pod("b", "Failed", index=2)]
    assert job_indexes.first_pending_indexes(owner, count_pods(owner, pods), pods, 2, terminating=False) == [
        2,
        3,
    ]


def test_indexed_job_pod_gets_index_annotation_env_and_hostname() -> None:
    indexed = job_pods.with_completion_index(job_pods.pod_template(job()), "j", 4, (1, 0))
    assert indexed["metadata"]["annotations"][job_pods.INDEX_ANNOTATION] == "4"
    assert indexed["metadata"]["annotations"][job_pods.FAILURE_COUNT_ANNOTATION] == "1"
    assert indexed["metadata"]["finalizers"] == [job_pods.FINALIZER]
    assert indexed["spec"]["hostname"] == "j-4"
    assert indexed["spec"]["containers"][0]["env"][0]["name"] == "JOB_COMPLETION_INDEX"


def test_finished_job_expires_after_ttl_seconds() -> None:
    finished = job(
        {"conditions": [{"type": "Complete", "status": "True", "lastTransitionTime": format_time(NOW)}]}
    )
    assert ttl_after_finished.seconds_until_expiry(finished, NOW) is None
    finished["spec"]["ttlSecondsAfterFinished"] = 30
    assert ttl_after_finished.seconds_until_expiry(finished, NOW + timedelta(seconds=10)) == 20.0
    assert ttl_after_finished.seconds_until_expiry(job(ttlSecondsAfterFinished=0), NOW) is None


def test_pods_stopped_by_successful_job_do_not_count_as_failed() -> None:
    owner = job(completionMode="Indexed")
    pods = [pod("a", "Succeeded", index=0), pod("b", "Failed", index=1, deleting=True, code=137)]
    assert count_pods(owner, pods, ended="Complete").uncounted_failed == []
    assert count_pods(owner, pods, ended="Failed").uncounted_failed == ["b"]
    assert count_pods(owner, [pod("c", "Failed", index=2)], ended="Complete").uncounted_failed == ["c"]


def test_an_elastic_job_forgets_completed_indexes_above_its_completions() -> None:
    owner = job(
        {"completedIndexes": "2", "succeeded": 1}, completionMode="Indexed", completions=1, parallelism=1
    )
    pods = [pod("first", index=0)]
    counts = count_pods(owner, pods)
    assert (counts.succeeded, counts.completed) == (0, frozenset())
    assert job_completion.terminal_condition(owner, counts, pods, NOW) is None


def test_job_pod_listed_as_failed_that_then_succeeds_loses_its_finalizer() -> None:
    succeeded_pod = pod("late", "Succeeded")
    counts = count_pods(
        job({"uncountedTerminatedPods": {"failed": ["late"]}}), [succeeded_pod], ended="Failed"
    )
    assert (counts.release, counts.uncounted_failed, counts.uncounted_succeeded) == (
        [succeeded_pod],
        ["late"],
        [],
    )
