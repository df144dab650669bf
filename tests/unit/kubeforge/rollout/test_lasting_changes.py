"""A rollback is refused if it would bring back addresses or networks that the cluster has left."""

import pytest

from kubeforge import errors
from kubeforge.inventory import load, model
from kubeforge.preflight import facts
from kubeforge.rollout import lasting_changes, rollback
from kubeforge.software.bundle import release
from kubeforge.state import local as states
from tests.unit.kubeforge import inventories

OLD, NEW, NEXT = "0.7.0+00000000", "0.8.0+11111111", "0.9.0+22222222"
MIGRATION = model.Migration(kind="pod_cidr", phase="move", step="move", other={})


@pytest.fixture
def roll_back_after(tmp_path, monkeypatch):
    def roll_back(*, migration=None, moving=(), pod_cidr="10.128.0.0/16", former=OLD, now=NEW, to=OLD):
        groups = inventories.host_group_yaml("control_plane", "192.0.2.11")
        inventory = load.load(inventories.write(tmp_path, f"pod_cidr: {pod_cidr}", groups))
        inventory, state = (
            inventory.derive(migration=migration),
            states.ClusterState(tmp_path),
        )
        fact = facts.Facts(former=former, flags={"cluster-cidr": "10.128.0.0/16"})
        monkeypatch.setattr(release, "release_name", lambda: NEW)
        lasting_changes.record(inventory, state, {inventory.machines[0].name: fact}, moving)
        monkeypatch.setattr(release, "release_name", lambda: now)
        rollback.refuse_unsupported(state, rollback.Rollback(now=now, to=to, waves=()))

    return roll_back


@pytest.mark.parametrize(
    ("change", "subject"),
    [
        ({"migration": MIGRATION}, "the cluster's pod_cidr"),
        ({"moving": ("w1",)}, "the address of w1"),
        (
            {"pod_cidr": "'10.128.0.0/16,fd00:10::/56'\nservice_cidr: '10.96.0.0/16,fd00:96::/112'"},
            "IP",
        ),
    ],
)
def test_rollback_is_refused_after_a_lasting_change(roll_back_after, change, subject):
    with pytest.raises(errors.StateError, match=subject) as refused:
        roll_back_after(**change)
    assert OLD in refused.value.hint


def test_rollback_goes_ahead_if_the_saved_release_has_the_present_values(roll_back_after):
    roll_back_after()
    roll_back_after(migration=MIGRATION, former="")
    roll_back_after(migration=MIGRATION, now=NEXT, to=NEW)
    roll_back_after(now="0.10.0+33333333", to=NEXT)
