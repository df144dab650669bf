"""A development cluster can load a real cluster's etcd snapshot."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from control_plane.lib.datastore_files import archive, bolt, history
from tests.component.dev.conftest import Start

_MANY = 700


def _etcdctl(etcd: Any, *arguments: str, stdin: str = "") -> None:
    pki = etcd.pki
    keys = (f"--cacert={pki.cafile}", f"--cert={pki.certfile}", f"--key={pki.keyfile}")
    command = ["etcdctl", f"--endpoints={etcd.endpoints[0]}", *keys, *arguments]
    environment = {**os.environ, "ETCDCTL_API": "3"}
    subprocess.run(command, input=stdin, text=True, check=True, capture_output=True, env=environment)


def _config_map(name: str, value: str) -> str:
    metadata = {
        "name": name,
        "namespace": "default",
        "uid": name,
        "creationTimestamp": "2026-01-01T00:00:00Z",
    }
    return json.dumps({"kind": "ConfigMap", "apiVersion": "v1", "metadata": metadata, "data": {"a": value}})


def test_dev_cluster_serves_latest_values_from_etcd_snapshot(etcd: Any, start: Start, tmp_path: Path) -> None:
    key = "/registry/configmaps/default/"
    for first in range(0, _MANY, 100):  # etcd takes 128 operations at once
        puts = "".join(
            f"put {key}many-{n} {json.dumps(_config_map(f'many-{n}', 'x'))}\n"
            for n in range(first, first + 100)
        )
        _etcdctl(etcd, "txn", stdin=f"\n{puts}\n\n")
    _etcdctl(etcd, "put", f"{key}many-0", _config_map("many-0", "newer"))
    _etcdctl(etcd, "del", f"{key}many-1")
    _etcdctl(etcd, "put", "/registry/secrets/default/sealed", "k8s:enc:aescbc:v1:key1:xxxx")
    file = tmp_path / "snapshot.db"
    _etcdctl(etcd, "snapshot", "save", str(file))
    backup = tmp_path / "backup.tar"
    archive.write(backup, archive.Manifest(), file, b"")
    with bolt.open_snapshot(file) as snapshot:
        values = dict(snapshot)
    assert len(values) == _MANY
    assert json.loads(values[f"{key}many-0"])["data"] == {"a": "newer"}
    running, kubectl = start(f"--restore-from={backup}")
    assert "omitted 1 objects that are encrypted" in running.read_log
    assert kubectl("get", "configmap", "many-0", "-o", "jsonpath={.data.a}") == "newer"
    assert "not found" in kubectl("get", "configmap", "many-1", code=1)


def test_key_that_is_not_utf8_does_not_keep_a_snapshot_from_being_read(etcd: Any, tmp_path: Path) -> None:
    _etcdctl(etcd, "put", os.fsdecode(b"/registry/roles/default/\xff"), "{}")
    _etcdctl(etcd, "put", "/registry/namespaces/kube-system", _config_map("kube-system", ""))
    _etcdctl(etcd, "snapshot", "save", str(tmp_path / "snapshot.db"))
    assert history.read(tmp_path / "snapshot.db").created == "2026-01-01T00:00:00Z"
