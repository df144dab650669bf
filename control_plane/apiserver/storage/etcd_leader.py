"""Moves etcd's leadership away from a member that has a congested link.

Such a leader still sends heartbeats, so Raft keeps it, and every write waits in its queue. A status request
does not go through Raft, so its duration shows the delay of one member alone. The leadership moves only if a
majority responds quickly, which the API server on the congested machine itself never sees.
"""

import asyncio
import logging
from collections.abc import Sequence
from typing import Final, NamedTuple

from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib.grpc.channel import Channel

log = logging.getLogger(__name__)

#: Round trips in seconds. With a factor of three or more, no two API servers can prefer different sites.
QUICK = 0.1
SLOW = 0.3
_CONFIRMATIONS: Final = 3
_ATTEMPTS: Final = 40
_CALL_TIMEOUT: Final = 10.0
_PAUSE: Final = 0.2
#: If every leader is slow because of its load, the leadership must not go round all the time.
_PAUSE_AFTER_HANDOVER: Final = 15.0


class Probe(NamedTuple):
    """A voting member's response to a status request."""

    member_id: int
    leader_id: int
    seconds: float


def choose_successor(probes: Sequence[Probe], member_count: int) -> int | None:
    """Returns the member that should replace a leader that has not responded. All API servers agree on it."""
    leaders = {probe.leader_id for probe in probes}
    if len(leaders) != 1 or leaders & {0, *(probe.member_id for probe in probes)}:
        return None
    quick = {probe.member_id for probe in probes if probe.seconds < QUICK}
    return min(quick) if 2 * len(quick) > member_count else None


async def replace_slow_leader(channels: Sequence[Channel]) -> None:
    """Asks a leader that stays slow to hand over, until it has. It then pauses, to pace its caller.

    The leader gives up a handover after an election timeout, which may not suffice to empty its queue.
    """
    slow_rounds, leader_id = 0, 0
    for _ in range(_ATTEMPTS):
        probes, silent_channels = await _probe_all(channels)
        leaders = {probe.leader_id for probe in probes}
        successor = choose_successor(probes, len(channels)) if silent_channels else None
        if slow_rounds < _CONFIRMATIONS:
            if successor is None or (slow_rounds and leaders != {leader_id}):
                break
            slow_rounds, leader_id = slow_rounds + 1, probes[0].leader_id
            if slow_rounds < _CONFIRMATIONS:
                continue
            log.warning("etcd: the leader %x responds slowly; asking it to hand over", leader_id)
        elif (
            not silent_channels or leaders - {leader_id} or leader_id in (probe.member_id for probe in probes)
        ):
            break
        if successor is not None:
            request = pb.MoveLeaderRequest(targetID=successor).SerializeToString()
            for channel in silent_channels:  # All but the leader reject it.
                _send(channel, "MoveLeader", request)
    await asyncio.sleep(_PAUSE if slow_rounds < _CONFIRMATIONS else _PAUSE_AFTER_HANDOVER)


def _send(channel: Channel, method: str, request: bytes) -> asyncio.Future[bytes]:
    """Starts a call that nobody has to wait for."""
    call = channel.unary(f"/etcdserverpb.Maintenance/{method}", request, _CALL_TIMEOUT)
    call.add_done_callback(lambda done: done.cancelled() or done.exception())
    return call


async def _probe_all(channels: Sequence[Channel]) -> tuple[list[Probe], list[Channel]]:
    """Returns the responses that arrive in time, and the channels that give none."""
    clock = asyncio.get_running_loop().time
    start_time, calls = clock(), {_send(channel, "Status", b""): channel for channel in channels}
    probes, pending = [], set(calls)
    while pending and (remaining := start_time + SLOW - clock()) > 0:
        done, pending = await asyncio.wait(pending, timeout=remaining, return_when=asyncio.FIRST_COMPLETED)
        for call in done:
            if not call.cancelled() and not call.exception():
                status = pb.StatusResponse.FromString(call.result())
                if not status.isLearner:
                    probes.append(Probe(status.header.member_id, status.leader, clock() - start_time))
    return probes, [calls[call] for call in pending]
