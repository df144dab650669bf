"""An etcd watch whose member is abandoned at an awkward moment."""

import asyncio
from typing import Any

import pytest

from control_plane.apiserver.storage import etcd_watch
from control_plane.apiserver.storage.interface import RevisionCompacted
from control_plane.apiserver.storage.proto import etcd_pb2 as pb
from control_plane.lib.grpc.status import Code, RpcError


class HangingCall:
    """Like a stream to a member that is still connecting: it delivers nothing and can be cancelled."""

    def __init__(self) -> None:
        self.reading = asyncio.Event()
        self._cancelled = asyncio.Event()

    async def read(self) -> bytes | None:
        self.reading.set()
        await self._cancelled.wait()
        raise RpcError(Code.CANCELLED, "the call was cancelled")

    def cancel(self) -> None:
        self._cancelled.set()


class OneMember:
    def __init__(self) -> None:
        self.calls: list[HangingCall] = []
        self.opened_calls: asyncio.Queue[HangingCall] = asyncio.Queue()
        self.current = self
        self.watches: set[HangingCall] = set()

    def watch(self, request: object) -> HangingCall:
        call = HangingCall()
        self.calls.append(call)
        self.opened_calls.put_nowait(call)
        return call


async def history_available(_: int) -> None:
    """Confirms that etcd has the history."""


@pytest.fixture
def members() -> OneMember:
    return OneMember()


async def start_watch(members: OneMember) -> asyncio.Task[Any]:
    stream = etcd_watch.watch(members, 7, history_available)  # type: ignore[arg-type]
    task: asyncio.Task[Any] = asyncio.ensure_future(anext(aiter(stream)))  # type: ignore[arg-type]
    async with asyncio.timeout(5):
        await (await members.opened_calls.get()).reading.wait()
    return task


async def test_etcd_watch_reopens_when_member_is_dropped_before_it_starts(
    members: OneMember,
) -> None:
    task = await start_watch(members)
    members.watches.discard(members.calls[0])
    members.calls[0].cancel()
    async with asyncio.timeout(5):
        await members.opened_calls.get()
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def test_cancelling_etcd_watch_is_not_mistaken_for_member_change(members: OneMember) -> None:
    task = await start_watch(members)
    members.watches.discard(members.calls[0])
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert len(members.calls) == 1


class ScriptedCall(HangingCall):
    """Delivers one response for each list of revisions."""

    def __init__(self, batches: list[list[int]]) -> None:
        super().__init__()
        self._batches = batches

    async def read(self) -> bytes | None:
        if not self._batches:
            raise AssertionError("the watch read past its script")
        response = pb.WatchResponse()
        for revision in self._batches.pop(0):
            kv = response.events.add().kv
            kv.key, kv.mod_revision = b"/registry/a/b", revision
        return bytes(response.SerializeToString())


@pytest.mark.parametrize(
    ("batches", "delivered"),
    [
        pytest.param([[8]], [], id="at-the-start"),
        pytest.param([[7, 7, 8], [], [10]], [7, 7, 8], id="between-batches"),
        pytest.param([[7], [8, 10]], [7], id="within-a-batch"),
    ],
)
async def test_skipped_etcd_revision_forces_relist(
    members: OneMember, batches: list[list[int]], delivered: list[int]
) -> None:
    members.watch = lambda request: ScriptedCall(batches)  # type: ignore[method-assign]
    revisions: list[int] = []
    with pytest.raises(RevisionCompacted, match="lost events"):
        async for batch in etcd_watch.watch(members, 7, history_available):  # type: ignore[arg-type]
            revisions += [event.revision for event in batch]
    assert revisions == delivered
