"""The registry through which components list, wake and evict pods. ``manager`` adds and removes them.

Source: kubernetes pkg/kubelet/pod_workers.go.
"""

from collections.abc import Callable, Collection, Iterable, Iterator

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.pods.worker import PodWorker, PodWorkerState


class PodWorkers:
    """The pod workers by UID. ``sources_ready`` returns whether all pod sources have synced."""

    def __init__(self, sources_ready: Callable[[], bool]) -> None:
        self.sources_ready = sources_ready
        self._workers: dict[str, PodWorker] = {}

    # ---- lookups
    def __iter__(self) -> Iterator[PodWorker]:
        return iter(list(self._workers.values()))

    def __contains__(self, uid: object) -> bool:
        return uid in self._workers

    def get(self, uid: str) -> PodWorker | None:
        return self._workers.get(uid)

    def add(self, worker: PodWorker) -> None:
        self._workers[worker.uid] = worker

    def remove(self, uid: str) -> None:
        self._workers.pop(uid, None)

    def pod_by_name(self, namespace: str, name: str) -> v1.Pod | None:
        """The newest pod of that name: its predecessor may still be cleaning up."""
        for pod in self.pods()[::-1]:
            if meta.name_of(pod) == name and meta.namespace_of(pod) == namespace:
                return pod
        return None

    def pods(self) -> list[v1.Pod]:
        return [worker.pod for worker in self]

    def active_pods(self) -> list[v1.Pod]:
        """Returns the pods that are syncing or terminating, with their allocated resources."""
        return [worker.allocated_pod for worker in self.workers_holding_resources()]

    def workers_holding_resources(self) -> list[PodWorker]:
        """Returns the workers whose pods use node resources. Rejected and finished pods never do."""
        return [
            worker
            for worker in self
            if worker.state in (PodWorkerState.SYNC_POD, PodWorkerState.TERMINATING_POD)
            and not (worker.is_rejected or pod_util.is_terminal(worker.pod))
        ]

    def other_active_pods(self, uid: str) -> list[v1.Pod]:
        """Returns the other active pods. Like the scheduler, it ignores those already deleted from
        the API.
        """
        return [
            worker.allocated_pod
            for worker in self.workers_holding_resources()
            if worker.uid != uid and not worker.removed
        ]

    def active_pod_uids(self) -> set[str] | None:
        """Returns the UIDs of the active pods, or None until all sources have synced."""
        return {worker.uid for worker in self.workers_holding_resources()} if self.sources_ready() else None

    # ---- signals to workers
    def wake(self, uid: str) -> None:
        worker = self._workers.get(uid)
        if worker is not None:
            worker.wake()

    def wake_many(self, uids: Iterable[str]) -> None:
        for uid in uids:
            self.wake(uid)

    def wake_all(self) -> None:
        self.wake_many(list(self._workers))

    def retry_resizes(self, check_resize_fits: Callable[[v1.Pod], object]) -> None:
        """Wakes the pods whose deferred resize now passes ``check_resize_fits``, most important first."""

        def resize_sort_key(worker: PodWorker) -> tuple[int, bool, int]:
            priority = pod_util.spec_of(worker.pod).get("priority") or 0
            return -priority, pod_util.qos_class(worker.pod) != "Guaranteed", worker.resize_arrival

        for worker in sorted((worker for worker in self if worker.resize_pending), key=resize_sort_key):
            if worker.state == PodWorkerState.SYNC_POD and check_resize_fits(worker.pod) is None:
                worker.wake()

    async def free_disk_space(self) -> None:
        """Removes the containers and logs of finished pods. Raises: RuntimeCallError."""
        for worker in self:
            await worker.free_disk_space()

    def evict(self, uid: str, message: str, grace: int, disrupted: bool) -> None:
        worker = self._workers.get(uid)
        if worker is not None:
            worker.disruption_message = message if disrupted else worker.disruption_message
            worker.request_termination(failure=("Evicted", message), grace=grace)

    def preempt(self, uid: str, message: str) -> None:
        """Preempts a pod with its normal grace period."""
        worker = self._workers.get(uid)
        if worker is not None:
            worker.disruption_message = "Pod was preempted by Kubelet to accommodate a critical pod."
            worker.request_termination(failure=("Preempting", message))

    def terminate_for_shutdown(self, uid: str, failure: tuple[str, str], grace: int) -> None:
        """Terminates a pod for node shutdown. ``failure`` is the reason and message."""
        worker = self._workers.get(uid)
        if worker is not None:
            worker.disruption_message = failure[1]
            if worker.failure is None and not pod_util.is_static(worker.pod):
                worker.may_succeed = True
            worker.request_termination(failure=failure, grace=grace)

    def are_pods_released(self, uids: Collection[str]) -> bool:
        """Whether these pods have stopped and released their resources."""
        return all(uid not in self._workers or self._workers[uid].resources_released for uid in uids)
