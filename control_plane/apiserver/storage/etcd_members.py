"""Failover between etcd members.

All calls go to one member. A failed or slow call starts a race in which every member gets a linearizable
read, and the first to respond wins. The current member has a head start if it was only slow. Its pending
calls are resent to the winner, and their first outcome is unknown (``Response.doubtful``).

Failover takes at most 0.7 s for a silent member, unless the event loop is overloaded, and is immediate for a
broken connection. Reads serve as probes because etcd rejects gRPC pings that are less than 5 s apart.

Source: etcd.io client design; gRPC keepalive.
"""

import asyncio
import contextlib
import logging
import random
import ssl
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec

from control_plane.apiserver.storage import etcd_leader
from control_plane.apiserver.storage.interface import BackendUnavailable
from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib import tasks
from control_plane.lib.grpc.channel import Channel, Stream
from control_plane.lib.grpc.status import Code, MessageTooLarge, RpcError

log = logging.getLogger(__name__)

#: In seconds: how long a call can take before a race starts, and the current member's head start.
SUSPECT_AFTER = 0.4
HEAD_START = 0.2
#: The threshold grows up to this value while the cluster is slow but alive.
MAX_SUSPECT_AFTER = 4.0
#: The timeouts for one call and for all attempts of an operation.
CALL_TIMEOUT = 5.0
TOTAL_TIMEOUT = 10.0
#: A silent connection is probed this often, so that a dead member is noticed before somebody needs it.
HEARTBEAT = 1.0
_TICK = 0.1
_PROBE_INTERVAL = 1.0
_PROBE_PAUSE = 0.05
_SUSPICION_RESET_SECONDS = 10.0
_WARN_AFTER = 3.0

