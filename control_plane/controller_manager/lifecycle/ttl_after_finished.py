"""Finished Jobs with ``ttlSecondsAfterFinished`` are deleted when that time is over.

Source: k8s.io/kubernetes/pkg/controller/ttlafterfinished.
"""

from datetime import datetime

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import (
    ObjectKey,
    is_deleting,
    key_of,
    parse_time,
    resource_version_of,
    uid_of,
)
from control_plane.api.resources import JOBS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext


def seconds_until_expiry(job: v1.Job, now: datetime) -> float | None:
    """Returns the seconds until the Job expires, or None if no TTL is running."""
    limit = job["spec"].get("ttlSecondsAfterFinished")
    if limit is None or is_deleting(job):
        return None
    for item in (job.get("status") or {}).get("conditions") or ():
        if item.get("type") in ("Complete", "Failed") and item.get("status") == "True":
            finished_at = item.get("lastTransitionTime")
            if finished_at:
                return float(limit) - (now - parse_time(str(finished_at))).total_seconds()
    return None


class TtlAfterFinishedController:
    """Requeues each finished Job for its expiry time, then deletes it with its pods."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._controller: Controller[ObjectKey] = Controller(
            "ttl-after-finished-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-ttl-after-finished-syncs"),
            clock=context.clock,
        )
        self._job_informer: Informer[v1.Job] = context.informers.informer(JOBS)
        self._job_informer.add_handler(
            on_add=lambda job: self._controller.enqueue(key_of(job)),
            on_update=lambda _, new: self._controller.enqueue(key_of(new)),
        )

    async def run(self) -> None:
        await self._job_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        job = self._job_informer.lister.get_by_key(key)
        remaining_seconds = None if job is None else seconds_until_expiry(job, self._clock.now())
        if job is None or remaining_seconds is None:
            return None
        if remaining_seconds > 0:
            return remaining_seconds
        try:
            await self._client.delete(
                JOBS,
                key.name,
                key.namespace,
                propagation_policy="Foreground",
                uid=uid_of(job),
                resource_version=resource_version_of(job),
            )
        except StatusError as error:
            if not is_not_found(error):
                raise
        return None
