"""`up` notices that the machines that held the datastore no longer exist."""

from pathlib import Path

import pytest

from kubeforge.backups import lost_datastore
from kubeforge.inventory import load, members
from kubeforge.state.local import ClusterState

INVENTORY = load.load(Path(__file__).parents[4] / "inventories" / "local.yml")


@pytest.fixture
def state(tmp_path):
    state = ClusterState(tmp_path / "state")
    members.record_members(state, INVENTORY)
    state.super_admin_kubeconfig.parent.mkdir(parents=True, exist_ok=True)
    state.super_admin_kubeconfig.touch()
    return state


def test_datastore_is_lost_only_if_none_of_its_machines_exists(state):
    reason = lost_datastore.detect_loss_from_machines(INVENTORY, state, ["w1"])
    assert reason == "the machines that held it do not exist (cp1, cp2, cp3)"
    assert lost_datastore.detect_loss_from_machines(INVENTORY, state, ["cp2"]) == ""


def test_cluster_that_never_stored_objects_has_no_datastore_to_lose(state):
    state.uninitialized_marker.touch()
    assert lost_datastore.detect_loss_from_machines(INVENTORY, state, []) == ""
