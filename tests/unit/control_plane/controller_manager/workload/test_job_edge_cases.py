"""Jobs and CronJobs that are edited, deleted or have unusual values."""

from datetime import UTC, timedelta

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, format_time, get_condition, is_deleting, name_of
from control_plane.api.resources import CRON_JOBS, JOBS, PODS
from control_plane.client.informer import SharedInformerFactory
from control_plane.controller_manager.context import ControllerContext, Options
from control_plane.controller_manager.workload import cronjob_schedule, job_indexes, job_pods
from control_plane.controller_manager.workload.cronjob import CronJobController
from control_plane.controller_manager.workload.job import JobController
from control_plane.controller_manager.workload.job_failure_policy import match_failure_policy
from control_plane.controller_manager.workload.scale_down_order import DELETION_COST, deletion_rank
from control_plane.lib import cron
from tests.unit.control_plane.client.fake_server import unavailable_error
from tests.unit.control_plane.controller_manager.job_objects import (
    NOON,
    NOW,
    count_pods,
    cron_job,
    job,
    pod,
    world_with_job,
)
from tests.unit.control_plane.controller_manager.world import World

SUSPENDED = {"type": "Suspended", "status": "True"}


def with_sidecar(target: Object, **status: object) -> Object:
    target["spec"]["initContainers"] = [{"name": "proxy", "restartPolicy": "Always"}]
    target["status"]["initContainerStatuses"] = [{"name": "proxy", **status}]
    return target


def test_indexed_job_keeps_running_pod_of_duplicate_index() -> None:
    stuck, running = pod("stuck", "Pending", index=0), pod("running", index=0)
    assert job_indexes.pods_with_duplicate_or_invalid_index(
        job(completionMode="Indexed"), [stuck, running]
    ) == [stuck]


async def test_a_job_scales_down_its_newest_pod_regardless_of_deletion_cost() -> None:
    world = world_with_job(job(parallelism=1))
    async with world.running(JobController):
        (oldest,) = world.names(PODS)
        await world.change(PODS, oldest, {"metadata": {"annotations": {DELETION_COST: "-5"}}})
        await world.clock.advance(10)
        await world.change(JOBS, "j", {"spec": {"parallelism": 2}})
        await world.change(JOBS, "j", {"spec": {"parallelism": 1}})
        assert [name_of(item) for item in world.all(PODS) if not is_deleting(item)] == [oldest]


async def test_long_job_name_is_truncated_to_fit_index_in_pod_name() -> None:
    owner = job(completionMode="Indexed", parallelism=1)
    owner["metadata"]["name"] = "j" * 60
    world = world_with_job(owner)
    async with world.running(JobController):
        assert world.all(PODS)[0]["metadata"]["generateName"] == "j" * 55 + "-0-"


def test_the_failure_policy_reports_a_regular_container_before_a_sidecar() -> None:
    rule = {"action": "FailJob", "onExitCodes": {"operator": "NotIn", "values": [9]}}
    failed = with_sidecar(pod("a", "Failed"), state={"terminated": {"exitCode": 137}})
    assert match_failure_policy(job(podFailurePolicy={"rules": [rule]}), failed).message.startswith(
        "Container c "
    )


def test_job_pod_finish_time_includes_sidecar_exit() -> None:
    finished_at = NOW + timedelta(seconds=20)
    failed = with_sidecar(pod("a", "Failed"), state={"terminated": {"finishedAt": format_time(finished_at)}})
    assert job_pods.finish_time(failed) == finished_at


def test_sidecar_restarts_break_ties_in_the_scale_down_order() -> None:
    restarted = with_sidecar(pod("a"), restartCount=3)
    assert deletion_rank(restarted, NOW, {}) < deletion_rank(pod("b"), NOW, {})


def test_terminating_job_removes_finalizers_from_running_pods() -> None:
    owner, running = job(), pod("a")
    owner["metadata"]["deletionTimestamp"] = format_time(NOW)
    counts = count_pods(owner, [running])
    assert (counts.release, counts.uncounted_failed) == ([running], [])


async def test_resuming_a_job_restarts_its_deadline() -> None:
    status = {"startTime": "2000-01-01T00:00:00Z", "conditions": [SUSPENDED]}
    world = world_with_job(job(status, activeDeadlineSeconds=60))
    async with world.running(JobController):
        assert world.find(JOBS, "j")["status"]["startTime"] == format_time(world.clock.now())
        assert len(world.all(PODS)) == 2


async def test_a_job_that_finishes_while_suspended_is_not_reported_as_resumed() -> None:
    world = world_with_job(job({"conditions": [SUSPENDED]}, suspend=True, completions=0))
    async with world.running(JobController):
        assert get_condition(world.find(JOBS, "j"), "Suspended") == SUSPENDED
        assert world.events() == ["Completed"]


async def test_job_with_more_successes_than_completions_emits_event() -> None:
    world = world_with_job(job({"succeeded": 4}))
    async with world.running(JobController):
        assert sorted(world.events()) == ["Completed", "TooManySucceededPods"]


async def test_cron_job_with_very_long_starting_deadline_still_runs() -> None:
    owner = cron_job(startingDeadlineSeconds=2**63 - 1)
    assert cronjob_schedule.most_recent_schedule(owner, cron.parse("0 11 * * *"), UTC, NOON).missed == 1
    world = World()
    world.store(CRON_JOBS, owner)
    async with world.running(CronJobController):
        await world.clock.advance(61)
        assert world.names(JOBS)


