"""`restore` and `recover-etcd` keep the previous data, also when a step fails or was interrupted."""

import errno
import getpass
import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import datastore, etcd_recover
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from tests.unit.playbooks.datastore_commands import run, stored_revisions, write
from tests.unit.playbooks.machine_files import create, files_below


def leave_uncheckpointed_wal(path, revision):
    """Leaves a database at `path` as a killed process would, with `revision` only in its WAL."""
    source = path.with_name("source.db")
    write(source, 1)
    with closing(sqlite3.connect(source)) as database:
        with database:
            database.execute("INSERT INTO changes VALUES (?)", (revision,))
        for suffix in ("", "-wal"):
            shutil.copyfile(f"{source}{suffix}", f"{path}{suffix}")


def test_sqlite_restore_ignores_the_wal_of_an_interrupted_restore(tmp_path):
    data, backup = tmp_path / "state.db", tmp_path / "backup"
    leave_uncheckpointed_wal(tmp_path / "state.db.restored", 99)
    write(backup, 7)
    run("prepare", data, backup)
    stored_revisions(tmp_path / "state.db.restored")  # Opening the file replays any WAL.
    run("switch", data, backup)
    assert stored_revisions(data) == [7]


def test_sqlite_restore_keeps_the_wal_with_the_previous_data(tmp_path):
    data, backup = tmp_path / "state.db", tmp_path / "backup"
    leave_uncheckpointed_wal(data, 99)
    write(backup, 7)
    run("prepare", data, backup)
    previous = Path(run("switch", data, backup)["kept"])
    assert (stored_revisions(data), stored_revisions(previous)) == ([7], [1, 99])


def test_restore_without_staged_data_leaves_the_live_data_in_place(tmp_path):
    data = tmp_path / "state.db"
    write(data, 7)
    with pytest.raises(Failure, match="run the restore again"):
        run("switch", data, tmp_path / "backup")
    assert stored_revisions(data) == [7]


def test_backup_of_a_lost_sqlite_datastore_does_not_create_one(tmp_path):
    with pytest.raises(Failure, match=r"state\.db does not exist"):
        run("save", tmp_path / "state.db", tmp_path / "backup")
    assert not (tmp_path / "state.db").exists()


@pytest.fixture
def etcd_params(tmp_path, monkeypatch):
    """Parameters of a restore whose etcdutl, like the real one, needs an empty directory."""

    def offline(*arguments):
        if arguments[1] == "restore":
            directory = Path(arguments[3].removeprefix("--data-dir="))
            directory.mkdir()
            create(directory, {"member/db": "restored"})
        return '{"revision": 7}'

    monkeypatch.setattr(datastore, "run_etcdutl", offline)
    return {"store": "etcd", "data": str(tmp_path), "file": "", "owner": getpass.getuser(), "member": []}


def test_etcd_restore_discards_an_interrupted_restore_and_keeps_the_previous_data(etcd_params, tmp_path):
    create(tmp_path, {"member/db": "live", "restored/member/partial": ""})
    datastore.stage_restored_data(etcd_params)
    previous = Path(datastore.activate_staged_data(etcd_params)["kept"])
    assert files_below(tmp_path) == {"member/db": "restored", f"{previous.name}/db": "live"}


def test_etcd_restore_resumes_after_an_interruption_between_its_renames(etcd_params, tmp_path):
    create(tmp_path, {"member.before-restore-1/db": "live", "restored/member/db": "staged"})
    datastore.stage_restored_data(etcd_params)
    datastore.activate_staged_data(etcd_params)
    assert files_below(tmp_path) == {"member/db": "restored", "member.before-restore-1/db": "live"}


def test_etcd_recovery_replaces_an_interrupted_copy(tmp_path):
    create(tmp_path, {"member/db": "live", "member.partial/stale": ""})
    copy = Path(etcd_recover.back_up_data_directory(str(tmp_path)))
    assert files_below(tmp_path) == {"member/db": "live", f"{copy.name}/db": "live"}


def test_etcd_recovery_on_a_full_disk_leaves_only_the_unchanged_data(tmp_path, monkeypatch):
    def full_disk(*_, **__):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    create(tmp_path, {"member/db": "live"})
    monkeypatch.setattr(shutil, "copyfile", full_disk)
    with pytest.raises(Failure, match="is unchanged"):
        etcd_recover.back_up_data_directory(str(tmp_path))
    assert (os.listdir(tmp_path), files_below(tmp_path)) == (["member"], {"member/db": "live"})
