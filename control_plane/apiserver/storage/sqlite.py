"""The embedded SQLite backend, for single-node clusters and tests.

One thread applies all queued writes and commits them together, so they share an fsync but have separate
revisions. Watchers get the changes along with the acknowledgements. With ``synchronous`` OFF, the event loop
does this itself, which is cheaper than a thread. A lock on ``<file>.lock`` keeps out other processes.
"""

import asyncio
import fcntl
import logging
import os
import queue
import sqlite3
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from control_plane.api.errors import StatusError
from control_plane.apiserver.storage import sqlite_table
from control_plane.apiserver.storage.interface import (
    BackendEvent,
    BackendPage,
    BackendUnavailable,
    Guard,
    GuardFailed,
    KeyExists,
    KeyValue,
    RevisionCompacted,
    RevisionMismatch,
    ValueTooLarge,
)
from control_plane.lib import clock as clocks
from control_plane.lib import tasks

log = logging.getLogger(__name__)
type History = list[BackendEvent]

_MAX_GROUP = 256
_HISTORY_PAGE = 1000
_COMPACT_STEP = 2000
#: The URL parameters, spelled as in kine's driver.
_SYNCHRONOUS = {"": "FULL", "_synchronous=FULL": "FULL", "_synchronous=OFF": "OFF"}
#: etcd's default limit on a request, less the rest of the transaction. The data may move to etcd later.
_MAX_WRITE_BYTES = 1536 * 1024 - 1024
_EXPECTED_ERRORS = (KeyExists, GuardFailed, RevisionMismatch, RevisionCompacted, ValueTooLarge)


class DatastoreLocked(Exception):
    """Another process has the database open."""

    def __init__(self, path: Path, holder: str) -> None:
        super().__init__(
            f"the datastore {path} is in use by another process{f' (pid {holder})' if holder else ''}"
        )
        self.path = path


class _Job(msgspec.Struct):
    run: Callable[[sqlite_table.Table], Any]
    future: asyncio.Future[Any]
    result: Any = None
    error: Exception | None = None


class _Feed:
    """Live changes for one watch; ``closed`` ends it."""

    def __init__(self) -> None:
        self.event_batches: deque[Sequence[BackendEvent]] = deque()
        self.wake_event = asyncio.Event()
        self.closed = False


