"""A service's routine garbage collections examine few objects, and frozen cycles are freed in the end.

Each scenario runs in a new process, because freezing affects the whole interpreter. There, a collection takes
one microsecond for each object that it examines.
"""

import asyncio
import collections
import functools
import gc
import multiprocessing
import threading
import weakref
from concurrent import futures

import msgspec
import pytest

from control_plane.component_base import frozen_cycles, garbage_collection, memory, stalls

Key = collections.namedtuple("Key", "name")


class Entry(msgspec.Struct, frozen=True):
    content: object


class Cycle:
    def __init__(self) -> None:
        self.itself = self


async def _run_like_a_service(scenario):
    examined = []

    def record(phase, info):
        if phase == "stop":
            examined.append(counts.pop())
        else:
            counts.append(sum(len(gc.get_objects(number)) for number in range(info["generation"] + 1)))

    counts = []
    garbage_collection.PauseLimiter = functools.partial(
        garbage_collection.PauseLimiter, lambda: sum(examined) / 1e6
    )
    garbage_collection._CPU_SECONDS_BETWEEN_COLLECTIONS = 0
    memory._SECONDS_BETWEEN_STEPS = stalls._BUSY_INTERVAL = stalls._IDLE_INTERVAL = 0
    gc.set_threshold(*memory.GC_THRESHOLDS)
    gc.freeze()
    gc.callbacks.append(record)
    releaser = memory.IdleMemoryReleaser(lambda: 0.0, lambda: 900_000, lambda: 0.0, lambda: 1.0)
    with stalls.Monitor().monitor_loop(releaser.collect_if_due), releaser.release_periodically():
        return await scenario(releaser, examined)


def _run(scenario):
    return asyncio.run(_run_like_a_service(scenario))


def run_in_new_process(scenario):
    with futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        return process.submit(_run, scenario).result()


def _pass_minutes(releaser, minutes):
    for _ in range(minutes):
        releaser.release_if_idle()


async def grow_cache(releaser, examined):
    cache = [[] for _ in range(500_000)]
    _pass_minutes(releaser, 10)
    return len(cache), max(examined)


async def replace_cache(releaser, examined):
    cache = [{"items": []} for _ in range(250_000)]
    for index in range(len(cache)):
        cache[index] = {"items": []}
        if index % 2000 == 0:
            await asyncio.sleep(0)
    _pass_minutes(releaser, 10)
    return 2 * len(cache), max(examined)


@pytest.mark.parametrize("scenario", [grow_cache, replace_cache])
def test_routine_collections_examine_a_small_part_of_a_large_cache(scenario):
    objects, most_examined = run_in_new_process(scenario)
    assert most_examined < objects / 5


async def drop_cycle(cache_size, releaser, examined):
    """Returns the minute in which a cycle is freed that was as old as the cache."""
    cycle = Cycle()
    cache, reference = [[] for _ in range(cache_size)], weakref.ref(cycle)
    gc.collect()
    del cycle, cache
    for minute in range(1, 400):
        releaser.release_if_idle()
        for _ in range(200 if minute == 360 else 0):
            await asyncio.sleep(0)
        if reference() is None:
            return minute
    return None


@pytest.mark.parametrize(("cache_size", "minute"), [(1000, 10), (100_000, 360)], ids=["small", "frozen"])
def test_long_lived_cycle_is_freed(cache_size, minute):
    assert run_in_new_process(functools.partial(drop_cycle, cache_size)) == minute


async def serve_requests_with_cycles(releaser, examined):
    """Returns how many objects are frozen after requests whose cycles each outlive a collection."""
    frozen_before = gc.get_freeze_count()
    for _ in range(200):
        request = [Cycle() for _ in range(500)]
        await asyncio.sleep(0)
        del request
    return gc.get_freeze_count() - frozen_before, sum(examined)


def test_cycles_of_finished_requests_are_not_frozen():
    frozen, examined = run_in_new_process(serve_requests_with_cycles)
    assert frozen <= 0 and examined > 50_000


async def collect_frozen_cycles(releaser, examined):
    """Returns which cycles survive beside a large cache, and the most objects that a collection examines."""
    cache = {Key(number): {"spec": {"containers": Entry([{"ports": []}])}} for number in range(100_000)}
    cycles = {name: Cycle() for name in ("direct", "nested", "closure", "class", "in use")}
    cycles["nested"].itself = {"a": [({"b": Entry(cycles["nested"])},)]}
    cycles["closure"].itself = (lambda owner: lambda: owner)(cycles["closure"])
    cycles["class"].itself = type("Kind", (), {"owner": cycles["class"]})()
    cache[Key(0)]["spec"]["owner"] = cycles["in use"]
    references = {name: weakref.ref(cycle) for name, cycle in cycles.items()}
    gc.freeze()
    del cycles
    examined.clear()
    for _ in frozen_cycles.collect_in_steps():
        await asyncio.sleep(0)
    assert gc.isenabled()
    return [name for name, reference in references.items() if reference()], max(examined)


def test_frozen_cycles_are_freed_without_examining_cached_objects():
    survivors, most_examined = run_in_new_process(collect_frozen_cycles)
    assert survivors == ["in use"] and most_examined < 50_000


async def collect_beside_a_dead_proxy(releaser, examined):
    proxy, cycle = weakref.proxy(set()), Cycle()
    reference = weakref.ref(cycle)
    gc.freeze()
    del cycle
    list(frozen_cycles.collect_in_steps())
    return reference() is None and gc.is_tracked(proxy)


def test_collection_reads_no_attribute_of_the_objects():
    assert run_in_new_process(collect_beside_a_dead_proxy)


async def collect_while_a_thread_builds_a_tuple(releaser, examined):
    has_begun, may_finish = threading.Event(), threading.Event()

    def item(_):
        has_begun.set()
        return may_finish.wait()

    with futures.ThreadPoolExecutor(1) as pool:
        result = pool.submit(tuple, map(item, [0]))
        has_begun.wait()
        gc.freeze()
        for _ in frozen_cycles.collect_in_steps():
            may_finish.set()
            futures.wait([result])
    return result.result()


def test_collection_does_not_break_a_tuple_that_another_thread_builds():
    assert run_in_new_process(collect_while_a_thread_builds_a_tuple) == (True,)


async def wait_for_idle_threads(releaser, examined):
    await asyncio.to_thread(int)
    for _ in range(1000):
        if frozen_cycles._are_other_threads_waiting():
            return True
        await asyncio.sleep(0.01)
    return False


def test_idle_threads_of_a_service_allow_the_quick_listing():
    assert run_in_new_process(wait_for_idle_threads)
