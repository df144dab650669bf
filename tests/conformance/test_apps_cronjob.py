"""CronJobs. Source: test/e2e/apps/cronjob.go.

No test waits for the clock: a CronJob that last ran before its scheduled minute has missed a run, and starts
at once.
"""

from datetime import UTC, datetime, timedelta

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.conformance.workloads import job
from tests.e2e.cluster import eventually


def _cron_job(**spec: object) -> Object:
    """A CronJob that starts suspended. Its Jobs run until they are deleted."""
    return {
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": {"name": "cron"},
        "spec": {
            "schedule": "0 0 31 2 *",  # never
            "timeZone": "Etc/UTC",
            "suspend": True,
            "jobTemplate": {"spec": job("unnamed", "sleep", "infinity")["spec"]},
            **spec,
        },
    }


def _make_overdue(namespace: Namespace, body: Object, minutes_ago: int, suspend: bool = False) -> None:
    """Makes the CronJob miss its hourly run, which was due this many minutes ago."""
    due_time = datetime.now(UTC) - timedelta(minutes=minutes_ago)
    before = (due_time - timedelta(minutes=1)).strftime("%Y-%m-%dT%H:%M:00Z")

    def edit(obj: Object) -> None:
        obj["status"]["lastScheduleTime"] = before

    namespace.api.update_with_retry(namespace.path_of(body, "status"), edit)
    spec = {"schedule": f"{due_time.minute} * * * *", "suspend": suspend}
    namespace.api.patch(namespace.path_of(body), {"spec": spec})
    # A new schedule alone waits for its next time; any other change has the controller look now.
    namespace.api.patch(namespace.path_of(body), {"metadata": {"annotations": {"due": due_time.isoformat()}}})


def _wait_for_active_jobs(namespace: Namespace, body: Object, count: int) -> set[str]:
    """UIDs of the active Jobs in the CronJob's status."""
    return eventually(
        lambda: {active["uid"] for active in namespace.refresh(body)["status"].get("active") or []},
        lambda actual: len(actual) == count,
        what=f"{count} jobs active",
    )


def _wait_for_event(namespace: Namespace, reason: str) -> None:
    events = namespace.path("v1", "events")
    eventually(
        lambda: namespace.api.get(events, fieldSelector=f"involvedObject.kind=CronJob,reason={reason}")[
            "items"
        ],
        what=f"the event {reason}",
    )


@pytest.mark.conformance("[sig-apps] CronJob should schedule multiple jobs concurrently")
def test_cronjob_allow_policy_runs_jobs_concurrently(namespace: Namespace) -> None:
    body = _cron_job(concurrencyPolicy="Allow")
    namespace.create(body)
    for count in (1, 2):
        _make_overdue(namespace, body, minutes_ago=4 - count)
        _wait_for_active_jobs(namespace, body, count)


@pytest.mark.conformance("[sig-apps] CronJob should not schedule new jobs when ForbidConcurrent")
def test_cronjob_forbid_policy_does_not_start_second_job(namespace: Namespace) -> None:
    body = _cron_job(concurrencyPolicy="Forbid")
    namespace.create(body)
    _make_overdue(namespace, body, minutes_ago=3)
    first = _wait_for_active_jobs(namespace, body, 1)
    _make_overdue(namespace, body, minutes_ago=2)
    _wait_for_event(namespace, "JobAlreadyActive")
    assert _wait_for_active_jobs(namespace, body, 1) == first


@pytest.mark.conformance("[sig-apps] CronJob should replace jobs when ReplaceConcurrent")
def test_cronjob_replace_policy_replaces_running_job(namespace: Namespace) -> None:
    body = _cron_job(concurrencyPolicy="Replace")
    namespace.create(body)
    _make_overdue(namespace, body, minutes_ago=3)
    first = _wait_for_active_jobs(namespace, body, 1)
    _make_overdue(namespace, body, minutes_ago=2)
    eventually(lambda: _wait_for_active_jobs(namespace, body, 1) != first, what="another job")
    jobs = namespace.path("batch/v1", "jobs")
    eventually(lambda: len(namespace.api.get(jobs)["items"]) == 1, what="the first job gone")


@pytest.mark.conformance("[sig-apps] CronJob should not schedule jobs when suspended")
def test_suspended_cronjob_creates_no_jobs(namespace: Namespace) -> None:
    """A second CronJob that is also due proves that the controller has run."""
    body, witness = _cron_job(), {**_cron_job(), "metadata": {"name": "witness"}}
    namespace.create(body)
    namespace.create(witness)
    _make_overdue(namespace, body, minutes_ago=2, suspend=True)
    _make_overdue(namespace, witness, minutes_ago=2)
    _wait_for_active_jobs(namespace, witness, 1)
    assert len(namespace.api.get(namespace.path("batch/v1", "jobs"))["items"]) == 1
