"""Creates and deletes batches of pods for the ReplicaSet, Job and DaemonSet controllers.

Source: k8s.io/kubernetes/pkg/controller (manageReplicas, manageJob, syncNodes).
"""

import asyncio
from collections.abc import Callable, Sequence

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import ObjectKey, key_of, uid_of
from control_plane.client.informer import Informer
from control_plane.controller_manager.expectations import Expectations
from control_plane.controller_manager.pods import (
    MAX_CONCURRENT_REQUESTS,
    PodControl,
    is_namespace_terminating,
    run_batch,
    slow_start_batch,
)
from control_plane.lib.clock import Clock, RealClock

#: The requests in flight that the owners of one controller divide among them, and the smallest share.
_SHARED_REQUESTS, _MIN_REQUESTS = 16, 2


class PodBatches:
    """Sends a controller's pod requests and keeps its expectations in step with them.

    A request that fails or is never sent produces no watch event, so its expectation is cleared here.
    """

    def __init__(
        self,
        control: PodControl,
        expectations: Expectations[ObjectKey],
        pods: Informer[v1.Pod],
        clock: Clock | None = None,
    ) -> None:
        self._pod_control = control
        self._expectations = expectations
        self._pod_informer = pods
        self._clock = clock or RealClock()
        self._scaling_owners = 0

    async def apply(
        self,
        owner: v1.PartialObjectMetadata,
        *,
        create: Sequence[v1.Pod] = (),
        delete: Sequence[v1.Pod] = (),
        on_created: Callable[[v1.Pod], None] = lambda _: None,
    ) -> None:
        """Creates pods with a slow start, then deletes pods concurrently, and raises the first error.

        The deletions are sent even if a creation has failed, but not after a cancellation.
        """
        if not create and not delete:
            return
        self._expectations.expect(
            key_of(owner), len(create), [uid_of(pod) for pod in delete], owner_uid=uid_of(owner)
        )
        self._scaling_owners += 1
        try:
            await self._create_pods(owner, create, on_created)
        except Exception:
            await asyncio.gather(self._delete_pods(owner, delete), return_exceptions=True)
            raise
        else:
            await self._delete_pods(owner, delete)
        finally:
            self._scaling_owners -= 1

    def _concurrency(self) -> int:
        """Returns an owner's share. With a common semaphore, it would wait for other owners' webhooks."""
        return max(_MIN_REQUESTS, min(_SHARED_REQUESTS // self._scaling_owners, MAX_CONCURRENT_REQUESTS))

    async def _create_pods(
        self, owner: v1.PartialObjectMetadata, pods: Sequence[v1.Pod], on_created: Callable[[v1.Pod], None]
    ) -> None:
        key = key_of(owner)
        attempted_count = 0

        async def create_pod(index: int) -> None:
            nonlocal attempted_count
            attempted_count += 1
            try:
                created_pod = await self._pod_control.create(pods[index], owner)
            except BaseException as error:
                self._expectations.creation_observed(key)
                if not (isinstance(error, StatusError) and is_namespace_terminating(error)):
                    raise
            else:
                self._pod_informer.cache_own_write(created_pod)
                on_created(created_pod)

        try:
            await slow_start_batch(len(pods), create_pod, clock=self._clock, concurrency=self._concurrency)
        finally:
            for _ in range(len(pods) - attempted_count):
                self._expectations.creation_observed(key)

    async def _delete_pods(self, owner: v1.PartialObjectMetadata, pods: Sequence[v1.Pod]) -> None:
        await run_batch(
            range(len(pods)),
            lambda index: self._delete_pod(owner, pods[index]),
            self._clock,
            self._concurrency(),
        )

    async def _delete_pod(self, owner: v1.PartialObjectMetadata, pod: v1.Pod) -> None:
        try:
            await self._pod_control.delete(pod, owner)
        except BaseException as error:
            self._expectations.deletion_observed(key_of(owner), uid_of(pod))
            if not is_not_found(error):
                raise
