"""Commands name the volumes and backups they would destroy, and report no damaged backup as saved."""

import contextlib
import os
import sqlite3
from pathlib import Path

import pytest
import yaml

from kubeforge.backups import datastore, restore_preparation
from kubeforge.cli import common, down, main
from kubeforge.converge import playbooks as converge
from kubeforge.inventory import load
from kubeforge.membership import lost_volumes
from kubeforge.objects import volume_losses
from kubeforge.state import local as states
from kubeforge.state import run_logs
from tests.unit.kubeforge.cli.cluster_with_volumes import VOLUMES
from tests.unit.kubeforge.cli.cluster_with_volumes import cluster as cluster

SINGLE = Path(__file__).parents[4] / "inventories/single.yml"


def test_volumes_at_risk_of_data_loss_are_selected_by_node_and_cloud():
    def names(nodes, **options):
        return [pv.name for pv in volume_losses.volumes_at_risk(VOLUMES, nodes, **options)]

    assert names(["w2"]) == ["pvc-cache"]
    assert names(None) == ["pvc-db", "pvc-cache"]
    assert names(None, cloud=True) == ["pvc-disk", "pvc-db", "pvc-cache"]


def test_down_lists_the_pvcs_at_risk_before_its_confirmation_prompt(cluster, monkeypatch, capsys):
    printed = []
    monkeypatch.setattr("typer.confirm", lambda prompt: printed.append(capsys.readouterr().out))
    assert main.run(["down", "-i", str(cluster[0].path)]) == 130
    assert "PVC shop/db (1Gi) on node1" in printed[0]


def test_repeated_down_leaves_the_retained_volumes_although_the_api_is_gone(cluster, monkeypatch, capsys):
    def interrupt(*arguments):
        kept.append(arguments[-1])
        if not kept[1:]:
            monkeypatch.setattr(volume_losses, "find", fail)
            raise KeyboardInterrupt

    def fail(*arguments):
        raise volume_losses.VolumeListError("connection refused")

    kept, retained = [], volume_losses.Volume("node1", "PVC shop/db", "pvc-1", retained="pvc-1")
    monkeypatch.setattr(volume_losses, "find", lambda *arguments: [retained])
    monkeypatch.setattr(down, "_clean", interrupt)
    monkeypatch.setattr(common, "working", lambda *arguments, **options: contextlib.nullcontext())
    assert [main.run(["down", "--yes", "-i", str(cluster[0].path)]) for _ in range(2)] == [130, 0]
    assert kept == [{"node1": ["pvc-1"]}] * 2 and "volumes/pvc-1 stays on node1" in capsys.readouterr().out


def test_down_keeps_encryption_key_of_saved_snapshot(cluster, monkeypatch, capsys):
    inventory, state = cluster
    monkeypatch.setattr(down, "_clean", lambda *arguments: None)
    monkeypatch.setattr(common, "working", lambda *arguments, **options: contextlib.nullcontext())
    assert main.run(["down", "--yes", "-i", str(inventory.path)]) == 0
    (key,) = state.root.parent.glob("shop.encryption-*.yaml")
    assert (key.read_text(), key.stat().st_mode & 0o777) == ("content of encryption.yaml", 0o600)
    assert f"--keys {key}" in capsys.readouterr().out
    assert not state.exists()


def test_up_warns_about_local_volumes_lost_with_replaced_machine(cluster, monkeypatch):
    inventory, state = cluster
    (warning,) = lost_volumes.lost_volume_warnings(inventory, state, {"node1"})
    assert "node1 is a new machine" in warning and "PVC shop/db" in warning
    monkeypatch.setattr(lost_volumes, "_volume_names", lambda *arguments: ["pvc-db"])
    assert list(lost_volumes.lost_volume_warnings(inventory, state, {"node1"})) == []


@pytest.mark.parametrize(
    ("on_disk", "new_machines", "expected"),
    [
        pytest.param([], [], "node1 no longer has the data of PVC shop/db (1Gi)", id="deleted-after-backup"),
        pytest.param([], ["node1"], "node1 is a new machine", id="new-machine"),
        pytest.param(["pvc-db"], [], None, id="still-there"),
        pytest.param(None, [], None, id="unreachable"),
        pytest.param(None, ["node1"], "node1 is a new machine", id="unreachable-new-machine"),
    ],
)
def test_restore_warns_once_about_local_volumes_without_data(
    cluster, monkeypatch, on_disk, new_machines, expected
):
    monkeypatch.setattr(lost_volumes, "_volume_names", lambda *arguments: on_disk)
    warnings = list(lost_volumes.restored_volume_warnings(*cluster, new_machines))
    assert [warning[: len(expected or "")] for warning in warnings] == ([expected] if expected else [])


def test_restore_looks_for_volumes_with_the_ssh_key_of_provisioned_machines(cluster, tmp_path, monkeypatch):
    inventory, state = cluster
    key = tmp_path / "id_ed25519"
    key.touch()
    generated = {"all": {"hosts": {"node1": {"ansible_ssh_private_key_file": str(key)}}}}
    states.write_atomic(state.ansible_dir / "inventory.yml", yaml.safe_dump(generated))
    asked = []
    monkeypatch.setattr(lost_volumes, "_volume_names", lambda _, machine, state: asked.append(machine))
    list(lost_volumes.restored_volume_warnings(inventory, state, []))
    assert [machine.variables.get("ansible_ssh_private_key_file") for machine in asked] == [str(key)]


def test_a_damaged_download_is_not_saved_as_a_backup(tmp_path, monkeypatch):
    intact = tmp_path / "good.db"
    with contextlib.closing(sqlite3.connect(intact)) as database, database:
        database.execute("CREATE TABLE changes (revision INTEGER, key TEXT, value BLOB, deleted INTEGER)")
        database.execute("INSERT INTO changes VALUES (1, '/registry/a', x'7b7d', 0)")

    def save(prefix):
        def fake_playbook(*positional, arguments, **options):
            Path(yaml.safe_load(arguments[1])["kubeforge_data_file"]).write_bytes(
                prefix + intact.read_bytes()
            )

        monkeypatch.setattr(converge, "play", fake_playbook)
        datastore.save(load.load(SINGLE), states.ClusterState(tmp_path), tmp_path / "b.tar", lambda *_: None)

    with pytest.raises(restore_preparation.InvalidBackup):
        save(b"Hello from the login\n")
    assert list(tmp_path.iterdir()) == [intact]
    save(b"")
    restore_preparation.verify_backup(tmp_path / "b.tar", "b.tar")


def test_logs_of_earlier_runs_are_kept_up_to_a_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(run_logs, "KEPT", 3)
    state = states.ClusterState(tmp_path)
    for number in range(6):
        log = run_logs.rotate_log(state, "converge")
        log.write_text(str(number))
        os.utime(log, (number, number))
    assert [path.read_text() for path in sorted((state.logs_dir / "history").iterdir())] == ["2", "3", "4"]
    assert (state.logs_dir / "converge.log").read_text() == "5"
