"""When and how a move restarts etcd from the data of one member."""

import datetime

import pytest

from kubeforge import errors, progress
from kubeforge.change.step import Context
from kubeforge.commands.results import Machines
from kubeforge.commands.steps import moves
from kubeforge.inventory import members
from kubeforge.membership import etcd_peers
from kubeforge.pki import issuing as pki
from kubeforge.preflight import facts
from kubeforge.state import local as states
from tests.unit.kubeforge.membership.inventories import inventory

NOW = datetime.datetime.now(datetime.UTC)
NAMES = ("c1", "c2", "c3")


@pytest.fixture
def calls(monkeypatch):
    """The steps on the machines, which have no quorum until one has become a cluster of its own."""
    steps = []

    def call(self, machine, program, params):
        steps.append((machine.name, params.get("operation", program), params))
        has_quorum = any(step == "etcd_recover" for _, step, _ in steps)
        return {"has_quorum": has_quorum, "commit": 1, "data": "", "voters": NAMES}

    monkeypatch.setattr(etcd_peers.Peers, "_call", call)
    monkeypatch.setattr(etcd_peers, "QUORUM_SECONDS", 0)
    return steps


def peers(directory, holders):
    cluster, state = inventory(directory, *NAMES), states.ClusterState(directory / "state")
    pki.run(cluster, state, NOW)
    members.record_members(state, cluster)
    unit, data = "own_units=/etc/systemd/system/etcd.service\n", "settings=etcd /var/lib/etcd\n"
    found = {name: facts.parse(unit + data * (name in holders)) for name in NAMES}
    context = Context(state=state, reporter=progress.SilentReporter(), now=NOW)
    return moves._peers(context, Machines(cluster, found))


def test_a_minority_of_the_data_is_not_taken_for_the_newest(tmp_path, calls):
    """The other members' disks may only be unmounted, and have writes that this one has missed."""
    with pytest.raises(errors.VerifyError, match="only 1 of its 3 members with their data"):
        peers(tmp_path, ["c1"]).move(NAMES, lambda: pytest.fail("the API servers were stopped"))
    assert {step for _, step, _ in calls} == {"configure", "probe"}


def test_a_member_that_stays_gets_current_certificates_before_etcd_restarts(tmp_path, calls):
    """They may have expired while the machines were off, and the rollout that renews them comes later."""
    assert peers(tmp_path, ["c1", "c2"]).move(["c2", "c3"], lambda: None)
    steps = [(step, params) for name, step, params in calls if name == "c1" and step != "probe"]
    assert [step for step, _ in steps[:3]] == ["stop", "configure", "etcd_recover"]
    assert "peer.crt" in steps[1][1]["files"] and "address" not in steps[1][1]
