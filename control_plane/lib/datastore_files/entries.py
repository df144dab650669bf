"""The newest value of every key in a datastore's file: an etcd snapshot, or a copy of the embedded store."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from control_plane.api import errors, protobuf
from control_plane.lib.datastore_files import bolt

_SQLITE: Final = b"SQLite format 3\0"
_LIVE: Final = """
SELECT key, value FROM changes WHERE revision IN (SELECT MAX(revision) FROM changes GROUP BY key)
AND deleted = 0 ORDER BY revision
"""

Entries = Iterable[tuple[str, bytes]]
"""Keys with their values, in the order of their last change. Read from the file each time they are asked
for: the file may be larger than the memory."""


class Damaged(ValueError):
    """The file holds no datastore, or not all of it."""


def kind(file: Path) -> str:
    """``sqlite`` or ``etcd``, as far as the beginning tells."""
    with file.open("rb") as data:
        return "sqlite" if data.read(len(_SQLITE)) == _SQLITE else "etcd"


@contextlib.contextmanager
def opened(file: Path) -> Iterator[Entries]:
    """Raises: Damaged, also when something is found while they are read; OSError."""
    try:
        with _rows(file) if kind(file) == "sqlite" else bolt.opened(file) as found:
            yield found
    except (sqlite3.Error, bolt.NotSnapshot) as error:
        raise Damaged(str(error)) from error


class _Rows:
    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        return ((key, bytes(value)) for key, value in self._database.execute(_LIVE))


@contextlib.contextmanager
def _rows(file: Path) -> Iterator[Entries]:
    # Immutable: its header may speak of a log, which a file that stands alone has not.
    address = f"{file.absolute().as_uri()}?mode=ro&immutable=1"
    with contextlib.closing(sqlite3.connect(address, uri=True)) as database:
        (verdict,) = database.execute("PRAGMA quick_check(1)").fetchone()
        if verdict != "ok":
            raise Damaged(verdict)
        yield _Rows(database)


def decode(value: bytes) -> dict[str, Any]:
    """The object in a value that is not encrypted. Raises: Damaged."""
    try:
        if value.startswith(protobuf.MAGIC):
            return protobuf.decode_stored(value)
        return msgspec.json.decode(value, type=dict[str, Any])
    except (errors.StatusError, msgspec.DecodeError) as error:
        raise Damaged(f"a value is not an object: {error}") from error


def encode(obj: dict[str, Any], before: bytes) -> bytes:
    """The value of a changed object, in the form (a line end marks it) that it had ``before``."""
    return msgspec.json.encode(obj) + (b"\n" if before.endswith(b"\n") else b"")
