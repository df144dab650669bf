"""The rehearsal's isolation, its limits, and its rules for what is destructive."""

import hashlib
import io
import json
import select
import socket
import subprocess
import sys

import pytest

from control_plane.apiserver.storage.interface import Entry
from control_plane.dev.rehearsal import changes, datastore, kubelets
from control_plane.dev.rehearsal.findings import Findings, RehearsalError
from control_plane.lib import rehearsal_protocol as protocol

REQUEST = protocol.Request(root_ca=b"")
_ISOLATED = """
import ctypes, os, socket, sys
from control_plane.dev.rehearsal import isolation

port, existing, file = int(sys.argv[1]), socket.socket(), open(sys.argv[2], "wb", buffering=0)
if os.getuid() == 0:
    os.setuid(65534)
isolation.forbid_core_dumps()
isolation.deny_network_and_file_writes()
for attempt in (
    lambda: existing.connect(("127.0.0.1", port)),
    lambda: socket.getaddrinfo(b"127.0.0.1", port),
    lambda: file.write(b"secret"),
):
    try:
        attempt()
    except OSError:
        print("refused")
print(ctypes.CDLL(None).socket(socket.AF_INET, socket.SOCK_STREAM, 0))
"""


def test_isolated_process_cannot_connect_or_write_files(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-c", _ISOLATED, str(listener.getsockname()[1]), tmp_path / "file"]
        assert subprocess.check_output(command, text=True).split() == ["refused"] * 3 + ["-1"]
        assert select.select([listener], [], [], 0)[0] == []
    assert (tmp_path / "file").read_bytes() == b""


@pytest.mark.parametrize(
    ("form", "size", "data", "message"),
    [
        ("etcd", 4096, bytes(100), "incomplete"),
        ("etcd", 4096, bytes(4096 + 32), "checksum"),
        ("etcd", 4096, bytes(4096) + hashlib.sha256(bytes(4096)).digest(), "cannot be read"),
        ("etcd", protocol.MAX_SNAPSHOT_BYTES + 1, b"", "the limit is 8,192 MiB"),
        ("rows", 0, b"\0\0\0\1\0\0\0\1kv", "incomplete"),
    ],
    ids=["truncated", "damaged", "not-etcd", "too-large", "rows-without-end"],
)
def test_rehearsal_rejects_invalid_datastore_snapshot(form, size, data, message):
    header = protocol.SnapshotHeader(format=form, size=size, time=0)
    with (
        pytest.raises(RehearsalError, match=message),
        datastore.read_snapshot(header, io.BytesIO(data)) as rows,
    ):
        list(rows)


def test_rehearsal_object_limit_is_enforced_and_excludes_events(monkeypatch):
    monkeypatch.setattr(protocol, "MAX_OBJECTS", 1)
    entries = [(f"/registry/{key}", b"{}") for key in ("events/a/b", "pods/a/b", "pods/a/c")]
    under_limit, over_limit = datastore.MemoryBackend(), datastore.MemoryBackend()
    assert datastore.load(entries[:2], REQUEST, under_limit, Findings()).loaded_keys == ["/registry/pods/a/b"]
    with pytest.raises(RehearsalError, match="limit of 1 objects"):
        datastore.load(entries, REQUEST, over_limit, Findings())
    under_limit.table.close()
    over_limit.table.close()


def test_invalid_encryption_config_error_does_not_leak_key():
    with pytest.raises(RehearsalError) as raised:
        datastore.build_encryption_rules(b"resources: [{secret: the-key")
    assert "the-key" not in str(raised.value)


def entries(*objects):
    result = {}
    for obj in objects:
        name = obj["metadata"]["name"]
        key = f"/registry/{obj['kind'].lower()}s/ns/{name}"
        result[key] = Entry(key, "ns", name, 1, json.dumps(obj).encode(), {}, {})
    return result


def build_object(kind, name, owner=None, metadata=None, **fields):
    owners = [{"kind": owner, "name": "web", "controller": True}] if owner else []
    identity = {"name": name, "namespace": "ns", "uid": name, "ownerReferences": owners}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": identity | (metadata or {}), **fields}


@pytest.mark.parametrize(
    ("updated", "writer", "metadata", "expected"),
    [
        (2, "replicaset-controller", {}, ["destructive"]),
        (1, "replicaset-controller", {}, ["change"]),
        (1, "taint-eviction-controller", {}, ["destructive"]),
        (2, "pod-garbage-collector-controller", {"deletionTimestamp": "2026-01-01T00:00:00Z"}, []),
    ],
    ids=["steady", "rollout-in-progress", "evicted-during-rollout", "already-terminating"],
)
def test_rehearsal_marks_only_new_deletions_as_destructive(updated, writer, metadata, expected):
    owners = (
        build_object(
            "Deployment", "web", spec={"replicas": 2}, status={"replicas": 2, "updatedReplicas": updated}
        ),
        build_object("ReplicaSet", "web", "Deployment", spec={"replicas": 2}, status={"replicas": 2}),
    )
    pod, findings = (
        build_object("Pod", "pod", "ReplicaSet", metadata, status={"phase": "Running"}),
        Findings(),
    )
    changes.report_differences(
        entries(*owners, pod), entries(*owners), {"pod": [("DELETE", writer)]}, findings
    )
    assert [finding.severity for finding in findings.to_tuple()] == expected


def running_pod(name, cpu="0", ports=(), **spec):
    container = {"name": "app", "resources": {"requests": {"cpu": cpu}}, "ports": list(ports)}
    return build_object("Pod", name, spec={"containers": [container], **spec}, status={"phase": "Running"})


@pytest.mark.parametrize(
    ("pods", "expected"),
    [
        ([running_pod("a", "1"), running_pod("b", "1")], ()),
        ([running_pod("a", "2"), running_pod("b", "1")], ("Pod ns/b",)),
        ([running_pod("a", "2"), running_pod("b", "1", priority=2_000_001_000)], ("Pod ns/a",)),
        ([running_pod(name, ports=[{"hostPort": 80}]) for name in "ab"], ("Pod ns/b",)),
        ([running_pod("a", securityContext={"sysctls": [{"name": "net.core.somaxconn"}]})], ()),
    ],
    ids=["fits", "newest-does-not-fit", "critical-preempts", "host-port", "allowed-sysctl"],
)
def test_rehearsal_reports_running_pods_that_fail_kubelet_admission(pods, expected):
    node = {"metadata": {"name": "node"}, "status": {"allocatable": {"cpu": "2", "pods": "110"}}}
    findings = Findings()
    kubelets.check(
        node, pods, protocol.Request(root_ca=b"", unsafe_sysctls={"node": ["net.core.*"]}), findings
    )
    assert tuple(name for finding in findings.to_tuple() for name in finding.objects) == expected
