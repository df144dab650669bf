"""Serves the node's pods and their latest status to local agents at ``pods-api/pods-api.sock``.

A watch sends every pod and then each change. The protobuf tables are loaded on the first request.

Source: kubernetes pkg/kubelet/apis/pods/server.go, k8s.io/kubelet/pkg/apis/pods/v1alpha1.
"""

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
lazy from control_plane.api import protobuf, protobuf_decoder, protobuf_encoder

_VERSION: Final = "v1alpha1"
_SERVICE: Final = f"/{_VERSION}.Pods/"
_POD: Final = meta.GroupVersionKind("", "v1", "Pod")
_ADDED, _MODIFIED, _DELETED, _INITIAL_SYNC_COMPLETE = 1, 2, 3, 4
#: The event queue size per watcher. A slower client must restart its watch.
_MAX_QUEUED_EVENTS: Final = 100
_PER_SECOND: Final = 100.0
_BURST: Final = 10.0

_Events = asyncio.Queue[bytes | None]


class PodsApi:
    """The gRPC service that lists, gets and watches pods."""

    def __init__(self, root_dir: str, workers: PodWorkers, status: StatusManager, clock: Clock) -> None:
        self._socket_dir = os.path.join(root_dir, "pods-api")
        self._pod_workers = workers
        self._status_manager = status
        self._clock = clock
        self._watchers: set[_Events] = set()
        self._known_uids: set[str] = set()
        self._rate_limit_tokens, self._refilled_at = _BURST, clock.monotonic()

    async def run(self) -> None:
        os.makedirs(self._socket_dir, mode=0o750, exist_ok=True)
        methods = {"ListPods": self._handle_list_pods, "GetPod": self._handle_get_pod}
        server = Server(
            {f"{_SERVICE}{name}": self._with_rate_limit(name, method) for name, method in methods.items()},
            {f"{_SERVICE}WatchPods": self._handle_watch_pods},
        )
        self._status_manager.watcher = self
        await server.start(os.path.join(self._socket_dir, "pods-api.sock"))
        try:
            await asyncio.Event().wait()
        finally:
            await server.stop()

    # ---- status manager callbacks
    def on_pod_updated(self, pod: v1.Pod) -> None:
        uid = meta.uid_of(pod)
        event_type = _MODIFIED if uid in self._known_uids else _ADDED
        self._known_uids.add(uid)
        self._broadcast_event(event_type, pod)

    def on_pod_terminated(self, pod: v1.Pod) -> None:
        self._known_uids.discard(meta.uid_of(pod))
        names: v1.ObjectMeta = {
            "name": meta.name_of(pod),
            "namespace": meta.namespace_of(pod),
            "uid": meta.uid_of(pod),
        }
        self._broadcast_event(_DELETED, {"metadata": names})

    def _broadcast_event(self, event_type: int, pod: v1.Pod) -> None:
        if not self._watchers:
            return
        event = _encode_watch_event(event_type, pod)
        for events in tuple(self._watchers):
            if events.qsize() < _MAX_QUEUED_EVENTS:
                events.put_nowait(event)
            else:
                metrics.POD_EVENTS_DROPPED.inc()
                self._watchers.discard(events)
                events.put_nowait(None)

    # ---- RPC handlers
    def _with_rate_limit(
        self, name: str, method: Callable[[bytes], Awaitable[bytes]]
    ) -> Callable[[bytes], Awaitable[bytes]]:
        async def handle_rate_limited(message: bytes) -> bytes:
            now = self._clock.monotonic()
            self._rate_limit_tokens = min(
                _BURST, self._rate_limit_tokens + (now - self._refilled_at) * _PER_SECOND
            )
            self._refilled_at = now
            if self._rate_limit_tokens < 1:
                raise RpcError(Code.RESOURCE_EXHAUSTED, "rejected by rate limit")
            self._rate_limit_tokens -= 1
            with metrics.record_pods_api_request(_VERSION, name):
                return await method(message)

        return handle_rate_limited

    def _pods_with_status(self) -> list[v1.Pod]:
        """Returns all pods with their status.

        Raises: RpcError until the pod sources have synced.
        """
        if not self._pod_workers.sources_ready():
            raise RpcError(Code.FAILED_PRECONDITION, "Kubelet is initializing")
        return [
            {
                **pod,
                "status": self._status_manager.local_status(pod)
                or _mark_not_ready(self._status_manager.get(pod)),
            }
            for pod in sorted(self._pod_workers.pods(), key=meta.uid_of)
        ]

    async def _handle_list_pods(self, _: bytes) -> bytes:
        return b"".join(_encode_field(1, _encode_pod(pod)) for pod in self._pods_with_status())

    async def _handle_get_pod(self, message: bytes) -> bytes:
        fields = dict(protobuf_decoder.read_fields(message, 0, len(message)))
        uid = bytes(fields.get(1) or b"").decode()
        for pod in self._pods_with_status():
            if meta.uid_of(pod) == uid:
                return _encode_field(1, _encode_pod(pod))
        raise RpcError(Code.NOT_FOUND, f"pod with UID {uid} not found")

    async def _handle_watch_pods(self, _: bytes) -> AsyncGenerator[bytes]:
        with metrics.record_pods_api_request(_VERSION, "WatchPods"):
            async with contextlib.aclosing(self._stream_events()) as events:
                async for event in events:
                    yield event

    async def _stream_events(self) -> AsyncGenerator[bytes]:
        initial_pods, events = self._pods_with_status(), _Events()
        self._watchers.add(events)
        try:
            for pod in initial_pods:
                yield _encode_watch_event(_ADDED, pod)
            yield _encode_watch_event(_INITIAL_SYNC_COMPLETE)
            while (event := await events.get()) is not None:
                yield event
            raise RpcError(Code.RESOURCE_EXHAUSTED, "watch client channel closed")
        finally:
            self._watchers.discard(events)


def _mark_not_ready(api_status: v1.PodStatus) -> v1.PodStatus:
    """Marks the API's status as not ready, for a pod that this kubelet has not synced yet."""
    unready_condition: v1.PodCondition = {
        "status": "False",
        "reason": "ContainersNotReady",
        "message": "Kubelet is initializing pod containers",
    }
    conditions: list[v1.PodCondition] = [
        {**condition, **unready_condition}
        if (condition["type"], condition["status"]) == ("Ready", "True")
        else condition
        for condition in api_status.get("conditions") or ()
    ]
    return {"phase": "Pending", **api_status, "conditions": conditions}


def _encode_pod(pod: v1.Pod) -> bytes:
    return protobuf.encode_bare_message(dict(pod), _POD)


def _encode_field(field_number: int, data: bytes) -> bytes:
    return protobuf_encoder.encode_tag(field_number) + protobuf_encoder.encode_length_delimited(data)


def _encode_watch_event(event_type: int, pod: v1.Pod | None = None) -> bytes:
    """A WatchPodsEvent: the type's number is field 1, the pod field 2."""
    return bytes((1 << 3, event_type)) + (b"" if pod is None else _encode_field(2, _encode_pod(pod)))
