"""Recovers etcd from a NOSPACE alarm.

During the alarm etcd only accepts deletions, which also blocks the compaction key. This module therefore
compacts up to the current revision, defragments the members in turn and clears the alarm. A probe raises it
again if etcd is still full.

Source: etcd.io/docs/v3.5/op-guide/maintenance (space quota).
"""

import logging
import math
from typing import Any, Final

from control_plane.apiserver.storage.etcd_members import QUORUM_READ, Members, Rejected
from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib import clock as clocks
from control_plane.lib.backoff import exponential_delays

log = logging.getLogger(__name__)

OUT_OF_SPACE_MESSAGE: Final = (
    "etcd is out of space; delete unneeded objects, or raise its quota (--quota-backend-bytes)"
)
_DEFRAGMENT_SECONDS: Final = 120.0
_STATUS_SECONDS: Final = 5.0
#: The free fraction of a member's file that justifies the pause for defragmentation.
_MIN_FREE_FRACTION: Final = 0.1
#: The initial and maximum delay in seconds between speculative attempts.
_FIRST_PAUSE: Final = 30.0
_MAX_PAUSE: Final = 600.0
#: A write of about the largest size that etcd accepts. The quota is checked before the comparison fails.
_PROBE_BYTES: Final = 1_400_000


class RecoveryPacer:
    """Paces speculative recovery attempts while the alarm lasts."""

    def __init__(self, clock: clocks.Clock | None = None) -> None:
        self._clock = clock or clocks.RealClock()
        self.reset()

    def reset(self) -> None:
        self._backoff_delays, self._last_defrag_revision = exponential_delays(_FIRST_PAUSE, _MAX_PAUSE), 0
        self._next_probe_time = self._next_defrag_time = -math.inf

    def can_probe(self) -> bool:
        """Allows probes at a fixed interval, so that a raised quota is noticed soon."""
        now = self._clock.monotonic()
        if now < self._next_probe_time:
            return False
        self._next_probe_time = now + _FIRST_PAUSE
        return True

    def can_defragment(self, revision: int) -> bool:
        """Allows defragmentation with exponential backoff, and only after a deletion."""
        now = self._clock.monotonic()
        if now < self._next_defrag_time or revision == self._last_defrag_revision:
            return False
        self._next_defrag_time, self._last_defrag_revision = now + next(self._backoff_delays), revision
        return True


async def recover_space(members: Members, backoff: RecoveryPacer | None = None) -> str:
    """Tries to free space, and returns why etcd is still full, or an empty string.

    Raises: BackendUnavailable.
    """
    backoff = backoff or RecoveryPacer()
    alarms = await _nospace_alarms(members)
    if not alarms:
        backoff.reset()
        return ""
    revision = (await members.call("range", QUORUM_READ)).message.header.revision
    try:
        await members.call("compact", pb.CompactionRequest(revision=revision), patient=True)
    except Rejected as error:
        log.debug("nothing to compact: %s", error)
    old_sizes = await _member_db_sizes(members)
    # etcd 3.3 does not report the size in use.
    is_fragmented = any(0 < used_bytes < total * (1 - _MIN_FREE_FRACTION) for total, used_bytes in old_sizes)
    if not is_fragmented and not backoff.can_probe():
        return OUT_OF_SPACE_MESSAGE
    if is_fragmented or (
        not all(used_bytes for _, used_bytes in old_sizes) and backoff.can_defragment(revision)
    ):
        await members.of_each("defragment", pb.DefragmentRequest(), _DEFRAGMENT_SECONDS)
        log.info(
            "etcd was full: %s MiB before, %s now",
            _format_sizes_mib(old_sizes),
            _format_sizes_mib(await _member_db_sizes(members)),
        )
    # Also without free pages: the quota may have been raised.
    for alarm in alarms:
        request = pb.AlarmRequest(
            action=pb.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=pb.NOSPACE
        )
        await members.call("alarm", request)
    await _probe_for_nospace_alarm(members)
    return OUT_OF_SPACE_MESSAGE if await _nospace_alarms(members) else ""


async def _probe_for_nospace_alarm(members: Members) -> None:
    """Makes etcd raise the alarm again at once if it is still full; writes nothing."""
    always_false = pb.Compare(key=b"\0", target=pb.Compare.MOD, result=pb.Compare.EQUAL, mod_revision=-1)
    put_op = pb.RequestOp(request_put=pb.PutRequest(key=b"\0", value=bytes(_PROBE_BYTES)))
    try:
        await members.call("txn", pb.TxnRequest(compare=[always_false], success=[put_op]))
    except Rejected as error:
        log.debug("etcd is still full: %s", error)


async def _nospace_alarms(members: Members) -> list[Any]:
    response = await members.call("alarm", pb.AlarmRequest(action=pb.AlarmRequest.GET))
    return [alarm for alarm in response.message.alarms if alarm.alarm == pb.NOSPACE]


async def _member_db_sizes(members: Members) -> list[tuple[int, int]]:
    """Bytes of each member's file, and how many of them are in use."""
    statuses = await members.of_each("status", pb.StatusRequest(), _STATUS_SECONDS)
    return [(int(status.dbSize), int(status.dbSizeInUse)) for status in statuses if status is not None]


def _format_sizes_mib(sizes: list[tuple[int, int]]) -> str:
    return ", ".join(str(total >> 20) for total, _ in sizes)
