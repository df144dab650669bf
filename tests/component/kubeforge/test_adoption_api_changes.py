"""The end of `adopt --undo` on a real API server. The test writes the DaemonSet's status."""

import asyncio
from unittest import mock

import pytest
import yaml

from control_plane.api.resources import DAEMON_SETS
from kubeforge import api_session, progress
from kubeforge.adoption import api_changes
from kubeforge.inventory import load
from kubeforge.state import local as states
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)

_NAME = "kube-proxy"
_ROLE = "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-system/roles/kubeforge:machines"
_DAEMON_SET = {
    "metadata": {"name": _NAME},
    "spec": {
        "selector": {"matchLabels": {"app": _NAME}},
        "template": {
            "metadata": {"labels": {"app": _NAME}},
            "spec": {"containers": [{"name": _NAME, "image": _NAME}]},
        },
    },
}


@pytest.fixture
def server(launch):  # noqa: F811
    return launch()


@pytest.fixture
def state(server, tmp_path):
    state = states.ClusterState(tmp_path / "state")
    state.pki_dir.mkdir(parents=True)
    state.super_admin_kubeconfig.write_text(server.kubeconfig().read_text())
    return state


@pytest.fixture
def inventory(tmp_path):
    path = tmp_path / "cluster.yml"
    hosts = {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}}
    path.write_text(yaml.safe_dump({"all": {"children": {"control_plane": hosts}}}))
    return load.load(path)


@pytest.mark.parametrize("available", [2, 1])
def test_undo_warns_only_if_kube_proxy_stays_unavailable(server, state, inventory, monkeypatch, available):
    reporter = mock.create_autospec(progress.SilentReporter, instance=True)
    monkeypatch.setattr(api_changes, "_STALL_SECONDS", 60 if available == 2 else 1)

    async def adopt_and_undo(api):
        await api_session.wait_for_api_ready(api, 60)
        original = await api.create(DAEMON_SETS, _DAEMON_SET, "kube-system")
        fields = await api_changes.read_kube_proxy_fields(api)
        await api_changes.apply_adoption_changes(api, inventory, fields)
        assert server.admin.get(_ROLE).status == 200
        is_waiting = asyncio.Event()
        reporter.step.side_effect = lambda *_: is_waiting.set()
        undo = asyncio.create_task(api_changes.undo_adoption_changes(api, inventory, fields, reporter))
        await asyncio.wait_for(is_waiting.wait(), 60)
        restored = await api.get(DAEMON_SETS, _NAME, "kube-system")
        assert restored["spec"] == original["spec"]
        status = {
            "observedGeneration": restored["metadata"]["generation"],
            "desiredNumberScheduled": 2,
            "updatedNumberScheduled": 2,
            "numberAvailable": available,
        }
        response = server.admin.merge_patch(
            f"{DAEMON_SETS.path('kube-system', _NAME)}/status", {"status": status}
        )
        assert response.status == 200
        await undo

    api_session.run(state, adopt_and_undo)
    notes = [call.args[0] for call in reporter.note.call_args_list]
    assert len(notes) == 2 - available
    assert all("rollout status daemonset/kube-proxy" in note for note in notes)
    assert server.admin.get(_ROLE).status == 404


@pytest.mark.parametrize("moment", ["before-the-undo", "during-the-wait"])
def test_undo_warns_and_completes_if_the_daemon_set_was_deleted(server, state, inventory, moment):
    reporter = mock.create_autospec(progress.SilentReporter, instance=True)

    def delete_daemon_set(*_):
        assert server.admin.request("DELETE", DAEMON_SETS.path("kube-system", _NAME)).status == 200

    async def adopt_and_undo(api):
        await api.create(DAEMON_SETS, _DAEMON_SET, "kube-system")
        fields = await api_changes.read_kube_proxy_fields(api)
        await api_changes.apply_adoption_changes(api, inventory, fields)
        assert server.admin.get(_ROLE).status == 200
        if moment == "before-the-undo":
            delete_daemon_set()
        else:
            reporter.step.side_effect = delete_daemon_set
        await api_changes.undo_adoption_changes(api, inventory, fields, reporter)

    api_session.run(state, adopt_and_undo)
    reporter.note.assert_called_once()
    assert "DaemonSet kube-system/kube-proxy was deleted" in reporter.note.call_args.args[0]
    assert server.admin.get(_ROLE).status == 404
