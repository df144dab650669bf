"""After a failed write, the SQLite datastore's index in memory still agrees with its file."""

import contextlib
import sqlite3

import pytest

from control_plane.apiserver.storage import sqlite_table


@pytest.fixture
def table(tmp_path):
    with contextlib.closing(sqlite_table.Table(tmp_path / "state.db", synchronous="OFF")) as opened:
        yield opened


def test_sqlite_rollback_undoes_the_whole_transaction_when_the_disk_is_full(table):
    updated, deleted = table.create("/updated", b"old", 0), table.create("/deleted", b"old", 0)
    table.commit()
    table._db.execute("PRAGMA max_page_count = 20").close()
    table.update("/updated", b"new", updated, 0)
    table.delete("/deleted", deleted)
    table.create("/created", b"new", 0)
    with pytest.raises(sqlite3.OperationalError, match="full"):
        table.create("/large", bytes(1 << 20), 0)
    table.rollback()
    assert (table.get("/updated").value, table.get("/deleted").value) == (b"old", b"old")
    assert table.get("/created") is None
    assert table.update("/updated", b"again", updated, 0) == deleted + 1
    assert [event.key for event in table.commit()] == ["/updated"]


def test_sqlite_key_still_expires_after_its_deletion_failed(table):
    table.create("/event", b"value", 100.0)
    table.commit()
    table._db.execute("PRAGMA query_only = ON")
    with pytest.raises(sqlite3.OperationalError):
        table.delete_expired(200.0)
    table.rollback()
    table._db.execute("PRAGMA query_only = OFF")
    table.delete_expired(200.0)
    assert table.get("/event") is None


def test_sqlite_file_of_a_newer_format_is_not_opened(table):
    table._db.execute("UPDATE facts SET number = 99 WHERE name = 'format'")
    with pytest.raises(sqlite3.DatabaseError, match="its format is 99"):
        table._initialize_database("OFF")
