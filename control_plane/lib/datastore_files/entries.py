"""The newest value of every key in a datastore's file: an etcd snapshot, or a copy of the embedded store."""

import contextlib
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from control_plane.api import errors, go_json, protobuf
from control_plane.lib.datastore_files import bolt, snapshot

_SQLITE_MAGIC: Final = b"SQLite format 3\0"

type Entries = Iterable[tuple[str, bytes]]
"""Keys and values in revision order. Each iteration rereads the file, which may not fit in memory."""


class Damaged(ValueError):
    """The file is not a datastore, or is incomplete."""


def datastore_kind(file: Path) -> str:
    """Returns ``sqlite`` or ``etcd``, based on the file header."""
    with file.open("rb") as data:
        return "sqlite" if data.read(len(_SQLITE_MAGIC)) == _SQLITE_MAGIC else "etcd"


@contextlib.contextmanager
def open_datastore(file: Path) -> Iterator[Entries]:
    """Opens a datastore file. Raises: Damaged, also during iteration; OSError."""
    try:
        with (
            _open_sqlite_rows(file)
            if datastore_kind(file) == "sqlite"
            else bolt.open_snapshot(file) as entries
        ):
            yield entries
    except (sqlite3.Error, bolt.NotSnapshot) as error:
        raise Damaged(str(error)) from error


class _Rows:
    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        return ((key, bytes(value)) for key, value in self._database.execute(snapshot.LIVE_ROWS_QUERY))


@contextlib.contextmanager
def _open_sqlite_rows(file: Path) -> Iterator[Entries]:
    # Open it as immutable, because the header may refer to a WAL that a standalone copy lacks.
    address = f"{file.absolute().as_uri()}?mode=ro&immutable=1"
    with contextlib.closing(sqlite3.connect(address, uri=True)) as database:
        (check_result,) = database.execute("PRAGMA quick_check(1)").fetchone()
        if check_result != "ok":
            raise Damaged(check_result)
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
    """Encodes a changed object. A trailing newline marks the storage format, so it is preserved."""
    text = msgspec.json.encode(obj)
    if obj.get("kind") == "ControllerRevision":
        text = go_json.escape_html(text)  # Upstream's controllers compare its data byte by byte.
    return text + (b"\n" if before.endswith(b"\n") else b"")
