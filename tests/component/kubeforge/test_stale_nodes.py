"""The Node of a machine that was replaced while the API was down."""

import datetime
import threading
import time

import pytest

from kubeforge import api_session
from kubeforge.inventory import load, members
from kubeforge.objects import builtin_objects
from kubeforge.pki import issuing as pki
from kubeforge.remote_state import archive, exchange, revisions
from kubeforge.state import local as states
from kubeforge.workloads import drain, stale_nodes
from tests.component.apiserver.running_server import Launcher
from tests.unit.kubeforge import inventories

NODES = "/api/v1/nodes"


@pytest.fixture
def launcher(tmp_path):
    launcher = Launcher(tmp_path)
    yield launcher
    launcher.close()


@pytest.fixture
def cluster(launcher, tmp_path):
    groups = inventories.host_group_yaml("control_plane", "192.0.2.11")
    groups += inventories.host_group_yaml("workers", "192.0.2.21")
    inventory = load.load(inventories.write(tmp_path, "metrics_server: false", groups))
    state, server = states.ClusterState(tmp_path / "state"), launcher()
    pki.run(inventory, state, datetime.datetime.now(datetime.UTC))
    members.record_members(state, inventory)
    state.super_admin_kubeconfig.write_text(server.kubeconfig().read_text())
    assert server.admin.post(NODES, {"metadata": {"name": "cp1"}}).status == 201
    return inventory, state, server


def node_names(admin):
    return [node["metadata"]["name"] for node in admin.get(NODES).json["items"]]


def test_old_node_is_deleted_once_the_api_is_back(cluster, launcher, monkeypatch):
    inventory, state, server = cluster
    assert server.admin.post(NODES, {"metadata": {"name": "w1"}}).status == 201
    server.stop()
    with monkeypatch.context() as patch:
        patch.setitem(api_session.RETRY_SECONDS, api_session.Patience.NORMAL, 0.1)
        drain.delete_nodes(state, ["w1", "gone"])

    admin = launcher(secure_port=str(server.port)).admin
    planned = builtin_objects.plan_changes(inventory, state)
    assert builtin_objects.Change(name="Node w1", action="delete") in planned
    assert node_names(admin) == ["cp1", "w1"]
    builtin_objects.apply_when_api_ready(inventory, state, "", threading.Event())
    assert node_names(admin) == ["cp1"] and not state.stale_nodes_file.exists()


@pytest.mark.parametrize(
    ("name", "gone_after", "heartbeat_after", "is_kept"),
    [
        pytest.param("w1", 60, 30, False, id="silent-since"),
        pytest.param("w1", -60, None, True, id="created-since"),
        pytest.param("w1", 60, 90, True, id="new-machine-reports"),
        pytest.param("w2", 60, 90, False, id="removed-machine-reports"),
    ],
)
def test_node_that_a_member_has_used_since_is_kept(cluster, name, gone_after, heartbeat_after, is_kept):
    inventory, state, server = cluster
    now, node = int(time.time()), {"metadata": {"name": name}}
    if heartbeat_after:
        heartbeat = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(now + heartbeat_after))
        node["status"] = {"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": heartbeat}]}
    assert server.admin.post(NODES, node).status == 201
    state.stale_nodes_file.write_text(f'{{"{name}": {now + gone_after}}}')
    builtin_objects.apply_when_api_ready(inventory, state, "", threading.Event())
    assert (name in node_names(server.admin)) == is_kept


def test_record_is_shared_and_its_deletion_does_not_make_the_state_diverge(tmp_path):
    state = states.ClusterState(tmp_path / "state")
    stale_nodes.record(state, ["w1"])
    assert list(archive.read_files(state, sealed=False)) == [state.stale_nodes_file.name]
    last_sync = revisions.LastSync(archive.Revision(1, "a"), *exchange._state_digests(state))
    state.stale_nodes_file.unlink()
    digest, essential_digest = exchange._state_digests(state)
    from_another_host = archive.Revision(2, "b")
    assert revisions.compare_revisions(digest, last_sync, from_another_host, essential_digest) == "fetch"
