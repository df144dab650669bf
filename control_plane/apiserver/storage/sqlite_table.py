"""The embedded store's table: one row for each change, the row's number being its revision.

Synchronous and for one thread. Compare-and-swap checks are answered from an index of live keys in memory, so
that a write is one INSERT. Writes gather in a transaction that ``commit`` makes durable; ``changes`` are its
events, in order.

Source: k3s-io/kine pkg/drivers (log structured table), sqlite.org/wal.html.
"""

import contextlib
import heapq
import sqlite3
from collections.abc import Iterator
from pathlib import Path

import msgspec

from control_plane.apiserver.storage.interface import (
    PAGE_BYTES,
    BackendEvent,
    BackendPage,
    KeyExists,
    KeyValue,
    RevisionCompacted,
    RevisionMismatch,
)

FORMAT = 1
_SCHEMA = """
CREATE TABLE IF NOT EXISTS changes (
    revision INTEGER PRIMARY KEY,
    key TEXT NOT NULL,
    value BLOB NOT NULL,
    deleted INTEGER NOT NULL,
    create_revision INTEGER NOT NULL,
    previous INTEGER NOT NULL,
    expires REAL
);
CREATE INDEX IF NOT EXISTS changes_key ON changes (key, revision);
CREATE TABLE IF NOT EXISTS facts (name TEXT PRIMARY KEY, number INTEGER NOT NULL) WITHOUT ROWID;
"""
_INSERT = "INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?, ?)"
_LIST = """
SELECT c.key, c.value, c.revision, c.create_revision FROM changes c JOIN (
    SELECT MAX(revision) AS newest FROM changes WHERE key >= ? AND key < ? AND revision <= ? GROUP BY key
) n ON c.revision = n.newest WHERE c.deleted = 0 ORDER BY c.key LIMIT ?
"""
_SUPERSEDED = """
DELETE FROM changes WHERE revision IN (
    SELECT previous FROM changes WHERE revision > ? AND revision <= ? AND previous > 0
    UNION SELECT revision FROM changes WHERE revision > ? AND revision <= ? AND deleted = 1)
"""


class LiveKey(msgspec.Struct, frozen=True, gc=False):
    """What the index knows of a live key; ``expires`` in seconds since the epoch, 0 for never."""

    revision: int
    create_revision: int
    expires: float


