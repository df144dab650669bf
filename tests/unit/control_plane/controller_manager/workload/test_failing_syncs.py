"""A Job whose pod requests keep failing still meets its deadlines and reports its status."""

from collections.abc import Callable

import pytest

from control_plane.api.errors import internal_error
from control_plane.api.meta import get_condition, is_deleting
from control_plane.api.resources import JOBS, PODS
from control_plane.controller_manager.workload import job_pods, job_progress
from control_plane.controller_manager.workload.job import JobController
from tests.unit.control_plane.controller_manager.job_objects import job, world_with_job


def rejecting(rejected: str, *, after: int = 0) -> Callable[[str], None]:
    count = 0

    def fail(request: str) -> None:
        nonlocal count
        count += request == rejected
        if request == rejected and count > after:
            raise internal_error("failed calling webhook")

    return fail


async def test_a_job_that_cannot_create_pods_fails_at_its_deadline():
    world = world_with_job(job(activeDeadlineSeconds=700))
    world.fail = rejecting("create pods")
    async with world.running(JobController):
        await world.clock.advance(701)
        assert get_condition(world.find(JOBS, "j"), "Failed")["reason"] == "DeadlineExceeded"


async def test_a_job_retries_a_rejected_pod_at_least_every_minute():
    world = world_with_job(job())
    world.fail = rejecting("create pods")
    async with world.running(JobController):
        await world.clock.advance(700)
        world.fail = lambda _: None
        await world.clock.advance(61)
        assert len(world.all(PODS)) == 2


async def test_a_failing_job_counts_its_finished_pods_while_it_cannot_delete_the_others():
    world = world_with_job(job(backoffLimit=0))
    world.fail = rejecting("delete pods")
    async with world.running(JobController):
        await world.change(PODS, world.names(PODS)[0], {"status": {"phase": "Failed"}})
        status = world.find(JOBS, "j")["status"]
        assert (status.get("failed"), status["active"], status.get("conditions")) == (1, 1, None)
        world.fail = lambda _: None
        await world.clock.advance(1)
        assert get_condition(world.find(JOBS, "j"), "FailureTarget")


async def test_a_suspended_job_leaves_no_pod_running_without_its_finalizer():
    world = world_with_job(job())
    async with world.running(JobController):
        world.fail = rejecting("patch pods", after=1)
        await world.change(JOBS, "j", {"spec": {"suspend": True}})
        states = {(is_deleting(pod), job_pods.has_tracking_finalizer(pod)) for pod in world.all(PODS)}
        assert (False, False) not in states
        assert (False, True) in states


@pytest.mark.parametrize("mode", ["NonIndexed", "Indexed"])
async def test_more_successes_than_one_sync_can_record_are_not_run_again(mode, monkeypatch):
    monkeypatch.setattr(job_progress, "MAX_UNCOUNTED", 2)
    world = world_with_job(job(completions=5, parallelism=5, completionMode=mode))
    async with world.running(JobController):
        for pod in world.all(PODS):
            world.store(PODS, {**pod, "status": {"phase": "Succeeded"}})
        await world.clock.advance(1)
        assert len(world.all(PODS)) == world.find(JOBS, "j")["status"]["succeeded"] == 5
        assert get_condition(world.find(JOBS, "j"), "Complete")


async def test_more_failures_than_one_sync_can_record_exceed_the_backoff_limit(monkeypatch):
    monkeypatch.setattr(job_progress, "MAX_UNCOUNTED", 2)
    world = world_with_job(job(completions=5, parallelism=5, backoffLimit=4))
    async with world.running(JobController):
        await world.clock.advance(700)
        for pod in world.all(PODS):
            world.store(PODS, {**pod, "status": {"phase": "Failed"}})
        await world.clock.advance(1)
        assert len(world.all(PODS)) == world.find(JOBS, "j")["status"]["failed"] == 5
