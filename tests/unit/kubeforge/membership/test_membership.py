"""Which machines are removed, in which order, and which removals the cluster would not survive."""

from pathlib import Path

import msgspec
import pytest

from kubeforge import consent, errors
from kubeforge.commands import decision, observation, up
from kubeforge.consent import Consent
from kubeforge.inventory import members, model
from kubeforge.membership import quorum_check, removal_plan
from kubeforge.state import local as states
from kubeforge.workloads import drain
from tests.unit.kubeforge.membership.inventories import inventory


def plan_from_records(wanted, state):
    request = observation.Request(now=None, steps=up.STEPS)
    return decision.decide(wanted, observation.observe_records(wanted, state, request))


def members_of(before: model.Inventory) -> dict[str, members.Member]:
    return {machine.name: members.from_machine(before, machine) for machine in before.machines}


def names(selected: tuple[members.Member, ...]) -> list[str]:
    return [member.name for member in selected]


@pytest.mark.parametrize(
    ("before", "after", "first", "last"),
    [
        pytest.param("c1 w1 w2", "c1 w1 w2", [], [], id="nothing-changed"),
        pytest.param("c1 w1 w2", "c1 w1", ["w2"], [], id="a-worker-left"),
        pytest.param("c1 w1 w2", "c1 w1 w3", [], ["w2"], id="a-new-worker-takes-its-pods"),
        pytest.param("c1 c2 c3", "c1", ["c2", "c3"], [], id="three-to-one"),
        pytest.param("c1 c2 c3 w1", "c1 c2 c4 w1", ["c3"], [], id="a-member-is-replaced"),
        pytest.param(
            "c1 w1 w2 w3", "c1 w1:control_plane w2:control_plane w3", ["w1", "w2"], [], id="promoted"
        ),
        pytest.param("c1 c2 c3", "c1 c2:workers c3:workers", ["c2", "c3"], [], id="demoted"),
    ],
)
def test_removed_machines_and_those_with_changed_roles_leave_cluster(
    tmp_path: Path, before: str, after: str, first: list[str], last: list[str]
) -> None:
    old = members_of(inventory(tmp_path, *before.split()))
    phases = removal_plan.split_before_and_after_converge(inventory(tmp_path, *after.split()), old)
    assert (names(phases[0]), names(phases[1])) == (first, last)


def test_in_cloud_only_control_plane_members_are_removed_first(tmp_path: Path) -> None:
    """Workers get their replacements first, which the provider handles."""
    old = members_of(inventory(tmp_path, "c1", "c2", "c3", "w1", "w2"))
    after = inventory(tmp_path, "c1", "w1")
    settings = msgspec.structs.replace(after.settings, provider="gcp")
    now = msgspec.structs.replace(after, settings=settings)
    assert names(removal_plan.find_removals(now, old).all_members) == ["c2", "c3"]


def test_machine_with_a_new_address_rejoins_only_if_it_is_a_new_machine(tmp_path: Path) -> None:
    old = members_of(inventory(tmp_path, "c1", "w1"))
    moved = inventory(tmp_path, "c1", "w1", addresses={"c1": 7, "w1": 8})
    assert not removal_plan.find_removals(moved, old)
    assert names(removal_plan.find_removals(moved, old, {"w1"}).changed) == ["w1"]
    assert names(removal_plan.find_moves(moved, old, {"w1"})) == ["c1"]
    assert "the machine at 10.0.0.8 is a new one" in removal_plan.describe_removal(old["w1"], moved)


def test_members_that_were_lost_together_can_be_replaced_together(tmp_path: Path) -> None:
    """As after `recover-etcd`, when there is no machine at their previous addresses to revert to."""
    old = members_of(inventory(tmp_path, "c1", "c2", "c3"))
    new = inventory(tmp_path, "c1", "c2", "c3", addresses={"c1": 6, "c2": 7, "c3": 8})
    assert "every machine with" in removal_plan.removal_problems(new, old, {"c1", "c2", "c3"})[0]
    new = inventory(tmp_path, "c1", "c2", "c3", addresses={"c2": 7, "c3": 8})
    assert removal_plan.removal_problems(new, old, {"c2", "c3"}) == []
    assert names(removal_plan.split_before_and_after_converge(new, old, {"c2", "c3"})[0]) == ["c2", "c3"]


