"""Nodes that could not reach each other halfway through a change of the pod network change in one wave."""

from pathlib import Path

import pytest

from kubeforge.converge import selection
from kubeforge.inventory import load
from kubeforge.rollout import config_rollout
from kubeforge.state import local as states
from tests.unit.kubeforge.inventories import host_group_yaml, write


@pytest.mark.parametrize(
    "holding",
    [
        pytest.param(("cp1", "w1", "w2"), id="all"),
        # Its agent was broken, which may be the reason for the change, so it has changed at once.
        pytest.param(("w1", "w2"), id="control-plane-has-changed"),
        pytest.param(("w1",), id="one-worker"),
    ],
)
def test_nodes_with_the_previous_tunnel_change_in_one_wave(tmp_path, monkeypatch, holding):
    groups = host_group_yaml("control_plane", "192.0.2.11")
    groups += host_group_yaml("workers", "192.0.2.21", "192.0.2.22")
    inventory, planned = load.load(write(tmp_path, "", groups)), []

    def hold_back(self, playbook, log_name, variables, *arguments, observe):
        lines = (f"{name} kube-network\n{name} together\n" for name in holding if not planned)
        Path(variables["kubeforge_rollout"]["held"]).write_text("".join(lines))

    monkeypatch.setattr(config_rollout._Rollout, "run_playbook", hold_back)
    monkeypatch.setattr(config_rollout._Rollout, "_complete", lambda *_: frozenset())
    monkeypatch.setattr(config_rollout.rollout, "run", lambda _, waves, *__, **___: planned.extend(waves))
    rollout = config_rollout._Rollout(inventory, states.ClusterState(tmp_path / "state"), print, False, None)
    rollout.apply(selection.Selection(("cp1", "w1", "w2"), None), {})
    assert [wave.machines for wave in planned] == [holding]