class SQLiteBackend:
    """Implements ``Backend`` on one SQLite file with group commit."""

    def __init__(
        self, path: str | Path, *, clock: clocks.Clock | None = None, synchronous: str = "FULL"
    ) -> None:
        self._path = Path(path)
        self._synchronous = synchronous
        self._clock = clock or clocks.RealClock()
        self._job_queue: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        self._watch_feeds: list[_Feed] = []
        self._revision = 0
        self._lock_fd = -1
        self._thread: threading.Thread | None = None
        #: The table and the pending jobs, if the event loop does the work instead of a thread.
        self._inline_table: sqlite_table.Table | None = None
        self._pending_inline_jobs: list[_Job] = []
        self._expiry_task: asyncio.Task[None] | None = None
        self._earlier_expiry_event = asyncio.Event()
        self._next_expiry_time = 0.0

    async def start(self) -> None:
        """Locks and opens the database.

        Raises: DatastoreLocked, or BackendUnavailable when the file cannot be opened.
        """
        self._acquire_file_lock()
        self._loop = asyncio.get_running_loop()
        try:
            self._revision = await self._open_table()
        except sqlite3.Error as error:
            self._release_file_lock()
            raise BackendUnavailable(f"cannot open the datastore {self._path}: {error}") from error
        self._expiry_task = tasks.start_loop("sqlite-expiry", self._run_expiry_loop)

    async def _open_table(self) -> int:
        """Opens the table and returns its revision."""
        if self._synchronous == "OFF":
            self._inline_table = sqlite_table.Table(self._path, self._synchronous)
            return self._inline_table.revision
        open_future: asyncio.Future[int] = self._loop.create_future()
        self._thread = tasks.start_thread("sqlite", lambda: self._run_worker_thread(open_future))
        return await open_future

    async def close(self) -> None:
        await tasks.stop(self._expiry_task)
        if self._thread is not None:
            self._job_queue.put(None)
            await asyncio.to_thread(self._thread.join)
            self._thread = None
        if self._inline_table is not None:
            self._run_jobs_inline()
            self._inline_table.close()
            self._inline_table = None
        for watch_feed in self._watch_feeds:
            watch_feed.closed = True
            watch_feed.wake_event.set()
        self._release_file_lock()

    def _acquire_file_lock(self) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        lock_path = self._path.with_name(self._path.name + ".lock")
        self._lock_fd = os.open(lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            holder_pid = os.read(self._lock_fd, 32).decode(errors="replace").strip()
            self._release_file_lock()
            raise DatastoreLocked(self._path, holder_pid) from error
        os.ftruncate(self._lock_fd, 0)
        os.pwrite(self._lock_fd, b"%d\n" % os.getpid(), 0)
        if not self._path.exists():  # SQLite gives the WAL files the mode of this one
            os.close(os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))

    def _release_file_lock(self) -> None:
        if self._lock_fd >= 0:
            os.close(self._lock_fd)
            self._lock_fd = -1

    # -- the writer thread

    def _run_worker_thread(self, open_future: asyncio.Future[int]) -> None:
        try:
            table = sqlite_table.Table(self._path, self._synchronous)
        except sqlite3.Error as error:
            self._loop.call_soon_threadsafe(open_future.set_exception, error)
            return
        self._loop.call_soon_threadsafe(open_future.set_result, table.revision)
        try:
            while (group := self._next_job_group()) is not None:
                events = self._commit_job_group(table, group)
                self._loop.call_soon_threadsafe(self._deliver_results, group, events, table.revision)
        finally:
            table.close()

    def _next_job_group(self) -> list[_Job] | None:
        job = self._job_queue.get()
        if job is None:
            return None
        group = [job]
        while len(group) < _MAX_GROUP:
            try:
                job = self._job_queue.get_nowait()
            except queue.Empty:
                break
            if job is None:
                self._job_queue.put(None)
                break
            group.append(job)
        return group

    def _commit_job_group(self, table: sqlite_table.Table, group: list[_Job]) -> list[BackendEvent]:
        try:
            for job in group:
                try:
                    job.result = job.run(table)
                except _EXPECTED_ERRORS as expected_error:
                    # The traceback would lead back to the job.
                    job.error = expected_error.with_traceback(None)
            return table.commit()
        except Exception as error:
            # The jobs share a transaction, so an I/O error or a full disk fails all of them.
            table.rollback()
            log.error("SQLite write failed: %s", error)
            text = f"sqlite: {error}"
            # A retry cannot fix a full disk, so that error goes to the client unchanged.
            is_disk_full = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL
            for job in group:
                job.error = StatusError(500, "", text) if is_disk_full else BackendUnavailable(text)
            return []

    def _deliver_results(self, group: list[_Job], events: list[BackendEvent], revision: int) -> None:
        self._revision = revision
        if events:
            for watch_feed in self._watch_feeds:
                watch_feed.event_batches.append(events)
                watch_feed.wake_event.set()
        for job in group:
            if job.future.cancelled():
                continue
            if job.error is not None:
                job.future.set_exception(job.error)
            else:
                job.future.set_result(job.result)

    def _run_jobs_inline(self) -> None:
        group, self._pending_inline_jobs = self._pending_inline_jobs, []
        if self._inline_table is not None and group:
            events = self._commit_job_group(self._inline_table, group)
            self._deliver_results(group, events, self._inline_table.revision)

    def _submit_job[T](self, operation: Callable[[sqlite_table.Table], T]) -> asyncio.Future[T]:
        if self._thread is None and self._inline_table is None:
            raise BackendUnavailable("the datastore is closed")
        future: asyncio.Future[T] = self._loop.create_future()
        job = _Job(operation, future)
        if self._inline_table is None:
            self._job_queue.put(job)
        else:
            if not self._pending_inline_jobs:
                self._loop.call_soon(self._run_jobs_inline)
            self._pending_inline_jobs.append(job)
        return future

    # -- Backend

    async def get(self, key: str) -> tuple[KeyValue | None, int]:
        return await self._submit_job(lambda table: (table.get(key), table.revision))

    async def list(
        self, prefix: str, *, start: str = "", limit: int = 0, revision: int = 0, keys_only: bool = False
    ) -> BackendPage:
        return await self._submit_job(lambda table: table.list_page(prefix, start, limit, revision))

    async def create(self, key: str, value: bytes, *, ttl: int = 0, guards: Sequence[Guard] = ()) -> int:
        expires = self._schedule_expiry(ttl)
        return await self._submit_job(
            lambda table: _check_write(table, key, value, guards).create(key, value, expires)
        )

    async def update(
        self, key: str, value: bytes, expected: int, *, ttl: int = 0, guards: Sequence[Guard] = ()
    ) -> int:
        expires = self._schedule_expiry(ttl)
        return await self._submit_job(
            lambda table: _check_write(table, key, value, guards).update(key, value, expected, expires)
        )

    async def delete(self, key: str, expected: int) -> int:
        return await self._submit_job(lambda table: table.delete(key, expected))

    #: No other process writes to the file.
    has_local_revision = True

    async def revision(self) -> int:
        """Returns the last committed revision, which is current because no other process writes."""
        if self._thread is None and self._inline_table is None:
            raise BackendUnavailable("the datastore is closed")
        return self._revision

    async def watch(self, start: int) -> AsyncIterator[Sequence[BackendEvent]]:
        watch_feed = _Feed()
        # From here on the feed gets what is delivered; what was delivered before is read from the table.
        self._watch_feeds.append(watch_feed)
        end = self._revision
        try:
            while start <= end:
                history = await self._read_history(start, end)
                if history:
                    yield history
                start = history[-1].revision + 1 if len(history) == _HISTORY_PAGE else end + 1
            while not watch_feed.closed:
                while watch_feed.event_batches:
                    batch = watch_feed.event_batches.popleft()
                    if batch[-1].revision >= start:
                        yield [event for event in batch if event.revision >= start]
                watch_feed.wake_event.clear()
                if not watch_feed.closed:
                    await watch_feed.wake_event.wait()
        finally:
            self._watch_feeds.remove(watch_feed)

    def _read_history(self, start: int, end: int) -> asyncio.Future[History]:
        return self._submit_job(lambda table: table.list_history(start, end, _HISTORY_PAGE))

    async def reclaim_space(self) -> str:
        """Does nothing, because SQLite recovers as soon as the disk has free space."""
        return ""

    def pop_out_of_space_flag(self) -> bool:
        return False

    async def compact(self, revision: int) -> None:
        is_done = False
        while not is_done:  # step by step, so that writers get their turn
            is_done = await self._submit_job(lambda table: table.compact(revision, _COMPACT_STEP))

    async def db_size_bytes(self) -> int:
        return sum(
            path.stat().st_size
            for path in (self._path, self._path.with_name(self._path.name + "-wal"))
            if path.exists()
        )

    async def ping(self) -> None:
        async with asyncio.timeout(2):
            await self._submit_job(lambda table: None)

    # -- expiry

    def _schedule_expiry(self, ttl: int) -> float:
        if not ttl:
            return 0.0
        expires = self._clock.now().timestamp() + ttl
        if not self._next_expiry_time or expires < self._next_expiry_time:
            self._next_expiry_time = expires
            self._earlier_expiry_event.set()
        return expires

    async def _run_expiry_loop(self) -> None:
        while True:
            self._earlier_expiry_event.clear()
            now = self._clock.now().timestamp()
            try:
                self._next_expiry_time = await self._submit_job(lambda table: table.delete_expired(now))  # noqa: B023 - awaited in this turn
            except BackendUnavailable, StatusError:  # The writer has logged why, such as a full disk.
                self._next_expiry_time = now + 5
            await self._wait_for_next_expiry(now)

    async def _wait_for_next_expiry(self, now: float) -> None:
        if self._next_expiry_time:
            seconds = max(self._next_expiry_time - now, 1.0)
            await tasks.wait_for_event(self._earlier_expiry_event, seconds, self._clock)
        else:
            await self._earlier_expiry_event.wait()


