"""Frees frozen reference cycles without a pause that grows with the service's caches.

Nearly all objects of a large service are decoded JSON: dicts and lists that lead to nothing else, and so are
part of no cycle. This module finds the other objects in small steps, and collects only those. A collection of
any subset is safe, because it keeps whatever the rest refers to.
"""

import collections
import contextlib
import ctypes
import gc
import itertools
import operator
import sys
import threading
import traceback
import types
from collections.abc import Iterator
from typing import Final, cast

import msgspec

_STEP: Final = 5000
#: How many containers in a row a cycle may pass through.
_MAX_DEPTH: Final = 8
#: The functions on the stacks of our threads, and of an executor's, while they have no work.
_WAITING_FUNCTIONS: Final = frozenset(
    (
        *("_bootstrap", "_bootstrap_inner", "run", "<lambda>", "wait", "_worker"),
        *("watch_for_stalls", "_sleep_and_call", "watch", "_run_worker_thread", "_next_job_group"),
    )
)
_CONTAINERS: Final = frozenset((dict, list, set, frozenset, collections.Counter, collections.defaultdict))

# These take addresses, because ctypes reads the `__class__` of a `py_object`, which a proxy passes on.
_untrack: Final = ctypes.PYFUNCTYPE(None, ctypes.c_void_p)(("PyObject_GC_UnTrack", ctypes.pythonapi))
_track: Final = ctypes.PYFUNCTYPE(None, ctypes.c_void_p)(("PyObject_GC_Track", ctypes.pythonapi))


def collect_in_steps() -> Iterator[None]:
    """Yields whenever other work may run. Objects that are freed meanwhile are held until the end."""
    objects = _list_old_objects()
    suspects: list[object] = []
    containers: list[object] = []
    tuple_ids: set[int] = set()
    while objects:
        yield
        step = _pop_step(objects)
        for obj in step:
            if _is_container(type(obj)):
                containers.append(obj)
            elif not _is_permanent(obj):
                suspects.append(obj)
        for obj in filter(gc.is_tracked, gc.get_referents(*step)):
            if type(obj) is tuple and id(obj) not in tuple_ids:
                tuple_ids.add(id(obj))
                objects.append(obj)
    obj, step = None, []
    yield from _add_containers_that_lead_to(suspects, containers)
    with _without_automatic_collections():  # One in between would freeze a part of the suspects again.
        while suspects:
            _unfreeze(_pop_step(suspects))
            yield
        gc.collect()
        gc.freeze()


def _list_old_objects() -> list[object]:
    """``tuple(iterator)`` raises SystemError if anything else refers to the unfinished tuple.

    So while another thread works, one call lists the objects, drops the tuples and frees the iterators. It
    runs no bytecode, and therefore no other thread, but takes twice as long. Finished tuples are also found
    through the objects that refer to them.
    """
    with _without_automatic_collections():  # A tuple that is begun from now on stays young.
        is_alone = _are_other_threads_waiting()
        gc.unfreeze()
        everything = itertools.chain.from_iterable(map(gc.get_objects, [2]))
        objects = gc.get_objects(2) if is_alone else list(_lazily_without_tuples(everything))
        gc.freeze()
    return objects


def _are_other_threads_waiting() -> bool:
    frames = sys._current_frames()
    del frames[threading.get_ident()]
    return all(
        frame.f_code.co_name in _WAITING_FUNCTIONS and frame.f_code.co_qualname != "_WorkItem.run"
        for innermost in frames.values()
        for frame, _ in traceback.walk_stack(innermost)
    )


def _lazily_without_tuples(objects: Iterator[object]) -> Iterator[object]:
    objects, same = itertools.tee(objects)
    return itertools.compress(objects, map(operator.is_not, map(type, same), itertools.repeat(tuple)))


@contextlib.contextmanager
def _without_automatic_collections() -> Iterator[None]:
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def _pop_step(objects: list[object]) -> list[object]:
    step = objects[-_STEP:]
    del objects[-_STEP:]
    return step


def _is_container(kind: type) -> bool:
    """Whether its instances hold only data. A cycle of nothing but these is not found."""
    if kind in _CONTAINERS or issubclass(kind, tuple):
        return True
    return issubclass(kind, msgspec.Struct) and kind.__struct_config__.frozen


def _is_permanent(obj: object) -> bool:
    """Whether an import has created the object."""
    if type(obj) is types.FunctionType:
        return "<" not in obj.__qualname__ and not obj.__closure__
    if issubclass(type(obj), type):
        cls = cast("type", obj)
        module = sys.modules.get(str(getattr(cls, "__module__", "")))
        return getattr(module, "__dict__", {}).get(cls.__name__) is obj
    return type(obj) is types.ModuleType


def _add_containers_that_lead_to(suspects: list[object], containers: list[object]) -> Iterator[None]:
    """Adds them to ``suspects``, and empties ``containers``."""
    found: set[int] = set()
    for start in range(0, len(suspects), _STEP):
        found.update(map(id, suspects[start : start + _STEP]))
        yield
    for _ in range(_MAX_DEPTH):
        count = len(suspects)
        for start in range(0, len(containers), _STEP):
            step = containers[start : start + _STEP]
            if not found.isdisjoint(map(id, gc.get_referents(*step))):
                for index, container in enumerate(step, start):
                    if not found.isdisjoint(map(id, gc.get_referents(container))):
                        found.add(id(container))
                        suspects.append(container)
                        containers[index] = None
            yield
        if len(suspects) == count:
            break
    while containers:
        _pop_step(containers)
        yield


def _unfreeze(objects: list[object]) -> None:
    """Moves objects to the youngest generation.

    No bytecode may run between an object's two calls. Another thread could make Python track it meanwhile,
    and tracking it twice aborts the process.
    """
    addresses = list(map(id, objects))
    collections.deque(zip(map(_untrack, addresses), map(_track, addresses), strict=True), maxlen=0)
