"""Runs the datastore's program on a SQLite database."""

import getpass
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import datastore


def write(data: Path, revision: int) -> None:
    with closing(sqlite3.connect(data)) as database, database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("CREATE TABLE IF NOT EXISTS changes (revision INTEGER PRIMARY KEY)")
        database.execute("INSERT INTO changes VALUES (?)", (revision,))


def stored_revisions(data: Path) -> list[int]:
    with closing(sqlite3.connect(data)) as database:
        return [row[0] for row in database.execute("SELECT revision FROM changes ORDER BY revision")]


def run(operation: str, data: Path, file: Path, *, check: bool = False) -> dict[str, Any]:
    params = {"operation": operation, "store": "sqlite", "data": str(data), "file": str(file)}
    return datastore.run(params | {"owner": getpass.getuser(), "member": []}, check)
