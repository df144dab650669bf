"""Which removals are planned, explained and refused, by `up` and by `watch`."""

import msgspec
import pytest

from kubeforge.inventory import clouds, load, members, pool_sizes
from kubeforge.membership import quorum_check, removal_plan
from kubeforge.state import local as states
from kubeforge.watch import removal_guard
from tests.unit.kubeforge import inventories

GROUPS = {"c": "control_plane", "w": "workers", "e": "etcd"}


@pytest.fixture
def inventory(tmp_path):
    def build(text):
        """`c1` is a control-plane machine, `c1:w` is a worker instead, and `c1@9` has another address."""
        hosts = {}
        for word in text.split():
            word, _, address = word.partition("@")
            name, _, group = word.partition(":")
            address = address or f"{'cwe'.index(name[0]) + 1}{name[1]}"
            entry = f"{name}: {{ansible_host: 192.0.2.{address}}}"
            hosts.setdefault(GROUPS[group or name[0]], []).append(entry)
        groups = "".join(f"{group}: {{hosts: {{{', '.join(lines)}}}}}\n" for group, lines in hosts.items())
        return load.load(inventories.write(tmp_path, "api: {host: api.example}", groups))

    return build


@pytest.fixture
def in_cloud(monkeypatch):
    return lambda: monkeypatch.setattr(clouds, "is_cloud_provider", lambda _: True)


def members_of(inventory, own=()):
    return {
        machine.name: msgspec.structs.replace(
            members.from_machine(inventory, machine), own=machine.name in own
        )
        for machine in inventory.machines
    }


def state_with(directory, inventory):
    state = states.ClusterState(directory / "state")
    state.members_file.parent.mkdir(parents=True, exist_ok=True)
    state.members_file.write_bytes(msgspec.json.encode(list(members_of(inventory).values())))
    return state


@pytest.mark.parametrize(
    ("after", "differences"),
    [
        ("c1 c2 c3 w1", []),
        ("c1 c2 c3", ["w1 leaves the cluster: it is no longer in the inventory"]),
        ("c1 c2 c3 w1@9", ["w1 moves from 192.0.2.21 to 192.0.2.9, and keeps its data"]),
        ("c1 c2@9 c3 w1", ["c2 moves from 192.0.2.12 to 192.0.2.9, and keeps its data"]),
        (
            "c1 c2:w c3 c4 w1",
            [
                "c2 leaves and rejoins: its role changed from control_plane, etcd to workers",
                "c4 is in the inventory but not in the cluster",
            ],
        ),
        ("c1 c2 c3 w1 w2", ["w2 is in the inventory but not in the cluster"]),
    ],
)
def test_each_difference_from_the_inventory_is_explained(inventory, after, differences):
    current, desired = members_of(inventory("c1 c2 c3 w1")), inventory(after)
    lines = removal_plan.membership_differences(desired, current, [*current, *members_of(desired), "x"])
    assert [line.partition(";")[0] for line in lines] == [
        *differences,
        "x is a node that KubeForge did not add",
    ]
    assert bool(removal_plan.find_removals(desired, current)) == ("leaves" in "".join(differences))


def test_in_a_cloud_only_the_users_machines_and_the_control_plane_are_removed(inventory, in_cloud):
    current, desired = (
        members_of(inventory("c1 c2 c3 w1 w2 w3 w4"), ["w2", "w4"]),
        inventory("c1 c3 c4 w3@8 w4@9"),
    )
    in_cloud()
    removed = removal_plan.find_removals(desired, current).all_members
    assert [(member.name, removal_plan.describe_removal(member, desired)) for member in removed] == [
        ("c2", "leaves the cluster: the settings no longer include it"),
        ("w2", "leaves the cluster: it is no longer in the inventory"),
    ]
    assert [member.name for member in removal_plan.find_moves(desired, current)] == ["w4"]
    assert not list(removal_plan.membership_differences(desired, current, ["x"]))


