"""When a move may restart etcd from the data of one member."""

import pytest

from kubeforge import errors, progress
from kubeforge.inventory import members
from kubeforge.operations.membership import etcd_peers
from kubeforge.stages.preflight import facts
from kubeforge.state import local as states
from kubeforge.workflows import address_changes
from kubeforge.workflows.context import Context, Outcome
from tests.unit.kubeforge.operations.membership.test_membership import inventory
from tests.unit.kubeforge.operations.membership.test_recognition import NOW


@pytest.mark.parametrize(("holders", "recovers"), [("c1", False), ("c1 c2", True)])
def test_a_minority_of_the_data_is_not_taken_for_the_newest(tmp_path, monkeypatch, holders, recovers):
    """The other members' disks may only be unmounted, and have writes that this one has missed."""
    cluster, state = inventory(tmp_path, "c1", "c2", "c3"), states.ClusterState(tmp_path / "state")
    members.record_members(state, cluster)
    found = {
        name: facts.parse(
            "own_units=/etc/systemd/system/etcd.service\n"
            + "settings=etcd /var/lib/etcd\n" * (name in holders)
        )
        for name in ("c1", "c2", "c3")
    }
    calls = []

    def call(self, machine, program, params):
        calls.append(params.get("operation", program))
        return {"has_quorum": "etcd_recover" in calls, "commit": 1, "data": "", "voters": list(found)}

    monkeypatch.setattr(etcd_peers.Peers, "_call", call)
    monkeypatch.setattr(etcd_peers.Peers, "_configure", lambda self, machine: None)
    monkeypatch.setattr(etcd_peers, "QUORUM_SECONDS", 0)
    context = Context(state=state, reporter=progress.SilentReporter(), now=NOW)
    peers = address_changes._peers(context, Outcome(inventory=cluster, facts=found))
    if recovers:
        assert peers.move(found, lambda: calls.append("stop")) and "etcd_recover" in calls
    else:
        with pytest.raises(errors.VerifyError, match="only 1 of its 3 members with their data"):
            peers.move(found, lambda: calls.append("stop"))
        assert "stop" not in calls
