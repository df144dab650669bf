"""Watches etcd's whole key space and reconnects automatically.

Every revision produces an event, so the reader always knows how far it has caught up. A new stream resumes
after the last delivered revision.

Source: etcd.io/docs/v3.5/learning/api (Watch API).
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from typing import Any

from control_plane.apiserver.storage.etcd_members import CALL_TIMEOUT, Members
from control_plane.apiserver.storage.interface import (
    BackendEvent,
    BackendUnavailable,
    EventsLost,
    RevisionCompacted,
)
from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib.backoff import exponential_delay
from control_plane.lib.grpc.status import RpcError

log = logging.getLogger(__name__)

_PAUSE = 0.05
_MAX_PAUSE = 1.0


class _StreamInterrupted(Exception):
    """The stream ended, and the watch can resume on a new one."""


async def watch(
    members: Members, start: int, confirm: Callable[[int], Awaitable[None]], *, announce_resume: bool = False
) -> AsyncIterator[Sequence[BackendEvent]]:
    """Yields batches of changes. Before each stream, ``confirm`` checks that the history is intact.

    With ``announce_resume``, an empty batch precedes each resumed stream. It also precedes the first one
    after a lost connection, because the caller may have listed the data before that.

    Raises:
        RevisionCompacted: changes from ``start`` on were compacted, or an older backup was restored.
        EventsLost: etcd skipped a revision.
    """
    failures, is_resuming = 0, False
    while True:
        try:
            await confirm(start)
            if announce_resume and (is_resuming or not members.has_first_connection):
                yield ()
            is_resuming = True
            async with contextlib.aclosing(_stream_events(members, start)) as stream:
                async for batch in stream:
                    start = _next_revision(start, batch)
                    failures = 0
                    yield batch
        except (_StreamInterrupted, BackendUnavailable) as error:
            log.info("restarting the etcd watch from revision %d: %s", start, error)
        await asyncio.sleep(exponential_delay(_PAUSE, _MAX_PAUSE, failures))
        failures += 1


async def key_changes_between(members: Members, key: str, after: int, until: int) -> list[BackendEvent]:
    """Returns the changes of one key between two revisions, of which ``until`` must exist.

    A watch on that key alone would not show when it has caught up, so this one reads all keys.

    Raises: BackendUnavailable if the history cannot be read completely.
    """
    matching_events: list[BackendEvent] = []
    if until <= after:
        return matching_events
    start = after + 1
    try:
        async with (
            asyncio.timeout(CALL_TIMEOUT),
            contextlib.aclosing(_stream_events(members, start)) as stream,
        ):
            async for batch in stream:
                start = _next_revision(start, batch)
                matching_events += [event for event in batch if event.key == key and event.revision <= until]
                if start > until:
                    break
    except (_StreamInterrupted, RevisionCompacted, TimeoutError) as error:
        raise BackendUnavailable(f"etcd: cannot read the history of {key}: {error!r}") from error
    return matching_events


def _next_revision(expected_revision: int, batch: Sequence[BackendEvent]) -> int:
    """The revision that must follow ``batch``.

    Every revision changes at least one key, so a missing one means that etcd lost events. Releases before
    3.4.36 can do that.

    Raises: EventsLost.
    """
    for event in batch:
        if event.revision > expected_revision:
            raise EventsLost(expected_revision, event.revision)
        expected_revision = max(expected_revision, event.revision + 1)
    return expected_revision


async def _stream_events(members: Members, start: int) -> AsyncGenerator[list[BackendEvent]]:
    create_request = pb.WatchCreateRequest(
        key=b"\0", range_end=b"\0", start_revision=start, progress_notify=True, fragment=True
    )
    rpc_call = members.current.watch(pb.WatchRequest(create_request=create_request))
    members.watches.add(rpc_call)
    try:
        fragments: list[Any] = []
        while True:
            data = await rpc_call.read()
            if data is None:
                raise _StreamInterrupted("the stream has ended")
            response = pb.WatchResponse.FromString(data)
            if response.canceled:
                if response.compact_revision:
                    raise RevisionCompacted(response.compact_revision)
                raise _StreamInterrupted(response.cancel_reason or "the watch was cancelled")
            if response.created and response.header.revision < start - 1:
                raise _StreamInterrupted(f"the member is at revision {response.header.revision} only")
            fragments.append(response)
            if response.fragment:
                continue
            events = [_to_backend_event(event) for fragment in fragments for event in fragment.events]
            fragments.clear()
            if events:
                yield events
    except RpcError as error:
        raise _StreamInterrupted(str(error)) from error
    finally:
        members.watches.discard(rpc_call)
        rpc_call.cancel()


def _to_backend_event(event: Any) -> BackendEvent:
    kv = event.kv
    revision = kv.mod_revision
    is_deleted = event.type == pb.Event.DELETE
    return BackendEvent(
        kv.key.decode(), kv.value, revision, is_deleted, not is_deleted and kv.create_revision == revision
    )