def test_a_role_change_is_confirmed_although_a_new_address_may_still_rule_it_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If c3 turns out to be a new machine, the run goes ahead and wipes w1."""
    monkeypatch.setattr(drain, "list_node_members", lambda state: {})
    state = states.ClusterState(tmp_path / "state")
    members.record_members(state, inventory(tmp_path, "c1", "c2", "c3", "w1"))
    new = inventory(tmp_path, "c1", "c3", "w1:control_plane", addresses={"c3": 8})
    assert not removal_plan.removal_problems(new, members.read(state), {"c3"})
    with pytest.raises(errors.ConfigError, match="w1 leaves and rejoins"):
        consent.require(plan_from_records(new, state).refusals, Consent())


@pytest.mark.parametrize(
    ("before", "after", "problem"),
    [
        pytest.param(
            "c1 c2 c3", "c4 c5 c6", "every machine with the cluster's data", id="all-replaced-at-once"
        ),
        pytest.param("c1 w1", "w1:control_plane", "every machine with the cluster's data", id="the-only-one"),
        pytest.param(
            "c1 c2 c3 w1",
            "c1 c2:workers c3:workers w1",
            "only one control-plane machine at a time",
            id="two-demoted",
        ),
        pytest.param("c1 c2 c3", "c1 c2 c3 e9", "etcd cannot move", id="etcd-elsewhere"),
    ],
)
def test_membership_changes_that_would_lose_data_are_rejected(
    tmp_path: Path, before: str, after: str, problem: str
) -> None:
    old = members_of(inventory(tmp_path, *before.split()))
    assert problem in "\n".join(removal_plan.removal_problems(inventory(tmp_path, *after.split()), old))


def test_renamed_machine_is_detected_by_its_address(tmp_path: Path) -> None:
    old = members_of(inventory(tmp_path, "c1", "w1", addresses={"w1": 9}))
    renamed = inventory(tmp_path, "c1", "w2", addresses={"w2": 9})
    (problem,) = removal_plan.removal_problems(renamed, old)
    assert problem.startswith("w2: its address belongs to w1") and problem.endswith("kubeforge remove w1")


@pytest.mark.parametrize(
    ("healthy", "name", "problem"),
    [
        pytest.param({"a": 1, "b": 1, "c": 1}, "c", "", id="healthy"),
        pytest.param({"a": 1, "b": 1, "c": 0}, "c", "", id="the-dead-one"),
        pytest.param({"a": 1, "b": 1, "c": 0}, "b", "without b etcd would have no", id="a-live-one"),
        pytest.param({"a": 1, "b": 0, "c": 0}, "c", "no quorum: 1 of 3", id="no-quorum"),
        pytest.param({"a": 1, "b": 1}, "b", "", id="two-to-one"),
        pytest.param({"a": 1}, "a", "only etcd member", id="the-last"),
    ],
)
def test_etcd_member_removal_requires_quorum_before_and_after(
    healthy: dict[str, int], name: str, problem: str
) -> None:
    etcd_members = [
        quorum_check.EtcdMember(id=member_name, name=member_name, healthy=bool(is_healthy))
        for member_name, is_healthy in healthy.items()
    ]
    message = quorum_check.quorum_problem(etcd_members, name)
    assert problem in message and bool(problem) == bool(message)


def test_unhealthy_etcd_members_are_removed_first(tmp_path: Path) -> None:
    """With c3 dead, c2 cannot be removed first, because c1 would have no quorum."""
    leaving = members_of(inventory(tmp_path, "c1", "c2", "c3"))
    del leaving["c1"]
    etcd_members = [
        quorum_check.EtcdMember(id=member_name, name=member_name, healthy=member_name != "c3")
        for member_name in ("c1", "c2", "c3")
    ]
    for member in quorum_check.sort_unhealthy_first(leaving.values(), etcd_members):
        assert not quorum_check.quorum_problem(etcd_members, member.name)
        etcd_members = [entry for entry in etcd_members if entry.name != member.name]
    assert [entry.name for entry in etcd_members] == ["c1"]


def test_cluster_members_stay_in_state_until_removed(tmp_path: Path) -> None:
    state = states.ClusterState(tmp_path / "state")
    assert members.read(state) == {}
    members.record_members(state, inventory(tmp_path, "c1", "w1", "w2"))
    members.record_members(state, inventory(tmp_path, "c1", "w1"))
    assert list(members.read(state)) == ["c1", "w1", "w2"]
    members.remove_members(state, ["w2"])
    assert list(members.read(state)) == ["c1", "w1"]


def test_plan_lists_machines_that_leave_cluster(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(observation.drain, "list_node_members", lambda _: {})
    state = states.ClusterState(tmp_path / "state")
    members.record_members(state, inventory(tmp_path, "c1", "w1", "w2"))
    (item,) = [
        it for it in plan_from_records(inventory(tmp_path, "c1", "w1"), state).cluster if it.kind == "machine"
    ]
    assert item.text == "w2 leaves the cluster: it is no longer in the inventory"


def test_sole_etcd_member_cannot_change_address_while_others_join(tmp_path: Path) -> None:
    old = members_of(inventory(tmp_path, "c1"))
    assert not removal_plan.removal_problems(inventory(tmp_path, "c1", addresses={"c1": 7}), old)
    grown = inventory(tmp_path, "c1", "c2", "c3", addresses={"c1": 7}, api={"vip": "192.0.2.9"})
    assert "with the new address first" in removal_plan.removal_problems(grown, old)[0]


def test_etcd_learner_does_not_count_toward_quorum():
    etcd_members = [
        quorum_check.EtcdMember(id="1", name="cp1", healthy=True),
        quorum_check.EtcdMember(id="2", name="cp2", healthy=False, is_learner=True),
    ]
    assert not quorum_check.quorum_problem(etcd_members, "cp2")
    assert "only etcd member" in quorum_check.quorum_problem(etcd_members, "cp1")
