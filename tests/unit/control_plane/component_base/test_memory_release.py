"""A service clears its caches once after a burst, and leaves them alone while it is busy or steady."""

import asyncio
import gc
import weakref

import pytest

from control_plane.api import memo
from control_plane.component_base import memory
from control_plane.lib.http.client import Pool


def test_idle_memory_release_clears_caches_after_allocation_burst():
    cpu, objects = 0.0, 2_000_000
    releaser, cache = memory.IdleMemoryReleaser(lambda: cpu, lambda: objects), memo.Memo(10)
    function = memo.bounded_cache(10)(str.upper)
    for used, change, cleared in (
        (1, 0, False),
        (30, 0, False),
        (1, 0, True),
        (1, 9, False),
        (1, -500_000, True),
    ):
        cpu, objects = cpu + used, objects + change
        cache.store("a", function("a"))
        releaser.release_if_idle()
        assert (not cache, not function.cache_info().currsize) == (cleared, cleared)


class Process:
    """A process after a burst of allocations. ``full_collections`` has the minute of each."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, has_frozen_objects: bool = True) -> None:
        self.cpu, self.waited, self.load, self.objects, self.collections = 0.0, 0.0, 1.0, 400_000, 0
        self.minute, self.full_collections = 0, []
        monkeypatch.setattr(memory.gc, "collect", self._collect)
        monkeypatch.setattr(memory, "trim_malloc_heap", lambda: None)
        monkeypatch.setattr(
            memory.frozen_cycles,
            "collect_in_steps",
            self._collect_in_steps,
        )
        self.releaser = memory.IdleMemoryReleaser(
            lambda: self.cpu, lambda: self.objects, lambda: self.waited, lambda: self.load
        )
        self.releaser._pause_limiter.has_frozen_objects = has_frozen_objects
        self.objects = 600_000

    def _collect_in_steps(self):
        self.full_collections.append(self.minute)
        return iter(())

    def _collect(self) -> None:
        self.collections += 1

    def run(self, minutes: int, *, cpu: float = 0, growth: int = 0) -> None:
        for _ in range(minutes):
            self.minute, self.cpu, self.objects = self.minute + 1, self.cpu + cpu, self.objects + growth
            self.releaser.release_if_idle()


@pytest.mark.parametrize("cause", ["starved", "burst-just-began", "busy-machine"])
def test_full_collection_waits_until_an_overload_is_over(monkeypatch, cause):
    process = Process(monkeypatch)
    process.run(359)
    process.waited += 30 if cause == "starved" else 0
    process.load = 4 if cause == "busy-machine" else 1
    process.releaser.begin_last_moment()
    process.run(1, cpu=0.9 if cause == "burst-just-began" else 0.1)
    process.load = 1
    process.run(2)
    assert process.full_collections == [361]


@pytest.mark.parametrize(
    ("cpu", "growth", "has_frozen_objects", "minutes"),
    [
        pytest.param(0, 0, True, [360, 720, 1080, 1440], id="idle"),
        pytest.param(30, 0, True, [1440], id="busy"),
        pytest.param(30, 1000, True, [316, 790], id="growing"),
        pytest.param(0, 1000, False, [], id="nothing-frozen"),
    ],
)
def test_full_collections_are_rare(monkeypatch, cpu, growth, has_frozen_objects, minutes):
    process = Process(monkeypatch, has_frozen_objects=has_frozen_objects)
    process.run(1500, cpu=cpu, growth=growth)
    assert process.full_collections == minutes


async def test_release_timer_repeats_and_reads_the_kernels_statistics(monkeypatch):
    monkeypatch.setattr(memory, "INTERVAL", 0.02)
    monkeypatch.setattr(memory, "_LAST_MOMENT", 0.01)
    monkeypatch.setattr(memory, "_IDLE_CPU_SHARE", float("inf"))
    trims = asyncio.Queue()
    monkeypatch.setattr(memory, "trim_malloc_heap", lambda: trims.put_nowait(True))
    with memory.IdleMemoryReleaser(lambda: 0.0, lambda: 1).release_periodically():
        async with asyncio.timeout(30):
            assert [await trims.get(), await trims.get()] == [True, True]
    assert memory._runnable_threads_per_cpu() > 0


def test_memo_cache_registry_holds_only_weak_references():
    reference = weakref.ref(memo.Memo(10))
    assert reference() is None


async def test_idle_http_pool_drops_connections_closed_by_server():
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        writers.append(writer)

    writers = []
    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server, asyncio.timeout(30):
        pool = Pool(*server.sockets[0].getsockname(), None)
        async with pool.exchange("GET", "/", ()) as connection:
            await connection.read_body()
        memo.clear_all_caches()
        assert pool._idle_connections == [connection]
        writers[0].close()
        await connection._wait_for_data()
        memo.clear_all_caches()
        assert not pool._idle_connections and not pool._open_connections


@pytest.mark.parametrize("load", [1, 20])
def test_process_that_is_never_idle_releases_memory_every_ten_minutes(monkeypatch, load):
    process, cache = Process(monkeypatch), memo.Memo(10)
    process.load = load
    cleared_after = []
    for minute in range(1, 26):
        process.cpu += 30
        cache.store("a", "b")
        process.releaser.release_if_idle()
        cleared_after += [] if cache else [minute]
    assert cleared_after == [10, 20] and process.collections == 2


@pytest.mark.parametrize(("objects", "collections"), [(400_000, 2), (20_000_000, 3)])
def test_idle_process_collects_garbage_after_a_burst_and_every_ten_minutes(monkeypatch, objects, collections):
    process = Process(monkeypatch)
    process.load, process.objects = 20, objects
    process.run(25)
    assert process.collections == collections


def test_growing_cache_is_examined_in_small_collections():
    cache, examined = [], []

    def record(phase, info):
        if phase == "start":
            examined.append(sum(len(gc.get_objects(number)) for number in range(info["generation"] + 1)))

    previous_thresholds = gc.get_threshold()
    gc.collect()
    gc.set_threshold(*memory.GC_THRESHOLDS)
    gc.callbacks.append(record)
    try:
        cache.extend([] for _ in range(500_000))
    finally:
        gc.callbacks.remove(record)
        gc.set_threshold(*previous_thresholds)
    assert max(examined) < 90_000
