"""The embedded datastore is backed up live, and restored fully or not at all. etcd has e2e tests."""

import getpass
from contextlib import closing
from pathlib import Path

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import datastore
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from control_plane.apiserver.storage import sqlite_table
from tests.unit.playbooks.datastore_commands import run, stored_revisions, write


def test_datastore_restore_brings_back_backup_and_keeps_replaced_data(tmp_path: Path) -> None:
    data, file = tmp_path / "state.db", tmp_path / "saved"
    write(data, 7)
    assert run("save", data, file)["revision"] == 7
    assert file.stat().st_mode & 0o777 == 0o600
    write(data, 8)
    assert run("prepare", data, file)["revision"] == 7
    assert stored_revisions(data) == [7, 8]
    replaced = Path(run("switch", data, file)["kept"])
    assert (stored_revisions(data), stored_revisions(replaced)) == ([7], [7, 8])


@pytest.mark.parametrize("content", [b"", b"no database at all", b"SQLite format 3\0" + bytes(5000)])
def test_datastore_restore_rejects_invalid_backup_file(tmp_path: Path, content: bytes) -> None:
    data, file = tmp_path / "state.db", tmp_path / "saved"
    write(data, 7)
    file.write_bytes(content)
    with pytest.raises(Failure, match="the file is"):
        run("prepare", data, file)
    assert stored_revisions(data) == [7]


def test_datastore_check_mode_changes_nothing(tmp_path: Path) -> None:
    assert run("switch", tmp_path / "state.db", tmp_path / "saved", check=True) == {"changed": True}
    assert not list(tmp_path.iterdir())


def test_datastore_edits_use_api_server_row_format(tmp_path: Path) -> None:
    path = tmp_path / "state.db"
    table = sqlite_table.Table(path)
    for name in ("one", "two", "three"):
        table.create(name, b"old", 0)
    table.commit()
    table.close()
    datastore.write_changes_to_sqlite(str(path), {"one": b"new", "two": None})
    datastore.write_changes_to_sqlite(str(path), {"four": b"added"})
    table = sqlite_table.Table(path)
    four = table.get("four")
    assert four is not None and (four.value, four.create_revision) == (b"added", four.revision)
    row = table.get("one")
    assert row is not None and (row.value, row.create_revision < row.revision) == (b"new", True)
    events = [(event.key, event.deleted) for event in table.list_history(5, 9, 9)]
    assert events == [("one", False), ("two", True), ("four", False)]
    assert table.get("two") is None
    table.close()


def test_datastore_restore_expires_revisions_that_clients_have_seen(tmp_path):
    data, file = tmp_path / "state.db", tmp_path / "saved"
    table = sqlite_table.Table(file)
    updated = table.update("kept", b"new", table.create("kept", b"old", 0), 0)
    table.delete("deleted", table.create("deleted", b"old", 0))
    table.commit()
    table.close()
    params = {"store": "sqlite", "data": str(data), "file": str(file), "owner": getpass.getuser()}
    datastore.stage_restored_data(params | {"revision": 10**13})
    datastore.activate_staged_data(params)
    assert stored_revisions(data) == [updated]
    with closing(sqlite_table.Table(data)) as table:
        with pytest.raises(sqlite_table.RevisionCompacted):
            table.list_history(500, 600, 1)
        assert table.get("kept").value == b"new" and table.get("deleted") is None
        assert table.create("later", b"", 0) > 10**13
        assert table.compact(table.revision, 10)


@pytest.mark.parametrize(("operation", "left"), [("switch", ["had-data"]), ("abandon", [])])
def test_the_api_servers_refusal_ends_with_new_data_or_on_request(tmp_path, monkeypatch, operation, left):
    (record := tmp_path / "record").mkdir()
    monkeypatch.setattr(datastore, "RECORD", str(record))
    monkeypatch.setattr(datastore.systemd, "show", lambda unit: {"ActiveState": "inactive"})
    for path in (record / "had-data", record / "empty", tmp_path / "state.db.restored"):
        path.touch()
    (tmp_path / "state.db").write_text("remains")
    run(operation, tmp_path / "state.db", tmp_path / "saved")
    assert [path.name for path in record.iterdir()] == left
    assert [path.read_text() for path in tmp_path.glob("state.db.before-*")] == ["remains"]
