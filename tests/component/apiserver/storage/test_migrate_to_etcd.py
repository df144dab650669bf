"""Migrating data from the embedded datastore to etcd."""

import random
import sqlite3
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from control_plane.apiserver.storage import compaction, factory, migrate_to_etcd, sqlite_table
from control_plane.apiserver.storage.interface import ValueTooLarge

ROOT = "/registry/things/"


async def test_sqlite_to_etcd_migration_copies_live_keys_and_drops_leftovers(
    etcd: Any, tmp_path: Path
) -> None:
    source = factory.create_backend(datastore_url=f"sqlite://{tmp_path}/store.db")
    await source.start()
    for number in range(100):
        await source.create(f"{ROOT}{number:03}", f"{number}".encode())
    first = await source.create(ROOT + "changed", b"1")
    await source.update(ROOT + "changed", b"\x00sealed", first)
    await source.delete(ROOT + "gone", await source.create(ROOT + "gone", b"1"))
    await source.create("/registry/events/e", b"event", ttl=3600)
    await source.close()

    pki = etcd.pki
    target = factory.create_backend(etcd.endpoints, pki.cafile, pki.certfile, pki.keyfile)
    await target.start()
    try:
        await target.create(ROOT + "half", b"of a run that was killed")
        with closing(sqlite3.connect(tmp_path / "store.db")) as database:
            assert await migrate_to_etcd.migrate_keys(database, target, time.time()) == 102
        migrated = {item.key: item.value for item in (await target.list("/registry/")).items}
        assert migrated.keys() == {
            *(f"{ROOT}{number:03}" for number in range(100)),
            ROOT + "changed",
            "/registry/events/e",
        }
        assert migrated[ROOT + "changed"] == b"\x00sealed" and migrated[ROOT + "042"] == b"42"
    finally:
        await target.close()


class Killed(BaseException):
    pass


class CrashingBackend:
    """A backend that simulates its caller being killed during a write."""

    def __init__(self, backend: Any, writes: int) -> None:
        self._backend, self._writes_left = backend, writes

    def __getattr__(self, name: str) -> Any:
        self._writes_left -= name in ("create", "delete")
        if self._writes_left < 0:
            raise Killed
        return getattr(self._backend, name)


async def test_interrupted_sqlite_to_etcd_migration_completes_on_retry(etcd: Any, tmp_path: Path) -> None:
    source = factory.create_backend(datastore_url=f"sqlite://{tmp_path}/store.db")
    await source.start()
    await source.create(compaction.KEY, b"12345")
    expected = {f"{ROOT}{number:02}": b"%d" % number for number in range(40)}
    for key, value in expected.items():
        await source.create(key, value)
    await source.close()

    pki = etcd.pki
    target = factory.create_backend(etcd.endpoints, pki.cafile, pki.certfile, pki.keyfile)
    await target.start()
    try:
        with closing(sqlite3.connect(tmp_path / "store.db")) as database:
            for writes in random.Random(5).sample(range(80), 4):
                with suppress(Killed, BaseExceptionGroup):
                    await migrate_to_etcd.migrate_keys(database, CrashingBackend(target, writes), time.time())
                await migrate_to_etcd.migrate_keys(database, target, time.time())
                assert {item.key: item.value for item in (await target.list(ROOT)).items} == expected
    finally:
        await target.close()


async def test_whatever_sqlite_accepts_fits_into_etcd(etcd: Any, tmp_path: Path) -> None:
    source = factory.create_backend(datastore_url=f"sqlite://{tmp_path}/store.db")
    await source.start()
    size = 1536 * 1024
    try:
        with pytest.raises(ValueTooLarge):
            await source.create(ROOT + "a", bytes(size))
        revision = await source.create(ROOT + "a", bytes(size - 1100))
        with pytest.raises(ValueTooLarge):
            await source.update(ROOT + "a", bytes(size), revision)
    finally:
        await source.close()
    target = factory.create_backend(etcd.endpoints, etcd.pki.cafile, etcd.pki.certfile, etcd.pki.keyfile)
    await target.start()
    try:
        with closing(sqlite3.connect(tmp_path / "store.db")) as database:
            assert await migrate_to_etcd.migrate_keys(database, target, time.time()) == 1
    finally:
        await target.close()


async def test_oversized_object_of_an_earlier_release_stays_writable_and_is_named_by_the_migration(
    etcd: Any, tmp_path: Path
) -> None:
    table = sqlite_table.Table(tmp_path / "store.db", "OFF")
    revision = table.create(ROOT + "big", bytes(2_000_000), 0)
    table.commit()
    table.close()
    source = factory.create_backend(datastore_url=f"sqlite://{tmp_path}/store.db")
    await source.start()
    try:
        await source.update(ROOT + "big", bytes(2_000_100), revision)
    finally:
        await source.close()
    target = factory.create_backend(etcd.endpoints, etcd.pki.cafile, etcd.pki.certfile, etcd.pki.keyfile)
    await target.start()
    try:
        with (
            closing(sqlite3.connect(tmp_path / "store.db")) as database,
            pytest.raises(migrate_to_etcd.ObjectsTooLarge, match=r"things/big \(2000100 bytes\)"),
        ):
            await migrate_to_etcd.migrate_keys(database, target, time.time())
    finally:
        await target.close()
