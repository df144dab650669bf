"""`up` restarts the kubelet of a member whose Node was deleted. A script stands in for systemctl."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from control_plane.api import errors as api_errors
from control_plane.api.resources import NODES, PODS
from control_plane.client import rest
from kubeforge import api_session
from kubeforge.inventory import load, members
from kubeforge.membership import deleted_nodes
from kubeforge.state import local as states
from tests.support.ssh_server import SshServer
from tests.unit.control_plane.client.fake_server import FakeServer

SYSTEMCTL = """#!/bin/sh
cd "$(dirname "$0")"
case $1 in is-active) test -e active ;; restart) touch restarted ;; esac
"""
NODE = {"metadata": {"name": "cp1"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}


class Cluster(FakeServer):
    """One member without a Node, which registers when its kubelet is restarted."""

    def __init__(self, directory: Path, port: int) -> None:
        super().__init__()
        self.directory = directory
        host = {
            "ansible_host": "127.0.0.1",
            "ansible_port": port,
            "ansible_password": "secret",
            "ansible_user": "root",
        }
        inventory = {"all": {"children": {"control_plane": {"hosts": {"cp1": host}}}}}
        (directory / "inventory.yml").write_text(yaml.safe_dump(inventory))
        self.inventory, self.state = (
            load.load(directory / "inventory.yml"),
            states.ClusterState(directory / "state"),
        )
        self.state.super_admin_kubeconfig.parent.mkdir(parents=True, exist_ok=True)
        self.state.super_admin_kubeconfig.touch()
        members.record_members(self.state, self.inventory)
        for name, spec, status in (
            ("addressed", {}, {"podIP": "10.244.0.2"}),
            ("host", {"hostNetwork": True}, {"podIP": "127.0.0.1"}),
            ("pending", {}, {}),
        ):
            self.store(PODS, {"metadata": {"name": name, "namespace": "d"}, "spec": spec, "status": status})

    @property
    def was_restarted(self) -> bool:
        return (self.directory / "restarted").exists()

    @property
    def pod_names(self) -> set[str]:
        return {name for kind, _, name in self.objects if kind == PODS.resource}

    async def list(self, resource: Any, namespace: str = "", **_: Any) -> rest.ObjectList:
        if self.was_restarted:
            self.store(NODES, NODE)
        return await super().list(resource)

    async def delete(self, resource: Any, name: str, namespace: str, **_: Any) -> None:
        self.remove(resource, name, namespace)

    def up(self, limit: set[str] | None = None) -> Any:
        return deleted_nodes.register_again(self.inventory, self.state, lambda *_: None, limit)


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    (tmp_path / "active").touch()

    monkeypatch.setattr(api_session, "session", lambda *_, **__: contextlib.nullcontext(created))
    with contextlib.closing(SshServer({"PATH": f"{tmp_path}:/usr/bin:/bin"})) as server:
        created = Cluster(tmp_path, server.port)
        yield created


def test_kubelet_is_restarted_and_only_pods_with_a_pod_address_are_deleted(cluster: Cluster) -> None:
    assert cluster.up() == ["cp1"]
    assert cluster.was_restarted and cluster.pod_names == {"host", "pending"}


@pytest.mark.parametrize("case", ["has-node", "outside-limit", "kubelet-stopped", "api-unavailable"])
def test_other_machines_and_their_pods_are_left_alone(cluster: Cluster, case: str) -> None:
    def refuse(_: str) -> None:
        raise rest.Unavailable("connection refused")

    if case == "has-node":
        cluster.store(NODES, NODE)
    elif case == "kubelet-stopped":
        (cluster.directory / "active").unlink()
    elif case == "api-unavailable":
        cluster.fail = refuse
    assert cluster.up({"other"} if case == "outside-limit" else None) == []
    assert not cluster.was_restarted and len(cluster.pod_names) == 3


def test_finished_pod_is_kept_with_its_logs(cluster: Cluster) -> None:
    status = {"phase": "Succeeded", "podIP": "10.244.0.3"}
    cluster.store(PODS, {"metadata": {"name": "job", "namespace": "d"}, "spec": {}, "status": status})
    cluster.up()
    assert "job" in cluster.pod_names


def test_rejected_deletion_is_reported_and_does_not_stop_the_others(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def delete(resource: Any, name: str, namespace: str, **_: Any) -> None:
        if name == "addressed":
            raise api_errors.bad_request("denied by a webhook")
        cluster.remove(resource, name, namespace)

    status = {"podIP": "10.244.0.3"}
    cluster.store(PODS, {"metadata": {"name": "second", "namespace": "d"}, "spec": {}, "status": status})
    monkeypatch.setattr(cluster, "delete", delete)
    lines: list[str] = []
    deleted_nodes.register_again(cluster.inventory, cluster.state, lambda _, line: lines.append(line))
    assert "second" not in cluster.pod_names
    assert any("d/addressed" in line and "denied by a webhook" in line for line in lines)
