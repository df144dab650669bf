"""A cluster whose machines hold local volumes."""

import pytest
import yaml

from control_plane.api import node_storage
from kubeforge.inventory import load
from kubeforge.objects import volume_losses
from kubeforge.state import local as states


def volume(name, node="", policy="Delete"):
    metadata = {"name": f"pvc-{name}", "annotations": {"pv.kubernetes.io/provisioned-by": "driver"}}
    spec = {"capacity": {"storage": "1Gi"}, "claimRef": {"namespace": "shop", "name": name}, "csi": {}}
    return {
        "metadata": metadata | {"labels": {node_storage.NODE_LABEL: node} if node else {}},
        "spec": spec | {"persistentVolumeReclaimPolicy": policy},
    }


VOLUMES = [
    volume("db", "node1", "Retain"),
    volume("cache", "w2"),
    volume("disk"),
    volume("kept", policy="Retain"),
]


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """An inventory of the user's own machine, whose state has keys and whose API has VOLUMES."""
    file = tmp_path / "inventory.yml"
    hosts = {"control_plane": {"hosts": {"node1": {"ansible_host": "127.0.0.1", "ansible_port": 1}}}}
    file.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": {"name": "shop"}}, "children": hosts}}))
    inventory, state = load.load(file), states.ClusterState.for_inventory(file, "shop")
    state.create_directory()
    for path in (
        state.super_admin_kubeconfig,
        state.encryption_config_file,
        state.pki_dir / "ca.key",
        state.pki_dir / "ca.crt",
    ):
        states.write_atomic(path, f"content of {path.name}")
    monkeypatch.setattr(
        volume_losses,
        "find",
        lambda state, nodes, cloud=False: volume_losses.volumes_at_risk(VOLUMES, nodes),
    )
    return inventory, state
