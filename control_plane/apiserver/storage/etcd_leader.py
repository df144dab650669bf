"""Moves etcd's leadership away from a member that has a congested link.

Such a leader still sends heartbeats, so Raft keeps it, and every write waits in its queue. A status request
does not go through Raft, so its duration shows the delay of one member alone. The leadership moves only if a
majority responds quickly, which the API server on the congested machine itself never sees.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Final, NamedTuple

from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.status import RpcError

log = logging.getLogger(__name__)

#: Round trips in seconds. With a factor of three, no two API servers can prefer different sites in turn.
QUICK = 0.05
SLOW = 0.15
_TIMEOUT: Final = 3.0
_PAUSE: Final = 0.2
_PAUSE_AFTER_MOVE: Final = 10.0


class Probe(NamedTuple):
    """A voting member's response to a status request."""

    member_id: int
    leader_id: int
    seconds: float
    channel: Channel


def choose_successor(probes: Sequence[Probe], member_count: int) -> tuple[Probe, Probe] | None:
    """Returns a slow leader and the member that should replace it. All API servers choose the same."""
    leader = next((probe for probe in probes if probe.member_id == probes[0].leader_id), None)
    if (
        leader is None
        or leader.seconds < SLOW
        or any(probe.leader_id != leader.member_id for probe in probes)
    ):
        return None
    quick = {probe.member_id: probe for probe in probes if probe.seconds < QUICK}
    return (leader, quick[min(quick)]) if 2 * len(quick) > member_count else None


async def replace_slow_leader(channels: Sequence[Channel]) -> None:
    """Moves the leadership if the leader is slow twice in a row. It then pauses, to pace its caller."""
    for _ in range(2):
        responses = await asyncio.gather(*map(_probe, channels))
        choice = choose_successor([probe for probe in responses if probe], len(channels))
        if choice is None:
            await asyncio.sleep(_PAUSE)
            return
    assert choice is not None
    leader, successor = choice
    request = pb.MoveLeaderRequest(targetID=successor.member_id).SerializeToString()
    try:
        await leader.channel.unary("/etcdserverpb.Maintenance/MoveLeader", request, _TIMEOUT)
    except RpcError as error:
        # Another API server may have been faster.
        log.info("etcd: the slow leader %x did not hand over: %s", leader.member_id, error.details)
        await asyncio.sleep(_PAUSE)
        return
    log.warning(
        "etcd: moved the leadership from member %x to %x, because they respond in %.0f and %.0f ms",
        leader.member_id,
        successor.member_id,
        leader.seconds * 1000,
        successor.seconds * 1000,
    )
    await asyncio.sleep(_PAUSE_AFTER_MOVE)


async def _probe(channel: Channel) -> Probe | None:
    clock = asyncio.get_running_loop().time
    start_time = clock()
    try:
        data = await channel.unary("/etcdserverpb.Maintenance/Status", b"", _TIMEOUT)
    except RpcError:
        return None
    status = pb.StatusResponse.FromString(data)
    if status.isLearner:
        return None
    return Probe(status.header.member_id, status.leader, clock() - start_time, channel)
