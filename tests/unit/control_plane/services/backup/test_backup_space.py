"""Backups keep a reserve of the disk free, and wait for a datastore that is still starting."""

import datetime
import os
import shutil
import types

import msgspec
import pytest

from control_plane.apiserver.storage import sqlite_table
from control_plane.lib.datastore_files import snapshot, space
from control_plane.services.backup import inspection, run

MIB = 1 << 20
NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)


@pytest.fixture
def settings(tmp_path):
    """A datastore of a little more than 2 MiB."""
    table = sqlite_table.Table(tmp_path / "state.db")
    table.create("/registry/configmaps/default/a", os.urandom(2 * MIB), 0)
    table.commit()
    table.close()
    return run.Settings(
        cluster="one",
        machine="m1",
        target=str(tmp_path / "backups"),
        store=tmp_path / "store",
        keep=7,
        keys=tmp_path / "keys",
        source=snapshot.Source(sqlite=f"{tmp_path}/state.db"),
        state_directory=tmp_path / "state",
    )


def limit_disk(monkeypatch, directory, available):
    """Make the disk so full that the directory may hold `available` bytes."""

    def disk_usage(_):
        used = sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
        return types.SimpleNamespace(total=100 * MIB, free=15 * MIB + available - used)

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)


def test_oldest_backups_make_way_on_a_full_disk_but_the_newest_never_does(settings, tmp_path, monkeypatch):
    directory = tmp_path / "backups"
    limit_disk(monkeypatch, directory, 12 * MIB)
    for day in range(7):
        run.take_and_record(settings, NOW + datetime.timedelta(days=day))
        assert space.available_bytes(directory) > 2 * MIB
    kept = sorted(directory.glob("*.tar"))
    assert 2 <= len(kept) < 6 and kept[-1].name == "one-20260107-000000.tar"

    later = NOW + datetime.timedelta(days=7)
    limit_disk(monkeypatch, directory, 5 * MIB)
    with pytest.raises(space.NoSpace, match="free some space"):
        run.take_and_record(settings, later)
    assert sorted(directory.glob("*.tar")) == kept and not list(directory.glob("*partial*"))
    found = inspection.describe_target(
        settings.target, settings.store, tmp_path / "state", "one", "m1", later
    )
    assert found.manifest and "does not fit" in found.failure.reason


def test_files_of_a_killed_run_are_deleted_by_the_next(settings, tmp_path):
    for name in (".one.partial-x", ".one-more.partial-x"):
        (tmp_path / "backups" / name).mkdir(parents=True)
    run.take_backup(settings, NOW)
    assert [path.name for path in (tmp_path / "backups").glob("*partial*")] == [".one-more.partial-x"]


def test_run_at_boot_waits_for_the_datastore(settings, tmp_path, monkeypatch):
    stopped = (tmp_path / "state.db").rename(tmp_path / "stopped.db")
    monkeypatch.setattr(run.time, "sleep", lambda _: stopped.rename(tmp_path / "state.db"))
    assert run.take_backup(msgspec.structs.replace(settings, datastore_timeout=300), NOW).endswith(".tar")
