"""Scheduled backups delete old backups only after a good new one is stored, and never the new one."""

import contextlib
import datetime
import json
import sqlite3

import pytest

from control_plane.lib import backup_target
from control_plane.lib.datastore_files import snapshot
from control_plane.lib.s3 import bucket
from control_plane.services.backup import run
from kubeforge.backups import check, locations, restore_preparation

NOW = datetime.datetime(2026, 5, 1, 3, 30, tzinfo=datetime.UTC)
NEW = "shop-20260501-033000.tar"


@pytest.fixture
def datastore(tmp_path):
    return create_datastore(tmp_path / "state.db", "first", "2026-01-01T00:00:00Z")


def create_datastore(path, uid, created, binding_labels=None):
    path.unlink(missing_ok=True)
    objects = {
        "namespaces/kube-system": {"uid": uid, "creationTimestamp": created},
        "clusterrolebindings/a": {"labels": binding_labels},
    }
    with contextlib.closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE changes (revision INTEGER PRIMARY KEY, key, value, deleted)")
        for key, metadata in objects.items():
            value = json.dumps({"metadata": metadata}).encode()
            database.execute("INSERT INTO changes VALUES (NULL, ?, ?, 0)", (f"/registry/{key}", value))
    return path


def take_backup(datastore, existing, keep, now=NOW):
    """Take a backup into a directory that has the files `existing`."""
    directory = datastore.with_name("backups")
    directory.mkdir(exist_ok=True)
    for name in existing:
        (directory / name).touch()
    settings = run.Settings(
        cluster="shop",
        machine="cp1",
        target=str(directory),
        store=datastore.with_name("store.json"),
        keep=keep,
        keys=datastore.with_name("keys"),
        source=snapshot.Source(sqlite=str(datastore)),
    )
    run.take_backup(settings, now)


def stored_backups(datastore):
    return {path.name for path in datastore.with_name("backups").glob("[!.]*")}


def test_backup_retention_deletes_only_the_oldest_backups_of_its_own_cluster(datastore):
    others = {"shop-eu-20200101-000000.tar", "shop-20200101-000000.tar.gpg", "notes.txt"}
    take_backup(datastore, {"shop-20260429-033000.tar", "shop-20260430-033000.tar", *others}, keep=2)
    assert stored_backups(datastore) == {"shop-20260430-033000.tar", NEW, *others}


def test_backup_retention_keeps_the_new_backup_if_a_wrong_clock_dated_others_in_the_future(datastore):
    take_backup(datastore, {"shop-20260430-033000.tar", "shop-20380101-000000.tar"}, keep=1)
    assert stored_backups(datastore) == {NEW, "shop-20380101-000000.tar"}


def take_daily_backups(datastore, days, keep=2):
    for day in days:
        take_backup(datastore, (), keep, NOW.replace(day=day))


def stored_days(datastore):
    return sorted(int(name[11:13]) for name in stored_backups(datastore))


def test_backups_dated_in_the_future_do_not_count_as_the_newest(datastore):
    take_daily_backups(datastore, [29, 30, 1, 2, 3])
    assert stored_days(datastore) == [2, 3, 29, 30]


def test_each_datastore_prunes_only_its_own_backups(datastore):
    take_backup(datastore, {"shop-20260430-033000.tar"}, keep=3)  # Earlier releases wrote no markers.
    take_daily_backups(datastore, [2], keep=3)
    create_datastore(datastore, "started empty", "2026-05-02T12:00:00Z")
    take_daily_backups(datastore, [3, 4, 5, 6])
    assert stored_days(datastore) == [1, 2, 5, 6, 30]
    create_datastore(datastore, "first", "2026-01-01T00:00:00Z")  # A restore
    take_daily_backups(datastore, [7])
    assert stored_days(datastore) == [2, 5, 6, 7]
    assert len(list(datastore.with_name("backups").glob(".*.tar.*"))) == 4


def test_admin_host_prunes_only_the_backups_of_the_newest_datastore(datastore):
    take_daily_backups(datastore, [1, 2, 3], keep=9)
    create_datastore(datastore, "started empty", "2026-05-03T12:00:00Z")
    take_daily_backups(datastore, [4, 5, 6], keep=9)
    directory = datastore.with_name("backups")
    for marker in directory.glob(".*"):
        marker.unlink()  # They are not downloaded.
    (directory / "shop-20260507-033000.tar").write_text("damaged")
    locations._prune_directory(directory, "shop", 2)
    assert stored_days(datastore) == [1, 2, 3, 5, 6, 7]


def test_backup_of_a_datastore_that_started_empty_is_not_called_intact(datastore):
    def verify():
        take_daily_backups(datastore, [1])
        with restore_preparation.open_backup(datastore.with_name("backups") / NEW) as contents:
            return next(check.describe_backup(contents))

    with pytest.raises(restore_preparation.InvalidBackup, match="had started empty"):
        verify()
    create_datastore(datastore, "first", "", {"app.kubernetes.io/managed-by": "kubeforge"})
    assert "is intact" in verify()


@pytest.mark.parametrize("content", [b"", b"not a database" * 100], ids=["empty", "garbage"])
def test_backup_retention_deletes_nothing_if_the_datastore_is_damaged(datastore, content):
    datastore.write_bytes(content)
    with pytest.raises(snapshot.SnapshotError):
        take_backup(datastore, {"shop-20260430-033000.tar"}, keep=1)
    assert stored_backups(datastore) == {"shop-20260430-033000.tar"}


def test_backup_target_with_invalid_object_storage_settings_is_named_in_the_error(tmp_path):
    (tmp_path / "store.json").write_text("[]")
    with pytest.raises(bucket.StoreError, match="s3://backups/shop: "):
        backup_target.create("s3://backups/shop", tmp_path / "store.json")