class Table:
    """A revisioned key-value log in SQLite, with an in-memory index of the live keys."""

    def __init__(self, path: Path, synchronous: str = "FULL") -> None:
        self._db = sqlite3.connect(path, isolation_level=None, cached_statements=32)
        self.uncommitted_events: list[BackendEvent] = []
        self._undo_log: list[tuple[str, LiveKey | None]] = []
        self._live_keys: dict[str, LiveKey] = {}
        self._expiry_heap: list[tuple[float, str, int]] = []
        try:
            self._initialize_database(synchronous)
        except BaseException:
            self._db.close()
            raise

    def _initialize_database(self, synchronous: str) -> None:
        db = self._db
        for pragma in (
            "journal_mode=WAL",
            f"synchronous={synchronous}",
            "temp_store=MEMORY",
            "wal_autocheckpoint=4000",
        ):
            db.execute(f"PRAGMA {pragma}").close()
        db.executescript(_SCHEMA)
        db_metadata: dict[str, int] = dict(db.execute("SELECT name, number FROM facts"))
        if db_metadata.setdefault("format", FORMAT) != FORMAT:
            raise sqlite3.DatabaseError(f"its format is {db_metadata['format']}, this version reads {FORMAT}")
        db.execute("INSERT OR IGNORE INTO facts VALUES ('format', ?)", (FORMAT,))
        self.compacted_revision = db_metadata.get("compacted", 0)
        newest_revision = db.execute("SELECT MAX(revision) FROM changes").fetchone()[0] or 1
        self.revision = max(int(newest_revision), self.compacted_revision)
        self._committed_revisions = (self.revision, self.compacted_revision)
        rows = db.execute(
            "SELECT key, MAX(revision), create_revision, expires, deleted FROM changes GROUP BY key"
        )
        for key, revision, create_revision, expires, is_deleted in rows:
            if not is_deleted:
                self._index_key(key, LiveKey(revision, create_revision, expires or 0.0))

    def close(self) -> None:
        self._db.close()

    # -- writing

    def create(self, key: str, value: bytes, expires: float) -> int:
        if key in self._live_keys:
            raise KeyExists(key)
        return self._write(key, value, None, expires=expires)

    def update(self, key: str, value: bytes, expected: int, expires: float) -> int:
        return self._write(key, value, self._require_revision(key, expected), expires=expires)

    def delete(self, key: str, expected: int) -> int:
        return self._write(key, b"", self._require_revision(key, expected), deleted=True)

    def delete_expired(self, now: float) -> float:
        """Deletes what has expired; returns when the next key will (0: none does)."""
        while self._expiry_heap:
            expires, key, revision = self._expiry_heap[0]
            live_key = self._live_keys.get(key)
            is_current = live_key is not None and live_key.revision == revision
            if is_current and expires > now:
                return expires
            if is_current:
                self._write(key, b"", live_key, deleted=True)
            # Only now, so that the next call retries a deletion that failed.
            heapq.heappop(self._expiry_heap)
        return 0.0

    def _require_revision(self, key: str, expected_revision: int) -> LiveKey:
        live_key = self._live_keys.get(key)
        if live_key is None or live_key.revision != expected_revision:
            raise RevisionMismatch(self.get(key))
        return live_key

    def _write(
        self,
        key: str,
        value: bytes,
        previous_key: LiveKey | None,
        *,
        deleted: bool = False,
        expires: float = 0.0,
    ) -> int:
        if not self._db.in_transaction:
            self._db.execute("BEGIN IMMEDIATE")
        revision = self.revision + 1
        create_revision = previous_key.create_revision if previous_key else revision
        previous_revision = previous_key.revision if previous_key else 0
        self._db.execute(
            _INSERT, (revision, key, value, deleted, create_revision, previous_revision, expires or None)
        )
        self.revision = revision
        self._undo_log.append((key, previous_key))
        if deleted:
            del self._live_keys[key]
        else:
            self._index_key(key, LiveKey(revision, create_revision, expires))
        self.uncommitted_events.append(BackendEvent(key, value, revision, deleted, previous_key is None))
        return revision

    def _index_key(self, key: str, live_key: LiveKey) -> None:
        self._live_keys[key] = live_key
        if live_key.expires:
            heapq.heappush(self._expiry_heap, (live_key.expires, key, live_key.revision))

    def commit(self) -> list[BackendEvent]:
        """Makes the transaction durable and returns its events; undoes all of it if that fails.

        Raises:
            sqlite3.Error: nothing was written.
        """
        try:
            if self._db.in_transaction:
                self._db.execute("COMMIT")
        except sqlite3.Error:
            self.rollback()
            raise
        changes, self.uncommitted_events = self.uncommitted_events, []
        self._undo_log.clear()
        self._committed_revisions = (self.revision, self.compacted_revision)
        return changes

    def rollback(self) -> None:
        if self._db.in_transaction:
            with contextlib.suppress(sqlite3.OperationalError):  # SQLite has rolled back by itself
                self._db.execute("ROLLBACK")
        for key, previous_key in reversed(self._undo_log):
            if previous_key is None:
                self._live_keys.pop(key, None)
            else:
                self._index_key(key, previous_key)
        self._undo_log.clear()
        self.uncommitted_events = []
        self.revision, self.compacted_revision = self._committed_revisions

    # -- reading

    def get(self, key: str) -> KeyValue | None:
        live_key = self._live_keys.get(key)
        if live_key is None:
            return None
        row = self._db.execute(
            "SELECT value FROM changes WHERE revision = ?", (live_key.revision,)
        ).fetchone()
        return KeyValue(key, row[0], live_key.revision, live_key.create_revision)

    def list_page(self, prefix: str, start: str, limit: int, revision: int) -> BackendPage:
        if revision and revision < self.compacted_revision:
            raise RevisionCompacted(self.compacted_revision)
        read_revision = revision or self.revision
        bounds = (max(prefix, start), prefix_end(prefix), read_revision, limit + 1 if limit else -1)
        items: list[KeyValue] = []
        size = 0
        with contextlib.closing(self._db.execute(_LIST, bounds)) as rows:
            for row in rows:
                item = KeyValue(*row)
                size += len(item.key) + len(item.value)
                if limit and items and (len(items) == limit or size > PAGE_BYTES):
                    return BackendPage(items, read_revision, True)
                items.append(item)
        return BackendPage(items, read_revision, False)

    def list_history(self, start: int, end: int, limit: int) -> list[BackendEvent]:
        """At most ``limit`` changes from ``start`` to ``end``, both included."""
        if start <= self.compacted_revision:
            raise RevisionCompacted(self.compacted_revision)
        return list(self._iter_history(start, end, limit))

    def _iter_history(self, start: int, end: int, limit: int) -> Iterator[BackendEvent]:
        rows = self._db.execute(
            "SELECT key, value, revision, deleted, previous FROM changes WHERE revision BETWEEN ? AND ?"
            " ORDER BY revision LIMIT ?",
            (start, end, limit),
        )
        for key, value, revision, is_deleted, previous_revision in rows:
            yield BackendEvent(key, value, revision, bool(is_deleted), previous_revision == 0)

    # -- compaction

    def compact(self, target: int, step: int) -> bool:
        """Drops what newer changes up to ``target`` superseded, ``step`` revisions at a time. True: done."""
        target = min(target, self.revision)
        start, end = self.compacted_revision, min(target, self.compacted_revision + step)
        if end <= start:
            return True
        if not self._db.in_transaction:
            self._db.execute("BEGIN IMMEDIATE")
        self._db.execute(_SUPERSEDED, (start, end, start, end))
        self._db.execute("INSERT OR REPLACE INTO facts VALUES ('compacted', ?)", (end,))
        self.compacted_revision = end
        return end >= target


def prefix_end(prefix: str) -> str:
    """The first key after all that begin with ``prefix`` (which ends in an ASCII character)."""
    return prefix[:-1] + chr(ord(prefix[-1]) + 1)
