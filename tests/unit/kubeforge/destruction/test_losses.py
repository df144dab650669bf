"""Which data goes with a machine, and which of it needs the consent."""

import pytest

from control_plane.api import node_storage
from control_plane.api.data_sources import MANAGED_BY
from control_plane.node.storage import provisioning_rules
from kubeforge.destruction import holdings, losses
from tests.unit.kubeforge.migrations.sites import load_inventory

UID = "0b1f6c1e-8d5a-4f0e-9c57-3a2d1e4b5c6d"
HANDLE = f"pvc-{UID}"


def claim(name="data", **metadata):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return {"metadata": {"name": name, "namespace": "shop", "uid": UID, **metadata}, "spec": spec}


def ours(policy="Delete", phase="Bound", **metadata):
    volume = provisioning_rules.build_pv(claim(), {"reclaimPolicy": policy}, "w1")
    return volume | {"metadata": volume["metadata"] | metadata, "status": {"phase": phase}}


def foreign(*terms, **source):
    spec = {key: ours()["spec"][key] for key in ("accessModes", "capacity", "claimRef")} | source
    affinity = {"nodeAffinity": {"required": {"nodeSelectorTerms": list(terms)}}} if terms else {}
    return {"metadata": {"name": "foreign"}, "spec": spec | affinity}


def on(key, *values):
    return {"matchExpressions": [{"key": key, "operator": "In", "values": list(values)}]}


def owned_by_pod(name):
    return claim(name, ownerReferences=[{"kind": "Pod", "name": "db-0", "controller": True}])


def judge(tmp_path, fate, directories=(), **objects):
    departure, found = losses.Departure("w1", fate), holdings.Objects(**objects)
    result = losses.of_volumes(load_inventory(tmp_path), departure, found, directories)
    return [f"{loss.type}{' blocks' if loss.blocks else ''}" for loss in result]


@pytest.mark.parametrize(
    ("fate", "policy", "expected"),
    [
        ("deleted", "Retain", ["local blocks"]),
        ("recreated", "Retain", ["local blocks"]),
        ("reset", "Delete", ["local blocks"]),
        ("reset", "Retain", ["local"]),
        ("replaced", "Delete", ["local"]),
        ("rejoins", "Delete", []),
    ],
)
def test_volume_needs_consent_unless_its_files_stay(tmp_path, fate, policy, expected):
    assert judge(tmp_path, fate, [HANDLE], volumes=[ours(policy)]) == expected


@pytest.mark.parametrize(
    ("volume", "pvc", "expected"),
    [
        pytest.param(ours(), owned_by_pod("db-0-scratch"), [], id="ephemeral"),
        pytest.param(ours(), owned_by_pod("data-db-0"), ["local blocks"], id="of-a-statefulset"),
        pytest.param(ours(phase="Released"), claim(), [], id="being-deleted"),
        pytest.param(ours("Retain", "Released"), claim(), ["local blocks"], id="released"),
    ],
)
def test_scratch_data_is_no_loss(tmp_path, volume, pvc, expected):
    assert judge(tmp_path, "deleted", [HANDLE], volumes=[volume], claims=[pvc]) == expected


@pytest.mark.parametrize(("directories", "blocks"), [([], False), ([HANDLE], True), (None, True)])
def test_terminating_pv_counts_unless_its_directory_is_known_to_be_gone(tmp_path, directories, blocks):
    volume = ours("Retain", deletionTimestamp="2030-01-01T00:00:00Z")
    assert judge(tmp_path, "deleted", directories, volumes=[volume]) == ["local blocks"] * blocks


@pytest.mark.parametrize(
    ("terms", "is_lost"),
    [
        pytest.param([on("kubernetes.io/hostname", "w1")], True, id="local"),
        pytest.param([on("topology.topolvm.io/node", "w1")], True, id="topolvm"),
        pytest.param([on("kubernetes.io/hostname", "w1", "w2")], False, id="two-nodes"),
        pytest.param([on("a", "w1"), on("a", "w2")], False, id="two-terms"),
        pytest.param([on("topology.kubernetes.io/zone", "a")], False, id="cloud-disk"),
    ],
)
def test_other_drivers_volumes_go_only_with_the_machine_itself(tmp_path, terms, is_lost):
    volumes = [foreign(*terms, local={"path": "/data"})]
    assert judge(tmp_path, "deleted", volumes=volumes) == ["local blocks"] * is_lost
    assert judge(tmp_path, "reset", volumes=volumes) == ["local"] * is_lost


def test_host_path_pv_is_where_its_pod_runs(tmp_path):
    volumes = [foreign(hostPath={"path": "/srv"})]
    spec = {"nodeName": "w1", "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]}
    pod = {"metadata": {"name": "db", "namespace": "shop"}, "spec": spec}
    assert judge(tmp_path, "deleted", volumes=volumes, pods=[pod]) == ["local blocks"]
    assert judge(tmp_path, "deleted", volumes=volumes) == []


def test_snapshots_and_directories_without_an_object_are_losses(tmp_path):
    content = {
        "metadata": {"labels": {MANAGED_BY: "w1"}},
        "spec": {"driver": node_storage.DRIVER, "volumeSnapshotRef": {"namespace": "shop", "name": "monday"}},
        "status": {"snapshotHandle": f"snapshot-{UID}"},
    }
    found = judge(tmp_path, "reset", [f"snapshot-{UID}", HANDLE], snapshots=[content])
    assert found == ["snapshot blocks", "directory blocks"]


def test_machine_is_not_deleted_while_its_volumes_are_unknown(tmp_path):
    assert judge(tmp_path, "deleted", failure="connection refused") == ["unknown blocks"]
    assert judge(tmp_path, "reset", failure="connection refused") == ["unknown"]


def test_a_node_cannot_put_text_into_the_playbook_through_its_pv():
    forged = ours("Retain")
    forged["spec"]["csi"]["volumeHandle"] = "{{ lookup('env', 'HOME') }}"
    assert losses.retained_volumes(holdings.Objects(volumes=[forged, ours("Retain"), ours()]), "w1") == [
        HANDLE
    ]
