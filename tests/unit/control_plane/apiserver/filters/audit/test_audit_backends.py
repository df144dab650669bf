"""Batching, throttling, full buffers and oversized events, with a fake clock."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from control_plane.api.meta import Object
from control_plane.apiserver.filters.audit.backend import TRUNCATED, Counters, TruncatingBackend
from control_plane.apiserver.filters.audit.buffered import BatchOptions, BufferedBackend
from control_plane.apiserver.filters.audit.log_backend import RotatingFile, Rotation
from control_plane.component_base.flag_tables import kube_apiserver
from control_plane.lib.clock import FakeClock


class Sink:
    name = "sink"

    def __init__(self) -> None:
        self.batches: list[list[Object]] = []

    async def process(self, batch: Sequence[Object]) -> bool:
        self.batches.append(list(batch))
        return True

    async def run(self) -> None:
        await asyncio.Event().wait()

    def close(self) -> None: ...


def _event(number: int, size: int = 0, level: str = "Request") -> Object:
    event: Object = {"auditID": str(number), "level": level}
    if size:
        event["requestObject"] = "x" * size
    return event


@contextlib.asynccontextmanager
async def _run_backend(backend: BufferedBackend) -> AsyncIterator[None]:
    task = asyncio.create_task(backend.run())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def test_audit_batch_is_flushed_when_full_or_after_max_wait() -> None:
    sink, clock = Sink(), FakeClock()
    backend = BufferedBackend(sink, BatchOptions(max_size=3, max_wait=30.0), Counters(), clock)
    async with _run_backend(backend):
        for number in range(4):
            await backend.process([_event(number)])
        await clock.settle()
        assert [len(batch) for batch in sink.batches] == [3]
        await clock.advance(29)
        assert len(sink.batches) == 1
        await clock.advance(2)
        assert [len(batch) for batch in sink.batches] == [3, 1]


async def test_audit_batches_are_throttled_after_burst() -> None:
    sink, clock = Sink(), FakeClock()
    backend = BufferedBackend(sink, BatchOptions(max_size=1, qps=2.0, burst=2), Counters(), clock)
    async with _run_backend(backend):
        await backend.process([_event(number) for number in range(5)])
        await clock.settle()
        assert len(sink.batches) == 2
        await clock.advance(0.5)
        assert len(sink.batches) == 3
        await clock.advance(1.0)
        assert len(sink.batches) == 5


async def test_full_audit_buffer_drops_and_counts_events() -> None:
    sink, counters = Sink(), Counters()
    backend = BufferedBackend(sink, BatchOptions(buffer_size=2), counters, FakeClock())
    assert not await backend.process([_event(number) for number in range(5)])
    assert counters.errors_by_plugin == {"buffered": 3}
    async with _run_backend(backend):
        await FakeClock.settle()
    assert [event["auditID"] for batch in sink.batches for event in batch] == ["0", "1"]


async def test_buffered_audit_events_are_flushed_on_shutdown() -> None:
    sink, clock = Sink(), FakeClock()
    backend = BufferedBackend(sink, BatchOptions(max_size=10, max_wait=1000.0), Counters(), clock)
    async with _run_backend(backend):
        await backend.process([_event(1)])
        await clock.settle()
        assert sink.batches == []
    assert [len(batch) for batch in sink.batches] == [1]


async def test_large_audit_events_are_truncated_and_batches_split() -> None:
    sink, counters = Sink(), Counters()
    backend = TruncatingBackend(sink, counters, most_event=200, most_batch=320)
    small, large = _event(1, 100), _event(2, 1000)
    oversized_event = {**_event(3, level="Metadata"), "userAgent": "x" * 500}
    assert await backend.process([small, large, small, small, oversized_event])
    assert [len(batch) for batch in sink.batches] == [2, 2]
    truncated = sink.batches[0][1]
    assert "requestObject" not in truncated and truncated["annotations"] == {TRUNCATED: "true"}
    assert counters.errors_by_plugin == {"truncate": 1}


def test_processes_sharing_audit_log_follow_each_others_rotation(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    rotation = Rotation(max_size=1)
    first, second = RotatingFile(str(path), rotation), RotatingFile(str(path), rotation)
    line = b"x" * 600_000 + b"\n"
    first.write(line)
    second.write(line)
    first.write(b"first\n")
    assert path.read_bytes() == line + b"first\n"
    assert [backup.read_bytes() for backup in tmp_path.glob("audit-*.log")] == [line]
    path.unlink()
    second.write(b"again\n")
    assert path.read_bytes() == b"again\n"
    first.close()
    second.close()


def test_audit_log_with_maximum_size_zero_is_never_rotated(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    with path.open("wb") as sparse_file:
        sparse_file.truncate(200 << 20)
    with contextlib.closing(RotatingFile(str(path), Rotation(max_size=0))) as file:
        file.write(b"event\n")
    assert list(tmp_path.iterdir()) == [path]


def test_audit_logs_are_rotated_and_pruned_by_default() -> None:
    defaults = kube_apiserver.FLAG_SET.parse([])
    assert [defaults.get_int(f"audit-log-max{name}") for name in ("size", "age", "backup")] == [100, 366, 100]
