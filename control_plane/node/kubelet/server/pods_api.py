"""Serves the node's pods and their latest status to local agents at ``pods-api/pods-api.sock``.

A watch sends every pod and then each change. The protobuf tables are loaded on the first request.

Source: kubernetes pkg/kubelet/apis/pods/server.go, k8s.io/kubelet/pkg/apis/pods/v1alpha1.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

from control_plane.api import meta, v1
from control_plane.lib.clock import Clock
from control_plane.lib.grpc.server import Server
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet import metrics
from control_plane.node.kubelet.pods.workers import PodWorkers
from control_plane.node.kubelet.status.manager import StatusManager

_VERSION: Final = "v1alpha1"
_SERVICE: Final = f"/{_VERSION}.Pods/"
_POD: Final = meta.GroupVersionKind("", "v1", "Pod")
_ADDED, _MODIFIED, _DELETED, _INITIAL_SYNC_COMPLETE = 1, 2, 3, 4
#: The event queue size per watcher. A slower client must restart its watch.
_WAITING: Final = 100
_PER_SECOND: Final = 100.0
_BURST: Final = 10.0

_Events = asyncio.Queue[bytes | None]


class PodsApi:
    """The gRPC service that lists, gets and watches pods."""

    def __init__(self, root_dir: str, workers: PodWorkers, status: StatusManager, clock: Clock) -> None:
        self._folder = os.path.join(root_dir, "pods-api")
        self._workers = workers
        self._status = status
        self._clock = clock
        self._watching: set[_Events] = set()
        self._known: set[str] = set()
        self._tokens, self._counted = _BURST, clock.monotonic()

    async def run(self) -> None:
        os.makedirs(self._folder, mode=0o750, exist_ok=True)
        methods = {"ListPods": self._list, "GetPod": self._get}
        server = Server(
            {f"{_SERVICE}{name}": self._limited(name, method) for name, method in methods.items()},
            {f"{_SERVICE}WatchPods": self._watch},
        )
        self._status.watcher = self
        await server.start(os.path.join(self._folder, "pods-api.sock"))
        try:
            await asyncio.Event().wait()
        finally:
            await server.stop()

    # ---- status manager callbacks
    def changed(self, pod: v1.Pod) -> None:
        uid = meta.uid_of(pod)
        kind = _MODIFIED if uid in self._known else _ADDED
        self._known.add(uid)
        self._tell(kind, pod)

    def ended(self, pod: v1.Pod) -> None:
        self._known.discard(meta.uid_of(pod))
        names: v1.ObjectMeta = {
            "name": meta.name_of(pod),
            "namespace": meta.namespace_of(pod),
            "uid": meta.uid_of(pod),
        }
        self._tell(_DELETED, {"metadata": names})

    def _tell(self, kind: int, pod: v1.Pod) -> None:
        if not self._watching:
            return
        event = _event(kind, pod)
        for events in tuple(self._watching):
            if events.qsize() < _WAITING:
                events.put_nowait(event)
            else:
                metrics.POD_EVENTS_DROPPED.inc()
                self._watching.discard(events)
                events.put_nowait(None)

    # ---- RPC handlers
    def _limited(
        self, name: str, method: Callable[[bytes], Awaitable[bytes]]
    ) -> Callable[[bytes], Awaitable[bytes]]:
        async def answer(message: bytes) -> bytes:
            now = self._clock.monotonic()
            self._tokens = min(_BURST, self._tokens + (now - self._counted) * _PER_SECOND)
            self._counted = now
            if self._tokens < 1:
                raise RpcError(Code.RESOURCE_EXHAUSTED, "rejected by rate limit")
            self._tokens -= 1
            with metrics.pods_request(_VERSION, name):
                return await method(message)

        return answer

    def _pods(self) -> list[v1.Pod]:
        """Returns all pods with their status.

        Raises: RpcError until the pod sources have synced.
        """
        if not self._workers.sources_ready():
            raise RpcError(Code.FAILED_PRECONDITION, "Kubelet is initializing")
        return [
            {**pod, "status": self._status.own(pod) or _unverified(self._status.get(pod))}
            for pod in sorted(self._workers.pods(), key=meta.uid_of)
        ]

    async def _list(self, _: bytes) -> bytes:
        return b"".join(_field(1, _encoded(pod)) for pod in self._pods())

    async def _get(self, message: bytes) -> bytes:
        from control_plane.api import protobuf_decoder

        fields = dict(protobuf_decoder.fields(message, 0, len(message)))
        uid = bytes(fields.get(1) or b"").decode()
        for pod in self._pods():
            if meta.uid_of(pod) == uid:
                return _field(1, _encoded(pod))
        raise RpcError(Code.NOT_FOUND, f"pod with UID {uid} not found")

    async def _watch(self, _: bytes) -> AsyncGenerator[bytes]:
        with metrics.pods_request(_VERSION, "WatchPods"):
            async with contextlib.aclosing(self._events()) as events:
                async for event in events:
                    yield event

    async def _events(self) -> AsyncGenerator[bytes]:
        present, events = self._pods(), _Events()
        self._watching.add(events)
        try:
            for pod in present:
                yield _event(_ADDED, pod)
            yield _event(_INITIAL_SYNC_COMPLETE)
            while (event := await events.get()) is not None:
                yield event
            raise RpcError(Code.RESOURCE_EXHAUSTED, "watch client channel closed")
        finally:
            self._watching.discard(events)


def _unverified(told: v1.PodStatus) -> v1.PodStatus:
    """Marks the API's status as not ready, for a pod that this kubelet has not synced yet."""
    unready: v1.PodCondition = {
        "status": "False",
        "reason": "ContainersNotReady",
        "message": "Kubelet is initializing pod containers",
    }
    conditions: list[v1.PodCondition] = [
        {**one, **unready} if (one["type"], one["status"]) == ("Ready", "True") else one
        for one in told.get("conditions") or ()
    ]
    return {"phase": "Pending", **told, "conditions": conditions}


def _encoded(pod: v1.Pod) -> bytes:
    from control_plane.api import protobuf

    return protobuf.message(dict(pod), _POD)


def _field(number: int, data: bytes) -> bytes:
    from control_plane.api import protobuf_encoder

    return protobuf_encoder.tag(number) + protobuf_encoder.sized(data)


def _event(kind: int, pod: v1.Pod | None = None) -> bytes:
    """A WatchPodsEvent: the type's number is field 1, the pod field 2."""
    return bytes((1 << 3, kind)) + (b"" if pod is None else _field(2, _encoded(pod)))
