"""The errors for files that are not backups."""

import contextlib
import sqlite3
from pathlib import Path

import pytest

from kubeforge.backups import restore_preparation


def test_foreign_sqlite_database_is_rejected_as_backup(tmp_path: Path) -> None:
    file = tmp_path / "other.db"
    with contextlib.closing(sqlite3.connect(file)) as database:
        database.execute("CREATE TABLE notes (text)")
        database.commit()
    with (
        pytest.raises(
            restore_preparation.InvalidBackup, match=r"other\.db is not an intact backup: no such table"
        ),
        restore_preparation.open_backup(file) as backup,
    ):
        list(backup.found)
