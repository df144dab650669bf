"""A restored etcd accepts corrections to its data, whatever bytes the values contain."""

import json
import os
import shutil
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import datastore, etcdctl

from control_plane.lib.datastore_files import entries


def test_restored_etcd_accepts_binary_value_writes_and_deletes(
    etcd: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = {"cafile": "ca.crt", "certfile": "healthcheck-client.crt", "keyfile": "healthcheck-client.key"}
    for field, name in names.items():
        shutil.copy(getattr(etcd.pki, field), tmp_path / name)
    monkeypatch.setattr("ansible_collections.kubeforge.machine.plugins.remote.etcdctl.PKI", str(tmp_path))
    monkeypatch.setattr(datastore, "ETCD", etcd.endpoints[0].removeprefix("https://"))
    count = datastore.OPERATIONS * 2 + 1
    values = {f"/registry/secrets/default/{n}": os.urandom(100) for n in range(count)}
    large = dict.fromkeys(("/registry/a", "/registry/b"), b"x" * datastore.BYTES)

    def change(changes: dict[str, bytes | None]) -> None:
        file = tmp_path / "changes"
        file.write_text(
            json.dumps({key: value and b64encode(value).decode() for key, value in changes.items()})
        )
        assert datastore.run({"operation": "change", "changes": str(file)}, False)["count"] == len(changes)

    change({**values, **large})
    change(dict.fromkeys(large))
    snapshot = tmp_path / "snapshot"
    monkeypatch.setattr(datastore, "PKI", str(tmp_path))
    saved = datastore.run({"operation": "save", "store": "etcd", "file": str(snapshot)}, False)
    assert saved["size"] == snapshot.stat().st_size and saved["revision"] > 1
    # etcd's own tool checks the checksum at the end of the file.
    etcdctl.run_etcdutl("snapshot", "restore", str(snapshot), f"--data-dir={tmp_path}/restored")
    with entries.open_datastore(snapshot) as stored_entries:
        assert dict(stored_entries) == values