def open_backend(url: str, *, clock: clocks.Clock | None = None) -> SQLiteBackend:
    """Creates the backend for ``sqlite:///absolute/path`` or ``sqlite://relative/path``.

    ``?_synchronous=OFF`` skips fsync, for disposable clusters. A machine crash can then lose the data.

    Raises: ValueError for an invalid URL.
    """
    scheme, separator, location = url.partition("://")
    path, _, parameters = location.partition("?")
    if scheme != "sqlite" or not separator or not path or path.endswith("/"):
        raise ValueError(f"{url!r} is not of the form sqlite:///path/to/file")
    if parameters not in _SYNCHRONOUS:
        raise ValueError(f"{url!r}: the only parameter is _synchronous, FULL or OFF")
    return SQLiteBackend(path, clock=clock, synchronous=_SYNCHRONOUS[parameters])


def _is_too_large(key: str, value: bytes) -> bool:
    return 3 * len(key) + len(value) > _MAX_WRITE_BYTES  # etcd's transaction names the key three times.


def _check_write(
    table: sqlite_table.Table, key: str, value: bytes, revision_guards: Sequence[Guard]
) -> sqlite_table.Table:
    """Returns the table if the value fits and all guards hold. Raises: ValueTooLarge, GuardFailed."""
    # An earlier release accepted larger values, which must remain writable.
    if _is_too_large(key, value) and not ((stored := table.get(key)) and _is_too_large(key, stored.value)):
        raise ValueTooLarge(500, "", "etcdserver: request is too large")  # Clients look for etcd's words.
    for guard_key, revision in revision_guards:
        if (item := table.get(guard_key)) is not None and item.revision > revision:
            raise GuardFailed
    return table