_METHODS: dict[str, tuple[str, Callable[[bytes], Any]]] = {
    "range": ("/etcdserverpb.KV/Range", pb.RangeResponse.FromString),
    "txn": ("/etcdserverpb.KV/Txn", pb.TxnResponse.FromString),
    "compact": ("/etcdserverpb.KV/Compact", pb.CompactionResponse.FromString),
    "status": ("/etcdserverpb.Maintenance/Status", pb.StatusResponse.FromString),
    "alarm": ("/etcdserverpb.Maintenance/Alarm", pb.AlarmResponse.FromString),
    "defragment": ("/etcdserverpb.Maintenance/Defragment", pb.DefragmentResponse.FromString),
    "grant": ("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantResponse.FromString),
}
_WATCH = "/etcdserverpb.Watch/Watch"
#: The member cancels the watch when it loses its leader, instead of falling silent.
_METADATA = (("hasleader", "true"),)
#: A call under way.
Call = asyncio.Future[bytes]
#: The cheapest read that proves quorum. It also returns the current revision.
QUORUM_READ = pb.RangeRequest(key=b"\0", count_only=True)

#: etcd answers UNKNOWN for raft's own errors while a member stops.
_RETRYABLE_CODES = frozenset(
    (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.UNKNOWN, Code.INTERNAL)
)
#: etcd 3.6 reports this as FAILED_PRECONDITION, although another member can serve the call.
_LEARNER = "etcdserver: rpc not supported for learner"
_OVERLOADED = "etcdserver: too many requests"


class Response(msgspec.Struct, frozen=True, gc=False):
    """A response. ``doubtful`` means that an earlier attempt may also have been applied."""

    message: Any
    doubtful: bool


class Rejected(Exception):
    """etcd rejected the request."""

    def __init__(self, error: RpcError) -> None:
        super().__init__(error.details)
        self.code = error.code
        self.details = error.details


class Member:
    """A channel to one endpoint; it connects when first used."""

    def __init__(self, endpoint: str, tls: ssl.SSLContext) -> None:
        """Creates the channel.

        Raises: ValueError for an invalid URL.
        """
        self.endpoint = endpoint
        try:
            self.channel = Channel(endpoint, tls)
        except ValueError as error:
            raise ValueError(f"etcd server {error}") from None
        #: Calls under way, oldest first, and when they began.
        self.in_flight_calls: dict[Call, float] = {}
        #: Long-running calls, which are only abandoned on failover.
        self.long_running_calls: dict[Call, float] = {}

    def watch(self, request: Any) -> Stream:
        return self.channel.start_stream(_WATCH, request.SerializeToString(), _METADATA)

    async def read_linearizable_revision(self) -> int:
        """Returns the revision once the member has answered a linearizable read.

        A read can be lost when the leader changes, so another is sent every second. The earlier ones stay
        open, because an overloaded member can take longer than that for each.
        """
        path, decode = _METHODS["range"]
        probes: set[Call] = set()
        try:
            while True:
                probes.add(self.channel.unary(path, QUORUM_READ.SerializeToString(), CALL_TIMEOUT))
                done, _ = await asyncio.wait(
                    probes, timeout=_PROBE_INTERVAL, return_when=asyncio.FIRST_COMPLETED
                )
                for probe in done:
                    probes.remove(probe)
                    try:
                        return int(decode(probe.result()).header.revision)
                    except RpcError as error:
                        log.debug("etcd %s is unavailable: %s", self.endpoint, error.details)
                if done:
                    await asyncio.sleep(_PROBE_PAUSE * random.uniform(1, 2))
        finally:
            for probe in probes:
                if not probe.cancel() and not probe.cancelled():
                    probe.exception()  # Otherwise asyncio logs that nobody retrieved it.

    async def close(self) -> None:
        await self.channel.close()


class Members:
    """Sends calls to the current member, and fails over when it stops responding."""

    def __init__(self, endpoints: Sequence[str], tls: ssl.SSLContext) -> None:
        self._endpoints = tuple(endpoints)
        self._tls_context = tls
        self._members: list[Member] = []
        self._abandoned_calls: set[Call] = set()
        self._selection_task: asyncio.Task[None] | None = None
        self._watchdog_task: asyncio.Task[None] | None = None
        self._heartbeat_task: asyncio.Task[None] | None = None
        self._leader_task: asyncio.Task[None] | None = None
        self._suspect_after_seconds = SUSPECT_AFTER
        self._last_selection_time = 0.0
        self._last_response_time = 0.0
        #: The revision in the latest response. Any request that is sent afterwards takes effect above it.
        self.revision = 0
        #: The watch streams to cancel on failover.
        self.watches: set[Stream] = set()

    async def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._members = [Member(endpoint, self._tls_context) for endpoint in self._endpoints]
        self.current = self._members[0]
        self._watchdog_task = tasks.start_loop("etcd-watchdog", self._monitor_member)

    async def close(self) -> None:
        await tasks.stop(self._watchdog_task, self._heartbeat_task, self._selection_task, self._leader_task)
        await asyncio.gather(*(member.close() for member in self._members))

    @property
    def has_first_connection(self) -> bool:
        """Whether calls still use the connection of the start, so that etcd cannot have been restored."""
        return self.current is self._members[0] and self.current.channel.has_first_connection

    # -- calls

    async def call(
        self,
        method: str,
        request: Any,
        *,
        budget: float = TOTAL_TIMEOUT,
        patient: bool = False,
        max_size: int = 0,
        before_retry: Callable[[], Awaitable[None]] | None = None,
    ) -> Response:
        """Retries a call until it gets a response. A slow ``patient`` call does not trigger failover.

        ``before_retry`` can prevent another attempt by raising.

        Raises: Rejected, BackendUnavailable after ``budget`` seconds, or MessageTooLarge above ``max_size``
        bytes.
        """
        path, decode = _METHODS[method]
        message = request.SerializeToString()
        deadline = self._loop.time() + budget
        is_outcome_unknown = False
        reason = "timed out"
        while True:
            if self._selection_task is not None:
                await self._wait_for_member_selection(deadline)
            if is_outcome_unknown and before_retry is not None and self._loop.time() < deadline:
                await before_retry()
            remaining_seconds = deadline - self._loop.time()
            if remaining_seconds <= 0:
                raise BackendUnavailable(f"etcd: {reason}")
            member = self.current
            timeout = min(remaining_seconds, budget if patient else CALL_TIMEOUT)
            rpc_call = member.channel.unary(path, message, timeout, max_size=max_size)
            active_calls = member.long_running_calls if patient else member.in_flight_calls
            active_calls[rpc_call] = self._loop.time()
            try:
                data = await rpc_call
                self._last_response_time = self._loop.time()
                response = decode(data)
                self.revision = response.header.revision or self.revision
                return Response(response, is_outcome_unknown)
            except MessageTooLarge:
                raise
            except RpcError as error:
                reason = self._retry_reason(member, error)
                if reason == _OVERLOADED:
                    await asyncio.sleep(_PROBE_PAUSE)
            except asyncio.CancelledError:
                task = asyncio.current_task()
                if rpc_call not in self._abandoned_calls or (task is not None and task.cancelling()):
                    raise
                reason = "the connection to the member was abandoned"
            finally:
                del active_calls[rpc_call]
                self._abandoned_calls.discard(rpc_call)
            is_outcome_unknown = is_outcome_unknown or reason != _OVERLOADED

    async def of_each(self, method: str, request: Any, timeout: float) -> list[Any]:
        """Calls each member in turn and returns the responses, with None for a failure."""
        path, decode = _METHODS[method]
        responses = []
        for member in self._members:
            try:
                responses.append(
                    decode(await member.channel.unary(path, request.SerializeToString(), timeout))
                )
            except RpcError as error:
                log.info("etcd %s: %s: %s", member.endpoint, method, error.details)
                responses.append(None)
        return responses

    def _retry_reason(self, member: Member, error: RpcError) -> str:
        """Returns the reason for a retry, or raises if the error is permanent."""
        code, details = error.code, error.details
        if code in _RETRYABLE_CODES or details == _LEARNER:
            if member is self.current:
                self._start_member_selection(suspicion=False, reason=details)
            return details
        if code is Code.RESOURCE_EXHAUSTED and details == _OVERLOADED:
            return details
        raise Rejected(error) from error

    async def _wait_for_member_selection(self, deadline: float) -> None:
        selection_task = self._selection_task
        if selection_task is not None:
            await asyncio.wait([selection_task], timeout=max(0.0, deadline - self._loop.time()))

    # -- member selection

    def _start_member_selection(self, *, suspicion: bool, reason: str) -> None:
        if self._selection_task is None:
            self._last_selection_time = self._loop.time()
            self._selection_task = tasks.start_job("etcd-contest", self._select_member(suspicion, reason))

    async def _select_member(self, is_suspected: bool, reason: str) -> None:
        previous_member = self.current
        stuck_calls = list(previous_member.in_flight_calls)
        try:
            healthy_member = await self._first_healthy_member(
                previous_member, HEAD_START if is_suspected else 0.0, reason
            )
            self._last_response_time = self._loop.time()
            if healthy_member is previous_member:
                # The member was slow or its leader changed. Resend its pending calls, which may be lost, and
                # raise the threshold.
                if is_suspected:
                    self._suspect_after_seconds = min(self._suspect_after_seconds * 2, MAX_SUSPECT_AFTER)
            else:
                log.warning(
                    "etcd: now using %s instead of %s (%s)",
                    healthy_member.endpoint,
                    previous_member.endpoint,
                    reason,
                )
                self.current = healthy_member
                stuck_calls = [*previous_member.in_flight_calls, *previous_member.long_running_calls]
                self._cancel_watches()
            for rpc_call in stuck_calls:
                if not rpc_call.done():
                    self._abandoned_calls.add(rpc_call)
                    rpc_call.cancel()
        finally:
            self._selection_task = None

    def _cancel_watches(self) -> None:
        watches, self.watches = self.watches, set()
        for watch in watches:
            watch.cancel()

    async def _first_healthy_member(self, preferred_member: Member, head_start: float, reason: str) -> Member:
        async def probe_member(member: Member) -> Member:
            if member is not preferred_member and head_start:
                await asyncio.sleep(head_start)
            await member.read_linearizable_revision()
            return member

        runners = [tasks.start_awaited("etcd-probe", probe_member(member)) for member in self._members]
        try:
            done: set[asyncio.Task[Member]] = set()
            while not done:
                done, _ = await asyncio.wait(
                    runners, timeout=_WARN_AFTER, return_when=asyncio.FIRST_COMPLETED
                )
                if not done:
                    log.warning("etcd: none of %s is available: %s", ", ".join(self._endpoints), reason)
            return next(iter(done)).result()
        finally:
            await tasks.stop(*runners)

    # -- monitoring the current member

    async def _monitor_member(self) -> None:
        # A call's age counts in ticks, which stretch while this process is too busy to read responses.
        # A race would then only hold up all calls, and release them in a burst.
        tick_times = deque([0.0] * (round(MAX_SUSPECT_AFTER / _TICK) + 1))
        while True:
            await asyncio.sleep(_TICK)
            now = self._loop.time()
            tick_times.appendleft(now)
            tick_times.pop()
            oldest_call_time = next(iter(self.current.in_flight_calls.values()), None)
            if oldest_call_time is not None and oldest_call_time < tick_times[2]:
                self._check_leader()
            if self._selection_task is not None:
                continue
            if now - self._last_selection_time > _SUSPICION_RESET_SECONDS:
                self._suspect_after_seconds = SUSPECT_AFTER
            if oldest_call_time is not None:
                if (
                    oldest_call_time < tick_times[round(self._suspect_after_seconds / _TICK)]
                    and now - self._last_selection_time > self._suspect_after_seconds
                ):
                    self._start_member_selection(
                        suspicion=True, reason=f"no response for {now - oldest_call_time:.1f} s"
                    )
            elif now - self._last_response_time > HEARTBEAT and (
                self._heartbeat_task is None or self._heartbeat_task.done()
            ):
                self._heartbeat_task = tasks.start_job("etcd-heartbeat", self._heartbeat())

    def _check_leader(self) -> None:
        if len(self._members) > 2 and (self._leader_task is None or self._leader_task.done()):
            channels = [member.channel for member in self._members]
            self._leader_task = tasks.start_job("etcd-leader", etcd_leader.replace_slow_leader(channels))

    async def _heartbeat(self) -> None:
        with contextlib.suppress(BackendUnavailable, Rejected):
            await self.call("range", QUORUM_READ, budget=CALL_TIMEOUT)
