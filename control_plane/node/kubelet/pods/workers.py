"""The workers of this node's pods, by uid. Everybody who asks which pods there are, or has one look again,
comes here; who comes and who goes is the business of ``manager``.

Source: kubernetes pkg/kubelet/pod_workers.go.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator

from control_plane.api import meta, v1
from control_plane.node.kubelet.pods.worker import PodWorker


class PodWorkers:
    """``sources_ready``: whether every source of pods has told all of its own."""

    def __init__(self, sources_ready: Callable[[], bool]) -> None:
        self.sources_ready = sources_ready
        self._workers: dict[str, PodWorker] = {}

    # ---- who there is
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

    def by_name(self, namespace: str, name: str) -> v1.Pod | None:
        """The newest pod of that name: its predecessor may still be cleaning up."""
        for pod in self.pods()[::-1]:
            if meta.name_of(pod) == name and meta.namespace_of(pod) == namespace:
                return pod
        return None

    def pods(self) -> list[v1.Pod]:
        return [worker.pod for worker in self]

    def active(self) -> list[v1.Pod]:
        """Pods that hold resources, with those they hold: neither over nor rejected."""
        return [worker.allocated for worker in self.holding()]

    def holding(self) -> list[PodWorker]:
        return [worker for worker in self if worker.state in ("syncing", "terminating")]

    def beside(self, uid: str) -> list[v1.Pod]:
        """What the other pods hold. For the scheduler one that has gone from the API takes no room any more,
        whatever is left of it here."""
        return [one.allocated for one in self.holding() if one.uid != uid and not one.removed]

    def present(self) -> set[str] | None:
        """The pods that hold resources; None until all sources have spoken."""
        return {worker.uid for worker in self.holding()} if self.sources_ready() else None

    # ---- what they are told
    def wake(self, uid: str) -> None:
        worker = self._workers.get(uid)
        if worker is not None:
            worker.wake()

    def wake_many(self, uids: Iterable[str]) -> None:
        for uid in uids:
            self.wake(uid)

    def wake_all(self) -> None:
        self.wake_many(list(self._workers))

    def evict(self, uid: str, message: str, grace: int, disrupted: bool) -> None:
        worker = self._workers.get(uid)
        if worker is not None:
            worker.disruption = message if disrupted else ""
            worker.end(failure=("Evicted", message), grace=grace)

    def preempt(self, uid: str, message: str) -> None:
        """Ends a pod in its own time, for another one."""
        worker = self._workers.get(uid)
        if worker is not None:
            worker.disruption = "Pod was preempted by Kubelet to accommodate a critical pod."
            worker.end(failure=("Preempting", message))

    def shut_down(self, uid: str, why: tuple[str, str], grace: int) -> None:
        """Ends a pod because the machine goes down; ``why``: reason and message."""
        worker = self._workers.get(uid)
        if worker is not None:
            worker.disruption = why[1]
            worker.end(failure=why, grace=grace)

    def gone(self, uids: Collection[str]) -> bool:
        """Whether nothing is left of these pods but what they have logged."""
        return all(uid not in self._workers or self._workers[uid].released for uid in uids)
