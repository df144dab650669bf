"""Scheduled backups delete old backups only after a good new one is stored, and never the new one."""

import contextlib
import datetime
import sqlite3

import pytest

from control_plane.services.backup import run, source, targets

NOW = datetime.datetime(2026, 5, 1, 3, 30, tzinfo=datetime.UTC)
NEW = "shop-20260501-033000.tar"


@pytest.fixture
def datastore(tmp_path):
    path = tmp_path / "state.db"
    with contextlib.closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE changes (revision INTEGER PRIMARY KEY, key, value, deleted)")
        database.execute("INSERT INTO changes VALUES (1, '/registry/a', x'00', 0)")
    return path


def take_backup(datastore, existing, keep):
    """Take a backup into a directory that has the files `existing`."""
    directory = datastore.with_name("backups")
    directory.mkdir()
    for name in existing:
        (directory / name).touch()
    settings = run.Settings(
        cluster="shop",
        machine="cp1",
        target=str(directory),
        store=datastore.with_name("store.json"),
        keep=keep,
        keys=datastore.with_name("keys"),
        datastore=f"sqlite://{datastore}",
        etcd=source.Etcd(servers=(), cafile="", certfile="", keyfile=""),
    )
    run.take_backup(settings, NOW)


def stored_backups(datastore):
    return {path.name for path in datastore.with_name("backups").iterdir()}


def test_backup_retention_deletes_only_the_oldest_backups_of_its_own_cluster(datastore):
    others = {"shop-eu-20200101-000000.tar", "shop-20200101-000000.tar.gpg", "notes.txt"}
    take_backup(datastore, {"shop-20260429-033000.tar", "shop-20260430-033000.tar", *others}, keep=2)
    assert stored_backups(datastore) == {"shop-20260430-033000.tar", NEW, *others}


def test_backup_retention_keeps_the_new_backup_if_a_wrong_clock_dated_others_in_the_future(datastore):
    take_backup(datastore, {"shop-20260430-033000.tar", "shop-20380101-000000.tar"}, keep=1)
    assert stored_backups(datastore) == {NEW, "shop-20380101-000000.tar"}


@pytest.mark.parametrize("content", [b"", b"not a database" * 100], ids=["empty", "garbage"])
def test_backup_retention_deletes_nothing_if_the_datastore_is_damaged(datastore, content):
    datastore.write_bytes(content)
    with pytest.raises(source.SnapshotError):
        take_backup(datastore, {"shop-20260430-033000.tar"}, keep=1)
    assert stored_backups(datastore) == {"shop-20260430-033000.tar"}


def test_backup_target_with_invalid_object_storage_settings_is_named_in_the_error(tmp_path):
    (tmp_path / "store.json").write_text("[]")
    with pytest.raises(targets.TargetError, match="s3://backups/shop: "):
        targets.create_target("s3://backups/shop", tmp_path / "store.json", "cp1")