@pytest.mark.parametrize(
    ("before", "after", "problems"),
    [
        ("", "c1", []),
        ("c1 w1", "c1@9 w1@8", []),
        ("c1 w1", "c1 c2 c3 w1", []),
        ("c1 w1", "c2 c3 c4 w1", ["c1: every machine"]),
        ("c1 w1", "c1:w@9 c2 c3 c4", ["c1: every machine"]),
        ("c1 w1", "c1@9 c2 c3", ["c1: the only machine"]),
        ("c1 c2 c3", "c1 c2 c3@9", []),
        ("c1 c2 c3", "c1 c2 c3:w c4", []),
        ("c1 c2 c3", "c1@7 c2@8 c3@9", []),
        ("c1 c2 c3", "c1@7 c2@8 c4", []),
        ("c1 c2 c3", "c1@7 c2 c3:w c4", ["c3: its role cannot"]),
        ("c1 c2 c3 w1", "c1 c2 c3:w c4 w1@9", []),
        (
            "c1 c2 c3",
            "c1 c2 c3 e1",
            ["c1, c2, c3: every", "c1, c2, c3: only one", "c1: st", "c2: st", "c3: st"],
        ),
        ("c1 e1", "c2 e1", []),
        ("c1 e1", "c1 e2", ["e1: every machine"]),
        ("c1 w1", "c1 w2@21", ["w2: its address belongs to w1"]),
        ("c1 w1 w2", "c1 w2@21", []),
    ],
)
def test_only_unsafe_removals_are_rejected(inventory, before, after, problems):
    lines = removal_plan.removal_problems(inventory(after), members_of(inventory(before)) if before else {})
    assert len(lines) == len(problems) and all(map(str.startswith, lines, problems)), lines


@pytest.mark.parametrize(
    ("after", "first", "last"),
    [
        pytest.param("c1 c2 c4 w1@9", ["c3"], ["w2"], id="pods-need-the-moved-worker"),
        pytest.param("c1@9 c2 c4 w1", [], ["c3", "w2"], id="a-drain-needs-the-api"),
    ],
)
@pytest.mark.parametrize("was_interrupted", [False, True])
def test_removals_wait_for_the_machines_that_move(tmp_path, inventory, after, first, last, was_interrupted):
    state, desired = state_with(tmp_path, inventory("c1 c2 c3 w1 w2")), inventory(after)
    moving = [member.name for member in removal_plan.find_moves(desired, members.read(state))]
    if was_interrupted:
        members.record_moves(state, desired, moving)
        members.record_members(state, desired)
    phases = removal_plan.split_before_and_after_converge(desired, members.read(state))
    assert [[member.name for member in phase] for phase in phases] == [first, last]
    members.record_moves(state, desired, moving)
    members.finish_moves(state, moving)
    assert not removal_plan.find_moves(desired, members.read(state))


def test_quorum_problem_names_the_unavailable_member():
    etcd = [quorum_check.EtcdMember(id=name, name=name, healthy=name != "c") for name in "abc"]
    assert quorum_check.quorum_problem(etcd, "a").endswith("no quorum, because c is unavailable")


@pytest.mark.parametrize(
    ("after", "is_cloud", "refusal"),
    [
        ("c1 w1 w2 w3", False, ""),
        ("c1 w1", False, ""),
        ("c1", False, "w1, w2, w3: most machines were removed from the inventory;"),
        ("c1 w4 w5 w6", False, "w1, w2, w3: most machines were removed from the inventory;"),
        ("c1 w1@7 w2@8 w3@9", False, ""),
        (
            "c1 w1:c w2:c",
            False,
            "w1, w2, w3: most machines were removed from the inventory or have to rejoin;",
        ),
        ("c1 w4 w5 w6", True, ""),
        ("c1", True, "w1, w2, w3: most machines were removed from the inventory;"),
    ],
)
def test_watch_refuses_to_remove_most_machines(tmp_path, inventory, in_cloud, after, is_cloud, refusal):
    state, desired = state_with(tmp_path, inventory("c1 w1 w2 w3")), inventory(after)
    if is_cloud:
        in_cloud()
    assert removal_guard.refusal(desired, state).partition(" if that")[0] == refusal


def test_watch_does_not_count_machines_that_the_autoscaler_removed(tmp_path, inventory):
    state = state_with(tmp_path, inventory("c1 w1 w2 w3"))
    pool_sizes.write(state, {"pool": pool_sizes.PoolSize(asked=3, count=0, without=("w1", "w2", "w3"))})
    assert removal_guard.refusal(inventory("c1"), state) == ""


def test_watch_can_revert_a_run_that_added_most_machines(tmp_path, inventory):
    state = state_with(tmp_path, inventory("c1"))
    for grown in ("c1 w1 w2", "c1 w3 w4"):
        removal_guard.record_new_machines(inventory(grown), state)
    state_with(tmp_path, inventory("c1 w1 w2 w3 w4"))
    assert removal_guard.refusal(inventory("c1"), state) == ""
