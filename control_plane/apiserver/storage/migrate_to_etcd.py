"""Copies the SQLite datastore into etcd: `python -m control_plane.apiserver.storage.migrate_to_etcd`.

The API server must be stopped and the etcd unused, because its existing data is deleted. Values are copied
unchanged, even if encrypted, and keep their expiry times.
"""

import argparse
import asyncio
import fcntl
import sqlite3
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import closing

from control_plane.apiserver.storage import compaction, factory, paging
from control_plane.apiserver.storage.interface import Backend, ValueTooLarge

_LIVE = """
SELECT key, value, expires FROM changes JOIN (SELECT MAX(revision) AS newest FROM changes GROUP BY key)
ON revision = newest WHERE deleted = 0
"""
_CONCURRENCY = 32


class ObjectsTooLarge(Exception):
    """etcd rejected objects that an earlier release has stored in SQLite."""

    def __init__(self, sizes: dict[str, int]) -> None:
        objects = ", ".join(f"{key} ({size} bytes)" for key, size in sorted(sizes.items()))
        super().__init__(
            f"These objects are too large for etcd: {objects}. Shrink or delete them, or raise etcd's "
            "max-request-bytes, and try again."
        )
        self.sizes = sizes


async def _list_keys(backend: Backend) -> AsyncIterator[tuple[str, int]]:
    async for page in paging.iter_pages(backend, "/"):
        for item in page.items:
            yield item.key, item.revision


async def migrate_keys(database: sqlite3.Connection, target: Backend, now: float) -> int:
    """Replaces the target's data with the live SQLite keys, and returns how many were copied.

    Raises: ObjectsTooLarge.
    """
    async for key, revision in _list_keys(target):
        await target.delete(key, revision)
    rows = database.execute(_LIVE)
    copied_count = 0
    rejected_sizes: dict[str, int] = {}

    async def copy_pending_keys() -> None:
        nonlocal copied_count
        for key, value, expires in rows:
            # The compaction key holds a revision of the old store, which means nothing in etcd.
            if key == compaction.KEY or (expires and expires <= now):
                continue
            try:
                await target.create(key, bytes(value), ttl=max(1, int(expires - now)) if expires else 0)
            except ValueTooLarge:
                rejected_sizes[key] = len(value)
            copied_count += 1

    async with asyncio.TaskGroup() as group:
        for _ in range(_CONCURRENCY):
            group.create_task(copy_pending_keys())
    if rejected_sizes:
        raise ObjectsTooLarge(rejected_sizes)
    return copied_count


async def _run_migration(arguments: argparse.Namespace) -> int:
    target = factory.create_backend(
        [arguments.to], arguments.etcd_cafile, arguments.etcd_certfile, arguments.etcd_keyfile
    )
    await target.start()
    try:
        with closing(sqlite3.connect(arguments.file)) as database:
            return await migrate_keys(database, target, time.time())
    finally:
        await target.close()


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", help="the SQLite datastore's file")
    parser.add_argument("to", help="the URL of etcd")
    for name in ("--etcd-cafile", "--etcd-certfile", "--etcd-keyfile"):
        parser.add_argument(name, default="")
    parsed_args = parser.parse_args(arguments)
    # The copy of a killed run goes on after its SSH connection has closed: wait for it.
    with open(f"{parsed_args.file}.move.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            print(f"{asyncio.run(_run_migration(parsed_args))} objects copied")
        except ObjectsTooLarge as error:
            raise SystemExit(str(error)) from error


if __name__ == "__main__":
    main()