@pytest.mark.parametrize(
    ("schedule", "reason"), [("0 0 30 2 *", "InvalidSchedule"), ("TZ=UTC 0 0 1 6 *", "UnsupportedSchedule")]
)
async def test_unusual_cron_job_schedule_emits_event(schedule: str, reason: str) -> None:
    world = World()
    world.store(CRON_JOBS, cron_job(schedule=schedule))
    async with world.running(CronJobController):
        assert reason in world.events()


async def test_a_work_queue_job_that_is_suspended_after_a_success_completes() -> None:
    world = world_with_job(job(completions=None))
    async with world.running(JobController):
        first, second = world.names(PODS)
        await world.change(PODS, first, {"status": {"phase": "Succeeded"}})
        await world.change(JOBS, "j", {"spec": {"suspend": True}})
        await world.delete_and_settle(PODS, second)
        conditions = world.find(JOBS, "j")["status"]["conditions"]
        assert [item["type"] for item in conditions] == ["SuccessCriteriaMet", "Complete"]


def finished_job_of(owner_uid: str) -> Object:
    reference = {
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "name": "c",
        "uid": owner_uid,
        "controller": True,
    }
    metadata = {"name": "c-1", "namespace": "ns", "ownerReferences": [reference]}
    return {"metadata": metadata, "status": {"conditions": [{"type": "Complete", "status": "True"}]}}


async def test_history_limit_of_terminating_cron_job_deletes_finished_jobs() -> None:
    world, owner = World(), cron_job(successfulJobsHistoryLimit=0)
    owner["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    world.store(CRON_JOBS, owner)
    world.store(JOBS, finished_job_of("u"))
    async with world.running(CronJobController):
        assert world.names(JOBS) == []


async def test_recreated_cron_job_leaves_the_jobs_of_its_predecessor_alone() -> None:
    world, finished = World(), finished_job_of("earlier")
    finished["status"]["completionTime"] = "2025-01-01T00:00:00Z"
    world.store(CRON_JOBS, cron_job(successfulJobsHistoryLimit=0, suspend=True))
    world.store(JOBS, finished)
    world.store(JOBS, {"metadata": {**finished["metadata"], "name": "c-2"}})
    async with world.running(CronJobController):
        assert (world.names(JOBS), world.events()) == (["c-1", "c-2"], [])
        assert not world.find(CRON_JOBS, "c").get("status")


async def test_cron_job_that_is_recreated_during_a_sync_inherits_no_jobs() -> None:
    world, finished = World(), finished_job_of("u")
    world.store(CRON_JOBS, cron_job(suspend=True))
    world.store(JOBS, finished)
    async with world.running(CronJobController):
        # The cache still has the old CronJob when an unknown Job makes the controller read it again.
        recreated = cron_job(successfulJobsHistoryLimit=0, suspend=True)
        recreated["metadata"] |= {"uid": "later", "resourceVersion": "99"}
        world.objects["cronjobs", "ns", "c"] = recreated
        world.store(JOBS, {"metadata": {**finished["metadata"], "name": "c-2"}}, "ADDED")
        await world.clock.advance(0)
        assert (world.names(JOBS), world.events()) == (["c-1", "c-2"], [])


async def test_a_finished_job_adopts_no_pods() -> None:
    world = world_with_job(job({"conditions": [{"type": "Complete", "status": "True"}]}))
    orphan = pod("orphan", held=False)
    orphan["metadata"]["labels"] = {"job": "j"}
    world.store(PODS, orphan)
    async with world.running(JobController):
        assert "ownerReferences" not in world.find(PODS, "orphan")["metadata"]


async def test_delayed_pod_creation_does_not_duplicate_job_index(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = world_with_job(job(completionMode="Indexed", parallelism=1))
    create, delayed = world.create, []

    async def time_out(resource, obj: Object, namespace: str = "") -> Object:
        delayed.append(obj)
        raise unavailable_error()

    monkeypatch.setattr(world, "create", time_out)
    async with world.running(JobController):
        pass
    monkeypatch.undo()
    world.context = ControllerContext(
        world, SharedInformerFactory(world, world.clock), world.clock, Options()
    )
    async with world.running(JobController):  # The next leader.
        with pytest.raises(StatusError, match="already exists"):
            await create(PODS, delayed[0])


async def test_each_replacement_pod_of_job_index_gets_new_name() -> None:
    world = world_with_job(job(completionMode="Indexed", parallelism=1))
    names = set()
    async with world.running(JobController):
        for _ in range(3):
            (name,) = world.names(PODS)
            names.add(name)
            await world.change(PODS, name, {"status": {"phase": "Failed"}})
            await world.delete_and_settle(PODS, name)
            await world.clock.advance(60)
    assert len(names) == 3


async def test_a_job_that_fails_while_it_is_suspended_has_a_start_time() -> None:
    """The API server rejects a finished Job without one, so the Job would never finish."""
    world = world_with_job(job({"conditions": [SUSPENDED], "failed": 1}, suspend=True, backoffLimit=0))
    async with world.running(JobController):
        failed = world.find(JOBS, "j")
        assert get_condition(failed, "Failed")
        assert failed["status"].get("startTime")
