"""A provider neither recreates nor deletes a machine with the only copy of data, unless that is allowed."""

from types import SimpleNamespace

import msgspec
import pytest

from kubeforge import data_loss, errors
from kubeforge.backups import evacuation as datastore
from kubeforge.consent import Consent
from kubeforge.destruction import holdings, losses, machines
from kubeforge.inventory import members
from kubeforge.providers import interface, provisioning
from kubeforge.state import journal
from kubeforge.state import local as states
from kubeforge.volumes import evacuation as copies
from tests.unit.kubeforge.migrations.sites import load_inventory

VOLUME = {
    "metadata": {"name": "db"},
    "spec": {
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": "/data"},
        "nodeAffinity": {
            "required": {
                "nodeSelectorTerms": [
                    {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["w1"]}]}
                ]
            }
        },
    },
}


def ignore(machine, text):
    pass


@pytest.fixture
def site(tmp_path, monkeypatch):
    inventory, state = load_inventory(tmp_path), states.ClusterState(tmp_path / "state")
    states.write_atomic(state.super_admin_kubeconfig, "")
    members.record_members(state, inventory)
    backup = msgspec.structs.replace(inventory.settings.backup, volumes=True)
    settings = msgspec.structs.replace(inventory.settings, provider="libvirt", backup=backup)
    monkeypatch.setattr(provisioning, "with_connections", lambda inventory, state: inventory)
    monkeypatch.setattr(holdings, "read_objects", lambda *_: holdings.Objects(volumes=[VOLUME]))
    monkeypatch.setattr(holdings, "read_directories", lambda *_: {})
    return msgspec.structs.replace(inventory, settings=settings), state


@pytest.mark.parametrize(
    ("action", "is_allowed", "is_ensured"),
    [("replace", False, False), ("replace", True, True), ("update", False, True)],
)
def test_recreation_under_the_same_name_needs_consent(site, action, is_allowed, is_ensured):
    change, calls = interface.Change(action=action, kind="VM", name="w1", machine="w1"), []
    provider = SimpleNamespace(preview=lambda *_: [change], ensure=lambda *_: calls.append("ensure"))
    try:
        machines.ensure(*site, provider, ignore, Consent(data_loss=is_allowed))
    except data_loss.Refused as refusal:
        assert "PersistentVolume db" in refusal.message and "w1 is recreated" in refusal.message
    assert calls == ["ensure"] * is_ensured


@pytest.mark.parametrize(
    ("found", "of_volumes", "expected"),
    [
        pytest.param({"others_have_backups": True}, {}, "", id="others-have-the-backups"),
        pytest.param({}, {}, "no other machine has one", id="only-backups"),
        pytest.param(
            {"others_have_backups": True},
            {"unknown": {"cp1": "no route"}, "unaccounted": ("PVC shop/db",)},
            "the last copies of PVC shop/db",
            id="copies-of-volumes",
        ),
    ],
)
def test_unreachable_control_plane_machine_may_have_the_only_backups(
    site, monkeypatch, found, of_volumes, expected
):
    monkeypatch.setattr(
        datastore, "find_stranded", lambda *_: datastore.Stranded(unreachable=("cp1",), **found)
    )
    monkeypatch.setattr(copies, "assess", lambda *_: copies.Assessment(**of_volumes))
    for fate in ("deleted", "reset"):
        found_losses = machines.assess(*site, [losses.Departure("cp1", fate)]).losses
        assert [(expected in loss.volume, loss.blocks) for loss in found_losses] == (
            [(True, fate == "deleted")] if expected else []
        )


@pytest.mark.parametrize(
    ("is_being_removed", "exists", "is_refused"),
    [(True, False, False), (True, True, True), (False, False, True)],
)
def test_machine_that_an_interrupted_removal_has_deleted_has_no_backups_to_lose(
    site, monkeypatch, is_being_removed, exists, is_refused
):
    found = [interface.MachineState(name="cp1", address="192.0.2.11", running=False)] * exists
    monkeypatch.setattr(provisioning, "provider", lambda *_: SimpleNamespace(describe=lambda: found))
    monkeypatch.setattr(datastore, "find_stranded", lambda *_: datastore.Stranded())
    monkeypatch.setattr(copies, "assess", lambda *_: copies.Assessment(unknown={"cp1": "no route"}))
    journal.record_removal(site[1], ["cp1"] * is_being_removed)
    verdict = machines.assess(*site, [losses.Departure("cp1", "deleted")])
    assert any(loss.blocks for loss in verdict.losses) == is_refused


def test_copies_that_cannot_be_moved_keep_their_machine(site, monkeypatch):
    def fail(*_):
        raise errors.ConvergeError("cp2 lacks space", hint="free some space")

    stranded = copies.Stranded(machine="cp1", title="PVC shop/db", volume="pvc-1", count=1)
    monkeypatch.setattr(datastore, "find_stranded", lambda *_: datastore.Stranded())
    monkeypatch.setattr(copies, "assess", lambda *_: copies.Assessment(stranded=(stranded,)))
    monkeypatch.setattr(copies, "move", fail)
    departures = [losses.Departure("cp1", "deleted")]
    assert "the copies of PVC shop/db on cp1 move" in machines.assess(*site, departures).notes[0]
    with pytest.raises(data_loss.Refused, match="cp2 lacks space") as refusal:
        machines.clear(*site, departures, ignore, Consent(data_loss=False))
    assert refusal.value.hint.index("free some space") < refusal.value.hint.index(data_loss.FLAG)
    assert "data is lost" in machines.clear(*site, departures, ignore, Consent(data_loss=True)).warnings[0]
