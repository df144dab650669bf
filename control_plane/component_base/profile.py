"""Built-in CPU, task and heap profiles of the running process.

For a CPU profile, a thread samples all other stacks 100 times a second. The output is in pprof format for
``go tool pprof`` and flame graph viewers, or collapsed stacks with ``debug=1``.

Source: github.com/google/pprof/proto/profile.proto, net/http/pprof.
"""

import asyncio
import gc
import gzip
import resource
import sys
import threading
import time
import traceback
import tracemalloc
from collections import Counter
from collections.abc import Iterator
from types import FrameType
from typing import Any

INTERVAL = 0.01
#: Seconds that a profile may take at most.
MAX_SECONDS = 300.0
_HEAP_LINES = 200
#: The attribute names for coroutines, generators and asynchronous generators.
_FRAMES = ("cr_frame", "gi_frame", "ag_frame")
_AWAITED = ("cr_await", "gi_yieldfrom", "ag_await")

#: From the outermost call inwards: function, file, line of the function, line of the call.
type Frame = tuple[str, str, int, int]
type Stack = tuple[Frame, ...]


def sample_stacks(seconds: float, *, interval: float = INTERVAL) -> tuple[Counter[Stack], float]:
    """Returns sample counts by stack and the elapsed time. It blocks, so run it in a thread."""
    stacks: Counter[Stack] = Counter()
    sampler_thread = threading.get_ident()
    start = time.perf_counter()
    while (elapsed := time.perf_counter() - start) < seconds:
        for thread, frame in sys._current_frames().items():
            if thread != sampler_thread:
                stacks[_stack_from_frame(frame)] += 1
        time.sleep(min(interval, max(seconds - elapsed, 0.0)))
    return stacks, time.perf_counter() - start


def _stack_from_frame(frame: FrameType | None) -> Stack:
    frames: list[Frame] = []
    while frame is not None:
        code = frame.f_code
        frames.append((code.co_qualname, code.co_filename, code.co_firstlineno, frame.f_lineno))
        frame = frame.f_back
    return tuple(reversed(frames))


def format_collapsed_stacks(stacks: Counter[Stack]) -> str:
    lines: Counter[str] = Counter()
    for stack, count in stacks.items():
        lines[";".join(f"{_module_name(file)}.{name}" for name, file, _, _ in stack)] += count
    return "".join(f"{stack} {count}\n" for stack, count in lines.most_common())


def _module_name(path: str) -> str:
    return path.rpartition("/")[2].removesuffix(".py")


def encode_pprof(stacks: Counter[Stack], seconds: float, *, interval: float = INTERVAL) -> bytes:
    """A gzipped ``profile.proto``."""
    strings = _StringTable()
    period = int(interval * 1e9)
    functions: dict[tuple[str, str, int], int] = {}
    locations: dict[Frame, int] = {}
    output = bytearray()
    for sample_type, unit in (("samples", "count"), ("cpu", "nanoseconds")):
        output += _encode_message_field(
            1, _encode_int_field(1, strings[sample_type]) + _encode_int_field(2, strings[unit])
        )
    tables = bytearray()
    for stack, count in stacks.items():
        identifiers = b""
        for frame in reversed(stack):
            location_id = locations.get(frame)
            if location_id is None:
                location_id = locations[frame] = len(locations) + 1
                name, path, first_line, line = frame
                function = functions.get((name, path, first_line))
                if function is None:
                    function = functions[name, path, first_line] = len(functions) + 1
                    name_index = strings[f"{_module_name(path)}.{name}"]
                    fields = (
                        _encode_int_field(1, function)
                        + _encode_int_field(2, name_index)
                        + _encode_int_field(3, name_index)
                    )
                    tables += _encode_message_field(
                        5, fields + _encode_int_field(4, strings[path]) + _encode_int_field(5, first_line)
                    )
                line_fields = _encode_message_field(
                    4, _encode_int_field(1, function) + _encode_int_field(2, line)
                )
                tables += _encode_message_field(4, _encode_int_field(1, location_id) + line_fields)
            identifiers += _encode_varint(location_id)
        values = _encode_varint(count) + _encode_varint(count * period)
        output += _encode_message_field(
            2, _encode_message_field(1, identifiers) + _encode_message_field(2, values)
        )
    output += tables
    period_type = _encode_int_field(1, strings["cpu"]) + _encode_int_field(2, strings["nanoseconds"])
    end = (
        _encode_int_field(9, time.time_ns())
        + _encode_int_field(10, int(seconds * 1e9))
        + _encode_message_field(11, period_type)
    )
    for table_string in strings.strings:
        output += _encode_message_field(6, table_string.encode())
    return gzip.compress(bytes(output) + end + _encode_int_field(12, period))


