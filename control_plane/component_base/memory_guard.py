"""Ends a service shortly before its unit's memory limit, and keeps it from crashing in a loop.

The kernel's OOM killer says nothing about the cause, and the restarted service would load the same objects
again. So a thread watches the process's size. Near the limit it interrupts the main thread, which measures
the cached objects, records the result in a file which outlives the process, and exits. If one namespace's
objects have filled the memory twice, the next process pauses it (``client.paused_namespaces``). When
the pause is over, the service restarts to try again.
"""

import contextlib
import faulthandler
import logging
import os
import resource
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NoReturn

import msgspec
from prometheus_client import Gauge

from control_plane.client import informer, paused_namespaces
from control_plane.component_base import capacity, memory_blame
from control_plane.lib import tasks
from control_plane.lib.files import atomic_write

log = logging.getLogger(__name__)

#: Shares of the limit: where the process exits, and where an allocation fails. The second one catches a
#: single call into C, during which the thread cannot run.
_EXIT_SHARE, _ALLOCATION_SHARE = 0.8, 0.95
#: Bytes per second. The thread looks often enough for this rate of growth.
_FASTEST_GROWTH: Final = 1 << 30
#: Seconds in which the thread looks as often as it can. A starting service maps over 100 MiB that it does not
#: use, such as thread stacks, and those count against the allocation limit until the thread has seen them.
_START_SECONDS: Final = 5.0
#: Seconds. Each further pause of a namespace lasts twice as long, until its record expires.
FIRST_PAUSE, LONGEST_PAUSE, RECORD_LIFETIME = 300.0, 3600.0, 7200.0
#: Objects in a page of a list, by the number of exits without a suspect. A page of 500 large objects can fill
#: the memory before any of them is cached or dropped.
_PAGE_SIZES: Final = (50, 50, 5)
_EXIT_SIGNAL: Final = signal.SIGRTMIN

PAUSED: Final = Gauge(
    "kubeforge_paused_namespace",
    "1 for each namespace that this service ignores, because its objects exhausted the service's memory.",
    ["paused_namespace"],
)


class Record(msgspec.Struct, frozen=True):
    """How often in a row a namespace was suspected, and when last, in seconds since the machine started."""

    count: int
    at: float
    reason: str

    @property
    def paused_until(self) -> float:
        """The first time could be a leak or chance, which the restart has cured."""
        if self.count < 2:
            return 0.0
        return self.at + min(FIRST_PAUSE * 2.0 ** min(self.count - 2, 10), LONGEST_PAUSE)


def read_records(path: Path, now: float) -> dict[str, Record]:
    """The records that have not expired, by namespace. The key is empty if nothing was suspected."""
    try:
        records = msgspec.json.decode(path.read_bytes(), type=dict[str, Record])
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.DecodeError) as error:
        log.warning("Ignoring %s: %s", path, error)
        return {}
    return {name: record for name, record in records.items() if 0 <= now - record.at < RECORD_LIFETIME}


