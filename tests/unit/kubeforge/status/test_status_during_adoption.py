"""`status` in a half-done adoption, over SSH to a machine whose systemd and process list are scripts."""

import datetime
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from control_plane.client.config import ClientConfig
from kubeforge import api_session
from kubeforge.adoption import record
from kubeforge.health import verify
from kubeforge.inventory import load
from kubeforge.state import local as states
from kubeforge.status import cluster_status
from tests.support.ssh_server import SshServer

_SCRIPTS = {
    "systemctl": '[ "$1" = is-active ] || exit 0; shift\n'
    'for unit; do grep -qx "$unit" {site}/units && echo active || echo inactive; done',
    "pgrep": 'grep -qx "$2" {site}/processes',
    "etcdctl": "echo member",
}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "bin").mkdir()
    for name, script in _SCRIPTS.items():
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{script.format(site=tmp_path)}\n")
        (tmp_path / "bin" / name).chmod(0o755)
    server = SshServer({"PATH": f"{tmp_path}/bin:/usr/bin:/bin"})
    settings = {
        "name": "old",
        "network": {"plugin": "none"},
        "dns": {"provider": "external"},
        "metrics_server": False,
        "node_storage": {"enabled": False},
    }
    variables = {"kubeforge": settings, "ansible_port": server.port, "ansible_password": "secret"}
    groups = {"control_plane": {"hosts": {"m1": {"ansible_host": "127.0.0.1"}}}}
    (tmp_path / "inventory.yml").write_text(yaml.safe_dump({"all": {"vars": variables, "children": groups}}))
    (tmp_path / "units").write_text("containerd\nkubelet\nkube-apiserver\n")
    try:
        yield tmp_path
    finally:
        server.close()


def status(site: Path, patch: pytest.MonkeyPatch, progress: record.Record, *nodes: str) -> dict[str, Any]:
    async def ask(*_: object) -> cluster_status.ApiStatus:
        ready = {"conditions": [{"type": "Ready", "status": "True"}]}
        return cluster_status.ApiStatus(
            nodes=tuple(verify.node_info({"metadata": {"name": name}, "status": ready}) for name in nodes)
        )

    patch.setattr(cluster_status, "_ask", ask)
    patch.setattr(api_session, "connect", lambda *_: api_session.Client(ClientConfig(server="")))
    state = states.ClusterState(states.make_dir(site / "state"))
    record.write(state, progress)
    now = datetime.datetime.now(datetime.UTC)
    return cluster_status.status_document(
        cluster_status.collect_status(load.load(site / "inventory.yml"), state, now), now
    )


def test_components_that_are_not_converted_yet_may_run_as_pods(site, monkeypatch):
    progress = record.Record(started=["apiserver m1"], done=["apiserver m1"])
    (site / "processes").write_text("etcd\nkube-controller\nkube-scheduler\nkube-proxy\n")
    document = status(site, monkeypatch, progress, "m1")
    assert (document["machines"][0]["services_down"], document["healthy"]) == ((), True)

    (site / "processes").write_text("etcd\nkube-controller\nkube-proxy\nkube-apiserver\n")
    (site / "units").write_text("containerd\nkubelet\n")
    document = status(site, monkeypatch, progress, "m1")
    assert document["machines"][0]["services_down"] == ("kube-apiserver", "kube-scheduler")


@pytest.mark.parametrize(
    ("progress", "advice", "is_finish_advised"),
    [
        (record.Record(done=["apiserver m1"]), "Continue it with `kubeforge adopt`", False),
        (record.Record(direction="undo"), "`kubeforge adopt --undo`", False),
        (record.Record(done=["apiserver m1", "controllers m1", "etcd m1", "node m1"]), "--undo", True),
    ],
)
def test_only_commands_that_an_open_adoption_allows_are_advised(
    site, monkeypatch, progress, advice, is_finish_advised
):
    document = status(site, monkeypatch, progress, "stranger")
    text = "\n".join([*document["problems"], *document["notes"], *document["warnings"]])
    assert "m1 is not a node of the cluster." in text
    assert "kubeforge up" not in text and "kubeforge remove" not in text
    assert advice in text and ("--finish" in text) == is_finish_advised
