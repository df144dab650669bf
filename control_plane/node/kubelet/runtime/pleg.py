"""Caches every pod's runtime state, using the Pod Lifecycle Event Generator (PLEG).

The PLEG lists sandboxes and containers periodically and after runtime events. A pod that differs from the
cache is reread, and its worker is woken. After the kubelet's own action, only the affected container is read.
Reads of one pod are serialized, because a stale response could overwrite a newer one and start a container
twice.

Source: kubernetes pkg/kubelet/pleg/generic.go, pkg/kubelet/container/cache.go.
"""

import asyncio
import contextlib
import logging
import weakref
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final

import msgspec

from control_plane.lib.clock import Clock
from control_plane.lib.duration import format_duration
from control_plane.node.kubelet import metrics
from control_plane.node.kubelet.cri import client, labels, replies, state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime.termination_messages import termination_message

log = logging.getLogger(__name__)

RELIST_SECONDS: Final = 1.0
RELIST_THRESHOLD_SECONDS: Final = 180.0
_AFTER_EVENT_SECONDS: Final = (0.01, 0.03, 0.1)
"""Relist delays after an event. The runtime's state lags slightly behind its events."""


class RuntimeCache:
    """The runtime state by pod UID. ``on_change`` receives the UID of a pod that changed externally."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        clock: Clock,
        on_change: Callable[[str], None],
        runtime_name: str,
        *,
        ipv6_first: bool = False,
    ) -> None:
        self._runtime = runtime
        self._clock = clock
        self._on_change = on_change
        self._runtime_name = runtime_name
        self._ipv6_first = ipv6_first
        self._statuses_by_uid: dict[str, state.PodRuntimeStatus] = {}
        self._pod_locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()
        self._read_errors_by_uid: dict[str, str] = {}
        self._relist_event = asyncio.Event()
        self._last_relist_time = clock.monotonic()

    def get(self, uid: str) -> state.PodRuntimeStatus:
        return self._statuses_by_uid.get(uid) or state.PodRuntimeStatus(uid=uid)

    def last_read_error(self, uid: str) -> str:
        """Returns why the pod's cached state is unreliable, or an empty string. Each relist retries."""
        return self._read_errors_by_uid.get(uid, "")

    def pod_uids(self) -> list[str]:
        """Returns the pods that the runtime has, including those that could not be read."""
        return list(self._statuses_by_uid | self._read_errors_by_uid)

    def all(self) -> list[state.PodRuntimeStatus]:
        return list(self._statuses_by_uid.values())

    def health_error(self) -> str:
        """Returns the message for the node's Ready condition if the last relist is too old, or an empty
        string.
        """
        elapsed = self._clock.monotonic() - self._last_relist_time
        if elapsed < RELIST_THRESHOLD_SECONDS:
            return ""
        return (
            f"PLEG is not healthy: pleg was last seen active {format_duration(round(elapsed))} ago; "
            f"threshold is {format_duration(RELIST_THRESHOLD_SECONDS)}"
        )

    @contextlib.asynccontextmanager
    async def _lock_pod(self, uid: str) -> AsyncIterator[None]:
        """Serializes the reads of a pod, and remembers a failure."""
        async with self._pod_locks.setdefault(uid, asyncio.Lock()):
            try:
                yield
            except client.RuntimeCallError as error:
                if not error.is_not_found:
                    self._read_errors_by_uid[uid] = str(error)
                raise

    # ---- after our own actions
    async def refresh_pod_status(self, uid: str) -> state.PodRuntimeStatus:
        """Rereads a pod and reports new states, which the PLEG would no longer detect."""
        selector = {labels.POD_UID: uid}
        async with self._lock_pod(uid):
            old_fingerprint = _state_fingerprint(self.get(uid))
            sandboxes, containers = await asyncio.gather(
                self._runtime.list_pod_sandboxes(selector), self._runtime.list_containers(selector)
            )
            pod = await self._read_pod_status(uid, sandboxes, containers)
        if self._read_errors_by_uid.pop(uid, "") or _state_fingerprint(pod) - old_fingerprint:
            self._on_change(uid)
        return pod

    async def refresh_sandbox(self, uid: str, sandbox_id: str) -> state.SandboxStatus:
        """Rereads a sandbox that the kubelet has just created or stopped."""
        async with self._lock_pod(uid):
            reply = await self._runtime.pod_sandbox_status(sandbox_id)
        updated_sandbox = replies.sandbox_status(reply.status, ipv6_first=self._ipv6_first)
        pod = self.get(uid)
        other_sandboxes = tuple(sandbox for sandbox in pod.sandboxes if sandbox.id != sandbox_id)
        self._statuses_by_uid[uid] = msgspec.structs.replace(
            pod,
            sandboxes=state.sort_sandboxes_newest_first((updated_sandbox, *other_sandboxes)),
            name=reply.status.metadata.name,
            namespace=reply.status.metadata.namespace,
        )
        return updated_sandbox

    async def container_changed(self, uid: str, container_id: str, sandbox_id: str) -> None:
        """Rereads a container that the kubelet has just created, started or stopped."""
        try:
            async with self._lock_pod(uid):
                updated_statuses = [await self._read_container_status(container_id, sandbox_id)]
        except client.RuntimeCallError as error:
            if not error.is_not_found:
                raise
            updated_statuses = []
        pod = self.get(uid)
        other_containers = [status for status in pod.containers if status.id != container_id]
        self._statuses_by_uid[uid] = msgspec.structs.replace(
            pod, containers=state.sort_newest_first(other_containers + updated_statuses)
        )

    def forget(self, uid: str) -> None:
        self._statuses_by_uid.pop(uid, None)
        self._read_errors_by_uid.pop(uid, None)

    # ---- PLEG
    async def run(self) -> None:
        """Relists until cancelled."""
        while True:
            await self._relist_logging_errors()
            try:
                async with asyncio.timeout(RELIST_SECONDS):
                    await self._relist_event.wait()
            except TimeoutError:
                continue
            self._relist_event.clear()
            for pause_seconds in _AFTER_EVENT_SECONDS:
                await self._clock.sleep(pause_seconds)
                if await self._relist_logging_errors():
                    break

    async def _relist_logging_errors(self) -> bool:
        """Relists, logs errors and returns whether anything changed."""
        try:
            return await self.relist()
        except client.RuntimeCallError as error:
            log.error("cannot list the runtime's pods: %s", error)
            return False

    async def watch_runtime_events(self) -> None:
        """Triggers a relist on each runtime event. Returns if the runtime has no event stream.

        containerd's stream is tried first, because only its later versions have the CRI stream.
        """
        for stream in (self._runtime.containerd_task_events, self._runtime.container_events):
            while True:
                try:
                    async for _ in stream():
                        self._relist_event.set()
                except client.RuntimeCallError as error:
                    if error.is_unimplemented:
                        break
                    log.info("the runtime's event stream ended: %s", error)
                await self._clock.sleep(RELIST_SECONDS)

    async def relist(self) -> bool:
        """Compares the runtime with the cache and returns whether anything changed.

        Raises: RuntimeCallError for an unreadable pod, after all other pods have been read.
        """
        with metrics.RELIST.time():
            sandboxes, containers = await asyncio.gather(
                self._runtime.list_pod_sandboxes(), self._runtime.list_containers()
            )
        now = self._clock.monotonic()
        metrics.RELIST_INTERVAL.observe(now - self._last_relist_time)
        metrics.RELISTED.set_to_current_time()
        self._last_relist_time = now
        by_pod: dict[str, tuple[list[cri.PodSandbox], list[cri.Container]]] = {}
        for sandbox in sandboxes:
            by_pod.setdefault(sandbox.metadata.uid, ([], []))[0].append(sandbox)
        for container in containers:
            uid = container.labels.get(labels.POD_UID, "")
            by_pod.setdefault(uid, ([], []))[1].append(container)
        # The list may be older than the cache, so it only selects the pods to reread.
        vanished_uids = [uid for uid in self._statuses_by_uid if uid not in by_pod]
        vanished_uids += [
            uid
            for uid, runtime_items in by_pod.items()
            if uid and self._differs_from_cache(uid, *runtime_items)
        ]
        errors = []
        for uid in dict.fromkeys((*vanished_uids, *self._read_errors_by_uid)):
            old_fingerprint = _state_fingerprint(self.get(uid))
            try:
                new_fingerprint = _state_fingerprint(await self.refresh_pod_status(uid))
            except client.RuntimeCallError as error:
                errors.append(error)
                continue
            if new_fingerprint < old_fingerprint:
                self._on_change(uid)
        if errors:
            raise errors[0]
        return bool(vanished_uids)

    def _differs_from_cache(
        self, uid: str, sandboxes: Sequence[cri.PodSandbox], containers: Sequence[cri.Container]
    ) -> bool:
        return _state_fingerprint(self.get(uid)) != {
            *((sandbox.id, sandbox.state == cri.SANDBOX_READY) for sandbox in sandboxes),
            *((container.id, replies.container_state(container.state)) for container in containers),
        }

    # ---- reading
    async def _read_pod_status(
        self, uid: str, sandboxes: Sequence[cri.PodSandbox], containers: Sequence[cri.Container]
    ) -> state.PodRuntimeStatus:
        if not sandboxes and not containers:
            self._statuses_by_uid.pop(uid, None)
            return state.PodRuntimeStatus(uid=uid)
        results = await asyncio.gather(*(self._read_sandbox_status(sandbox.id) for sandbox in sandboxes))
        exited_statuses = {
            status.id: status for status in self.get(uid).containers if status.state is state.State.EXITED
        }
        statuses = await asyncio.gather(
            *(self._cached_or_read_container(exited_statuses, container) for container in containers),
            return_exceptions=True,
        )
        container_statuses: list[state.ContainerStatus] = []
        for status in statuses:
            if isinstance(status, client.RuntimeCallError) and status.is_not_found:
                continue
            if isinstance(status, BaseException):
                raise status
            container_statuses.append(status)
        metadata = sandboxes[0].metadata if sandboxes else None
        sandbox_statuses = [sandbox for sandbox in results if sandbox is not None]
        pod = state.PodRuntimeStatus(
            uid=uid,
            name=metadata.name if metadata else containers[0].labels.get(labels.POD_NAME, ""),
            namespace=metadata.namespace if metadata else containers[0].labels.get(labels.POD_NAMESPACE, ""),
            sandboxes=state.sort_sandboxes_newest_first(sandbox_statuses),
            containers=state.sort_newest_first(container_statuses),
        )
        self._statuses_by_uid[uid] = pod
        return pod

    async def _read_sandbox_status(self, sandbox_id: str) -> state.SandboxStatus | None:
        try:
            reply = await self._runtime.pod_sandbox_status(sandbox_id)
            return replies.sandbox_status(reply.status, ipv6_first=self._ipv6_first)
        except client.RuntimeCallError as error:
            if error.is_not_found:
                return None
            raise

    async def _cached_or_read_container(
        self, exited_statuses: dict[str, state.ContainerStatus], container: cri.Container
    ) -> state.ContainerStatus:
        # The status of an exited container is final.
        return exited_statuses.get(container.id) or await self._read_container_status(
            container.id, container.pod_sandbox_id
        )

    async def _read_container_status(self, container_id: str, sandbox_id: str) -> state.ContainerStatus:
        status = await self._runtime.container_status(container_id)
        message = ""
        if status.state == cri.CONTAINER_EXITED:
            message = termination_message(status)
        return replies.container_status(status, sandbox_id, runtime=self._runtime_name, message=message)


def _state_fingerprint(pod: state.PodRuntimeStatus) -> set[tuple[str, object]]:
    return {
        *((sandbox.id, sandbox.ready) for sandbox in pod.sandboxes),
        *((container.id, container.state) for container in pod.containers),
    }
