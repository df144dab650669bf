"""A restored etcd continues above every earlier revision, so that no watch silently misses changes."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import datastore

from control_plane.lib.datastore_files import entries

REVISION = 17_000_000_000_000


@pytest.mark.parametrize("was_compacted", [False, True])
def test_revision_is_raised_and_older_watches_are_refused(
    etcd_cluster: Any, tmp_path: Path, was_compacted: bool
) -> None:
    pki, snapshot = etcd_cluster.pki, tmp_path / "snapshot"
    access = (f"--cacert={pki.cafile}", f"--cert={pki.certfile}", f"--key={pki.keyfile}")

    def etcdctl(*arguments: object, check: bool = True) -> str:
        command = ["etcdctl", f"--endpoints={etcd_cluster.endpoints[0]}", *access, *map(str, arguments)]
        environment = {**os.environ, "ETCDCTL_API": "3"}
        result = subprocess.run(
            command, check=check, capture_output=True, text=True, env=environment, timeout=60
        )
        return result.stdout + result.stderr

    def revision() -> int:
        return int(json.loads(etcdctl("get", "/a", "--write-out=json"))["header"]["revision"])

    etcdctl("put", "/a", "old")
    etcdctl("put", "/a", "saved")
    etcdctl("put", "/large", "x" * 50_000)
    if was_compacted:
        etcdctl("compaction", "--physical", revision())
    etcdctl("snapshot", "save", snapshot)
    etcdctl("put", "/a", "lost")
    lost_revision = revision()

    etcd_cluster.kill()
    peers = ",".join(member.peer for member in etcd_cluster.members)
    for member in etcd_cluster.members:
        name, _, url = member.peer.partition("=")
        params = {
            "store": "etcd",
            "data": str(member.folder / name),
            "owner": os.getuid(),
            "file": str(snapshot),
            "revision": REVISION,
            "edit": True,
            "member": [
                f"--name={name}",
                f"--initial-advertise-peer-urls={url}",
                f"--initial-cluster={peers}",
            ],
        }
        for operation in ("prepare", "switch"):
            datastore.run({**params, "operation": operation}, False)
    etcd_cluster.start()
    etcd_cluster.wait()

    assert revision() == REVISION
    assert "has been compacted" in etcdctl("watch", "/a", f"--rev={lost_revision + 1}", check=False)
    etcdctl("put", "/b", "new")
    etcdctl("compaction", "--physical", REVISION + 1)
    etcdctl("defrag")
    etcd_cluster.kill()
    etcd_cluster.start()
    etcd_cluster.wait()
    assert revision() == REVISION + 1
    etcdctl("snapshot", "save", snapshot)
    with entries.open_datastore(snapshot) as stored_entries:
        assert dict(stored_entries) == {"/a": b"saved", "/large": b"x" * 50_000, "/b": b"new"}
