"""Which pod ranges Nodes keep in a restore when the cluster's own Nodes are unknown."""

from pathlib import Path

import msgspec
import pytest

from control_plane.apiserver.storage import sqlite_table
from kubeforge.backups import restore_preparation
from kubeforge.inventory import load
from kubeforge.state.local import ClusterState
from tests.unit.kubeforge.backups.stored_objects import fake_ca_pem, root_ca, stored_entry

INVENTORY = load.load(Path(__file__).parents[4] / "inventories" / "local.yml")


@pytest.mark.parametrize(
    ("flags", "is_kept"),
    [({}, False), ({"allocate-node-cidrs": "false"}, True), ({"cluster-cidr": "172.20.0.0/16"}, True)],
)
def test_range_outside_pod_cidr_is_dropped_only_if_the_node_gets_one_inside(tmp_path, flags, is_kept):
    key, node = stored_entry(f"minions/{INVENTORY.cluster[0].name}", spec={"podCIDR": "172.20.1.0/24"})
    table = sqlite_table.Table(tmp_path / "state.db")
    for entry in (root_ca("same"), (key, node)):
        table.create(*entry, 0)
    table.commit()
    table.close()
    state = ClusterState(tmp_path / "state")
    state.pki_dir.mkdir(parents=True)
    (state.pki_dir / "ca.crt").write_text(fake_ca_pem("same"))
    settings = msgspec.structs.replace(
        INVENTORY.settings, datastore="sqlite", component_flags={"kube-controller-manager": flags}
    )
    with restore_preparation.open_backup(tmp_path / "state.db") as contents:
        inventory = msgspec.structs.replace(INVENTORY, settings=settings)
        changes = restore_preparation.plan_adaptation(contents, inventory, state).changes
    assert (b"172.20.1.0/24" in changes.get(key, node)) == is_kept
