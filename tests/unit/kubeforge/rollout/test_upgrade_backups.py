"""Tests which backups remain when upgrades fail and are retried."""

import datetime
from pathlib import Path

import pytest

from kubeforge import progress
from kubeforge.inventory import load
from kubeforge.rollout import upgrade
from kubeforge.state.local import ClusterState

INVENTORY = load.load(Path(__file__).parents[4] / "inventories/local.yml")


@pytest.mark.parametrize(
    ("attempts", "kept"),
    [
        pytest.param([("11", "2"), ("21", "2"), ("21", "2")], [1, 3], id="a later wave fails"),
        pytest.param([("11", "2"), ("11", "2"), ("11", "2")], [1, 3], id="the first wave fails"),
        pytest.param([("11", "2"), ("21", "3")], [1, 2], id="a fixed release follows"),
        pytest.param([("11", "2"), ("21", "2"), ("22", "3")], [3], id="the next upgrade starts"),
    ],
)
def test_upgrade_retry_keeps_backup_from_before_first_attempt(tmp_path, monkeypatch, attempts, kept):
    monkeypatch.setattr(upgrade.converge, "write_ansible_inventory", lambda *_: None)
    monkeypatch.setattr(upgrade.builtin_objects, "apply", lambda *_, **options: None)
    monkeypatch.setattr(upgrade.gateway_ports, "save_for_rollback", lambda _: None)
    monkeypatch.setattr(upgrade.rollout, "run", lambda *_, **__: None)
    monkeypatch.setattr(upgrade.datastore, "save", lambda inventory, state, file, step: file.touch())
    state = ClusterState(tmp_path)
    for day, (running, target) in enumerate(attempts, 1):
        plan = upgrade.Upgrade(releases=dict(zip(("cp1", "cp2"), running, strict=True)), to=target, waves=())
        now = datetime.datetime(2026, 1, day, tzinfo=datetime.UTC)
        upgrade.run(INVENTORY, state, {}, plan, progress.SilentReporter(), now)
    assert [file.name.split("-")[2] for file in sorted(state.backups_dir.iterdir())] == [
        f"2026010{day}" for day in kept
    ]


def test_worker_with_an_older_release_does_not_replace_the_backups(tmp_path, monkeypatch):
    monkeypatch.setattr(upgrade.converge, "write_ansible_inventory", lambda *_: None)
    monkeypatch.setattr(upgrade.builtin_objects, "apply", lambda *_, **options: None)
    monkeypatch.setattr(upgrade.rollout, "run", lambda *_, **__: None)
    state = ClusterState(tmp_path)
    plan = upgrade.Upgrade(
        releases={"cp1": "2", "w1": "1"}, to="2", waves=(upgrade.Wave("workers", ("w1",)),)
    )
    now = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
    upgrade.run(INVENTORY, state, {}, plan, progress.SilentReporter(), now)
    assert not state.backups_dir.exists()