class _StringTable:
    """The string table; the first one is empty."""

    def __init__(self) -> None:
        self.strings = [""]
        self._index_by_string = {"": 0}

    def __getitem__(self, text: str) -> int:
        index = self._index_by_string.get(text)
        if index is None:
            index = self._index_by_string[text] = len(self.strings)
            self.strings.append(text)
        return index


def _encode_varint(value: int) -> bytes:
    output = bytearray()
    while value > 0x7F:
        output.append(value & 0x7F | 0x80)
        value >>= 7
    output.append(value)
    return bytes(output)


def _encode_int_field(field: int, value: int) -> bytes:
    return _encode_varint(field << 3) + _encode_varint(value)


def _encode_message_field(field: int, data: bytes) -> bytes:
    return _encode_varint(field << 3 | 2) + _encode_varint(len(data)) + data


def dump_task_stacks() -> str:
    """Dumps the stacks of all tasks and threads, like upstream's goroutine dump."""
    parts: list[str] = []
    all_tasks = sorted(asyncio.all_tasks(), key=lambda task: task.get_name())
    parts.append(f"tasks: total {len(all_tasks)}\n")
    for task in all_tasks:
        parts.append(f"\ntask {task.get_name()}:\n")
        parts += [
            f"  {frame.f_code.co_qualname} {frame.f_code.co_filename}:{frame.f_lineno}\n"
            for frame in _await_chain_frames(task)
        ]
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    frames = sys._current_frames()
    parts.append(f"\nthreads: total {len(frames)}\n")
    for identifier, frame in frames.items():
        parts.append(f"\nthread {names.get(identifier, identifier)}:\n")
        parts += traceback.format_stack(frame)
    return "".join(parts)


def _await_chain_frames(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    """Yields a task's await chain from the outermost frame, the only one that the task exposes."""
    awaitable: Any = task.get_coro()
    while awaitable is not None:
        frame = next((getattr(awaitable, name) for name in _FRAMES if hasattr(awaitable, name)), None)
        if frame is None:
            return
        yield frame
        awaitable = next((getattr(awaitable, name) for name in _AWAITED if hasattr(awaitable, name)), None)


def heap_report() -> str:
    """Reports memory usage, by allocating line if PYTHONTRACEMALLOC is set."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    lines = [f"# maxrss {usage.ru_maxrss * 1024}\n"]
    lines += [f"# generation {number} {stats}\n" for number, stats in enumerate(gc.get_stats())]
    if not tracemalloc.is_tracing():
        lines.append(
            "# allocations are not traced: start the server with PYTHONTRACEMALLOC=1 to see them here\n"
        )
        return "".join(lines)
    current_bytes, peak_bytes = tracemalloc.get_traced_memory()
    lines.append(f"# traced {current_bytes}, at most {peak_bytes}\n")
    for statistic in tracemalloc.take_snapshot().statistics("lineno")[:_HEAP_LINES]:
        frame = statistic.traceback[0]
        lines.append(f"{statistic.count}: {statistic.size} @ {frame.filename}:{frame.lineno}\n")
    return "".join(lines)
