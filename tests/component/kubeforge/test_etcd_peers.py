"""The program that moves etcd members, against real members on loopback."""

import contextlib
import json
import socket
import subprocess

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import etcd_peers, etcdctl
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from tests.e2e.cluster import eventually

UNIT = """ExecStart=/usr/bin/etcd \\
  --listen-client-urls=https://127.0.0.1:2379,https://{0}:2379 \\
  --advertise-client-urls=https://{0}:2379 \\
  --listen-peer-urls=https://{0}:2380 \\
  --initial-advertise-peer-urls=https://{0}:2380 \\
  --listen-metrics-urls=https://10.0.0.1:2381
"""


@pytest.mark.parametrize(("old", "new"), [("10.0.0.1", "10.0.0.12"), ("[fd00::1]", "[fd00::2]")])
def test_only_the_members_own_urls_change_in_its_unit(old, new):
    assert etcd_peers.with_address(UNIT.format(old), new.strip("[]")) == UNIT.format(new)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as placeholder:
        return placeholder.getsockname()[1]


def test_commit_index_of_a_stopped_member_is_what_it_last_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(etcdctl, "ACCESS", ())
    client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    flags = [f"--data-dir={tmp_path}", f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]

    def put(size):
        with contextlib.suppress(Failure):
            return etcdctl.etcdctl("put", "key", "x" * size, endpoints=[client])
        return ""

    assert etcd_peers.commit_index(str(tmp_path)) == 0
    with subprocess.Popen(
        ["etcd", *flags, f"--initial-cluster=default={peer}"], stderr=subprocess.DEVNULL
    ) as etcd:
        try:
            eventually(lambda: put(1), what="etcd")
            assert all(put(size) for size in (2, 3, 5000))
            (status,) = json.loads(etcdctl.etcdctl("endpoint", "status", "-w", "json", endpoints=[client]))
        finally:
            etcd.terminate()
    assert etcd_peers.commit_index(str(tmp_path)) == status["Status"]["raftIndex"]

    (segment,) = tmp_path.glob("member/wal/*.wal")
    segment.write_bytes(segment.read_bytes().partition(b"x" * 2500)[0])
    assert 0 < etcd_peers.commit_index(str(tmp_path)) < status["Status"]["raftIndex"]