class Guard:
    """Guards this process, whose main thread creates it. ``limit`` is in bytes."""

    def __init__(self, path: Path, limit: int) -> None:
        self._path, self._limit = path, limit
        self._statm = os.open("/proc/self/statm", os.O_RDONLY)
        self._available = int(_EXIT_SHARE * limit) - self._memory_in_use()[0]
        self._thread_id = threading.get_ident()
        self._records = read_records(path, time.monotonic())
        self._resume_at = float("inf")
        self._allocation_limits = resource.getrlimit(resource.RLIMIT_DATA)
        self._allocation_lock, self._is_exiting = threading.Lock(), False

    def record_crash(self, report: str) -> None:
        """Counts the previous process's crash, because libraries in C can crash when an allocation fails."""
        log.error("The previous process crashed, possibly at its memory limit. %s", report)
        self._record("", "and crashed")

    def _record(self, namespace: str, reason: str) -> None:
        earlier = self._records.get(namespace)
        self._records[namespace] = Record(earlier.count + 1 if earlier else 1, time.monotonic(), reason)
        atomic_write.write(self._path, msgspec.json.encode(self._records))

    def pause_namespaces(self) -> None:
        if self._records:
            unexplained = self._records[""].count if "" in self._records else 0
            informer.set_page_size(_PAGE_SIZES[min(unexplained, len(_PAGE_SIZES) - 1)])
        for namespace, record in self._records.items():
            seconds = record.paused_until - time.monotonic()
            if not namespace or seconds <= 0:
                continue
            self._resume_at = min(self._resume_at, record.paused_until)
            paused_namespaces.reasons[namespace] = record.reason
            PAUSED.labels(namespace).set(1)
            log.error(
                "The namespace %s is paused for %.0f s, because this service ran out of memory %s. Delete or "
                "shrink those objects, or raise the unit's MemoryMax. To resume at once, remove %s and "
                "restart the service.",
                *(namespace, seconds, record.reason, self._path),
            )

    def _memory_in_use(self) -> tuple[int, int]:
        """Returns the private resident bytes, and the mapped ones."""
        _, resident, shared, _, _, mapped, _ = map(int, os.pread(self._statm, 256, 0).split())
        return (resident - shared) * resource.getpagesize(), mapped * resource.getpagesize()

    def watch(self, stopped: threading.Event) -> None:
        starting_until = time.monotonic() + _START_SECONDS
        while True:
            used, mapped = self._memory_in_use()
            headroom = _EXIT_SHARE * self._limit - used
            if headroom <= 0:
                signal.pthread_kill(self._thread_id, _EXIT_SIGNAL)
                return
            if self._allocation_limits[0] == resource.RLIM_INFINITY:
                allowed = mapped + int(_ALLOCATION_SHARE * self._limit) - used
                with self._allocation_lock:
                    if not self._is_exiting:
                        resource.setrlimit(resource.RLIMIT_DATA, (allowed, self._allocation_limits[1]))
            if time.monotonic() >= self._resume_at:
                log.info("Restarting to resume a paused namespace.")
                self._resume_at = float("inf")
                os.kill(os.getpid(), signal.SIGTERM)
            seconds = 0.0 if time.monotonic() < starting_until else headroom / _FASTEST_GROWTH
            if stopped.wait(min(max(seconds, 0.01), 2.0)):
                return

    def check_log_record(self, record: logging.LogRecord) -> logging.LogRecord:
        """Turns any report of a failed allocation into an exit.

        The event loop would only close the connection, and an informer would continue without the event.
        """
        error = record.exc_info[1] if record.exc_info else None
        if error is not None and _has_memory_error(error):
            signal.pthread_kill(self._thread_id, _EXIT_SIGNAL)
        return record

    def exit(self) -> NoReturn:
        """Records and logs the suspect, and exits."""
        try:
            signal.signal(_EXIT_SIGNAL, signal.SIG_IGN)
            with self._allocation_lock:
                self._is_exiting = True
                resource.setrlimit(resource.RLIMIT_DATA, self._allocation_limits)
            informers = list(informer.INFORMERS)
            namespace, reason = memory_blame.find_suspect(
                ((item.resource.resource, obj) for item in informers for obj in item.lister.list()),
                self._available,
                spared=paused_namespaces.reasons,
            )
            self._record(namespace, reason)
            log.critical(
                "Restarting: this service reached its memory limit of %d MiB %s.", self._limit >> 20, reason
            )
        finally:
            os._exit(1)


def _has_memory_error(error: BaseException) -> bool:
    """Also looks at the errors that led to this one, because cleaning up without memory fails too."""
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        current = pending.pop()
        if isinstance(current, MemoryError):
            return True
        if current is not None and id(current) not in seen:
            seen.add(id(current))
            pending += [current.__cause__, current.__context__]
            if isinstance(current, BaseExceptionGroup):
                pending += current.exceptions
    return False


@contextlib.contextmanager
def guard_memory(path: Path) -> Iterator[None]:
    """Runs the guard within the block. ``path`` holds its records."""
    guard, stopped = Guard(path, capacity.memory()), threading.Event()
    crash_path = path.with_suffix(".crash")
    crash_file = os.open(crash_path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
    if report := os.read(crash_file, 4096):
        guard.record_crash(report.decode(errors="replace"))
        os.ftruncate(crash_file, 0)
    faulthandler.enable(crash_file, all_threads=False)
    guard.pause_namespaces()
    signal.signal(_EXIT_SIGNAL, lambda *_: guard.exit())
    create_record = logging.getLogRecordFactory()
    logging.setLogRecordFactory(
        lambda *args, **kwargs: guard.check_log_record(create_record(*args, **kwargs))
    )
    tasks.start_thread("memory-guard", lambda: guard.watch(stopped))
    try:
        yield
    except BaseException as error:
        if _has_memory_error(error):
            guard.exit()
        raise
    finally:
        stopped.set()
        logging.setLogRecordFactory(create_record)
