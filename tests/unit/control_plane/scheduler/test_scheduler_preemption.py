"""Which pods would be preempted."""

import random
from typing import Any

import pytest

from control_plane.scheduler import preemption, preemption_dry_run
from control_plane.scheduler.filters import FilterResult, View, run_filters
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.nominations import Nominations, filter_with_nominated_pods
from control_plane.scheduler.plugins import FILTERS
from control_plane.scheduler.pod_info import PodInfo, parse, slim_pod
from tests.support import builders

NO_VICTIMS = "No preemption victims found for incoming pod"
NOT_HELPFUL = "Preemption is not helpful for scheduling"


def pod(name: str, priority: int, cpu: str = "1", started: str = "", **extra: Any) -> PodInfo:
    spec = {"priority": priority, **extra.pop("spec", {})}
    status = {"startTime": started} if started else {}
    return parse(builders.pod(name, "d", name, metadata=extra, requests={"cpu": cpu}, status=status, **spec))


@pytest.fixture
def view() -> View:
    """Two nodes with two CPUs each."""
    table = NodeTable()
    for name in ("n1", "n2"):
        allocatable = {"cpu": "2", "memory": "1Gi", "pods": "10"}
        labels = {"kubernetes.io/hostname": name}
        table.set_node({"metadata": {"name": name, "labels": labels}, "status": {"allocatable": allocatable}})
    return View(table, lambda _: {})


def find_candidates(
    view: View, info: PodInfo, *pdbs: preemption.PdbState, **extra: Any
) -> preemption.SearchResult:
    result = filter_with_nominated_pods(view, info, FILTERS, extra.get("rivals", ()))
    assert not result.fits.any()
    return preemption.find_candidates(view, info, result, FILTERS, pdbs, **extra)


def best_node_and_victims(
    view: View, info: PodInfo, *pdbs: preemption.PdbState, **extra: Any
) -> tuple[str, list[str]]:
    best = preemption.best_candidate(find_candidates(view, info, *pdbs, **extra).candidates)
    return (best.node, [victim.name for victim in best.victims]) if best else ("", [])


def place_pods(view: View, *pods: tuple[PodInfo, str]) -> None:
    for info, node in pods:
        view.table.add_pod(info, node)


def make_pdb(allowed: int, **extra: Any) -> preemption.PdbState:
    body = {
        "metadata": {"namespace": "d"},
        "spec": {"selector": {"matchLabels": {"app": "guarded"}}},
        "status": {"disruptionsAllowed": allowed},
    }
    for key, value in extra.items():
        body[key] |= value
    return preemption.parse_pdbs([body])[0]


GUARDED = {"labels": {"app": "guarded"}}


def test_preemption_evicts_fewest_and_lowest_priority_pods(view: View) -> None:
    place_pods(view, (pod("a", 5), "n1"), (pod("b", 3), "n1"), (pod("c", 9), "n2"), (pod("d", 9), "n2"))
    assert best_node_and_victims(view, pod("new", 10)) == ("n1", ["b"])


def test_preemption_pruning_of_worse_nodes_chooses_same_victims() -> None:
    rng, skipped = random.Random(1), 0
    for _ in range(60):
        view = View(NodeTable(), lambda _: {})
        for node in "abcdefgh":
            allocatable = {"cpu": "4", "pods": "10"}
            view.table.set_node({"metadata": {"name": node}, "status": {"allocatable": allocatable}})
            for number, cpu in enumerate(rng.choice(("1111", "22", "13", "4"))):
                started = rng.choice(("", *(f"2026-01-0{day}T00:00:00Z" for day in "123")))
                labels = rng.choice(({}, GUARDED))
                place_pods(view, (pod(f"{node}{number}", rng.randint(-1, 2), cpu, started, **labels), node))
        new, limit = pod("new", 2, rng.choice("123")), make_pdb(rng.randrange(2))
        full, pruned = (
            find_candidates(view, new, limit, only_best=flag).candidates for flag in (False, True)
        )
        assert preemption.best_candidate(full) == preemption.best_candidate(pruned)
        skipped += len(full) - len(pruned)
    assert skipped > 100


def test_preemption_search_leaves_node_table_unchanged(view: View) -> None:
    term = {"labelSelector": {"matchLabels": {"app": "guarded"}}, "topologyKey": "kubernetes.io/hostname"}
    anti_affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    for number in range(4):
        place_pods(view, (pod(f"p{number}", number, **GUARDED), f"n{number % 2 + 1}"))
    before = {name: column.tolist() for name, column in view.table.requested_resources.items()}
    for spec in ({}, {"affinity": anti_affinity}):
        assert find_candidates(view, pod("new", 10, cpu="2", spec=spec)).candidates
        assert {name: column.tolist() for name, column in view.table.requested_resources.items()} == before
        assert sum(view.table.pod_counts_by_priority.values()) == 4


def test_pods_of_equal_or_higher_priority_are_not_preempted(view: View) -> None:
    for number in range(4):
        place_pods(view, (pod(f"p{number}", 10), f"n{number % 2 + 1}"))
    assert find_candidates(view, pod("new", 10)) == preemption.SearchResult((), {NO_VICTIMS: 2})


def test_preemption_prefers_node_without_pdb_violations(view: View) -> None:
    place_pods(view, (pod("a", 1, cpu="2", **GUARDED), "n1"), (pod("b", 5, cpu="2"), "n2"))
    assert best_node_and_victims(view, pod("new", 10, cpu="2"), make_pdb(0)) == ("n2", ["b"])
    assert best_node_and_victims(view, pod("new", 10, cpu="2")) == ("n1", ["a"])


def test_pdb_does_not_count_already_disrupted_pods_twice(view: View) -> None:
    place_pods(view, (pod("a", 1, cpu="2", **GUARDED), "n1"), (pod("b", 5, cpu="2"), "n2"))
    pdb = make_pdb(0, status={"disruptedPods": {"a": "2026-01-01T00:00:00Z"}})
    assert best_node_and_victims(view, pod("new", 10, cpu="2"), pdb) == ("n1", ["a"])


def test_pdb_with_empty_selector_does_not_affect_preemption(view: View) -> None:
    place_pods(view, (pod("a", 1, cpu="2", **GUARDED), "n1"), (pod("b", 5, cpu="2"), "n2"))
    empty_selector = make_pdb(0, spec={"selector": {}})
    assert best_node_and_victims(view, pod("new", 10, cpu="2"), empty_selector) == ("n1", ["a"])


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        pytest.param([-5, -5], [-5], "n2", id="fewer-pods-of-the-same-negative-priority"),
        pytest.param([-5], [-7], "n2", id="the-lower-negative-priority"),
        pytest.param([-1], [0], "n1", id="negative-before-zero"),
        pytest.param([3, -9], [4], "n1", id="the-highest-victim-counts-first"),
    ],
)
def test_preemption_handles_negative_priorities(
    view: View, first: list[int], second: list[int], expected: str
) -> None:
    for node, priorities in (("n1", first), ("n2", second)):
        for number, priority in enumerate(priorities):
            place_pods(view, (pod(f"{node}-{number}", priority, cpu=f"{2000 // len(priorities)}m"), node))
    assert best_node_and_victims(view, pod("new", 10, cpu="2"))[0] == expected


def test_preemption_tie_picks_most_recently_started_victim(view: View) -> None:
    place_pods(
        view,
        (pod("old", 1, cpu="2", started="2026-01-01T00:00:00Z"), "n1"),
        (pod("young", 1, cpu="2", started="2026-01-02T00:00:00Z"), "n2"),
    )
    assert best_node_and_victims(view, pod("new", 10, cpu="2")) == ("n2", ["young"])
    view.table.remove_pod("young")
    place_pods(view, (pod("a", 1, started="2026-01-03T00:00:00Z"), "n2"), (pod("b", 1), "n2"))
    assert best_node_and_victims(view, pod("new", 10)) == ("n2", ["b"])


def test_preemption_skips_nodes_where_it_cannot_help(view: View) -> None:
    cordoned = {
        "metadata": {"name": "n1"},
        "spec": {"unschedulable": True},
        "status": {"allocatable": {"cpu": "2"}},
    }
    view.table.set_node(cordoned)
    place_pods(view, (pod("low", 1, cpu="2"), "n1"), (pod("high", 50, cpu="2"), "n2"))
    assert find_candidates(view, pod("new", 10, cpu="2")).reasons == {NO_VICTIMS: 1, NOT_HELPFUL: 1}


def test_pod_larger_than_every_node_preempts_nothing(view: View) -> None:
    place_pods(view, (pod("low", 1), "n1"))
    assert find_candidates(view, pod("new", 10, cpu="3")) == preemption.SearchResult((), {NOT_HELPFUL: 2})


def test_failed_preemption_reports_what_would_still_be_insufficient(view: View) -> None:
    place_pods(view, (pod("low", 1), "n1"), (pod("high", 50), "n1"), (pod("full", 50, cpu="2"), "n2"))
    assert find_candidates(view, pod("new", 10, cpu="2")).reasons == {"Insufficient cpu": 1, NO_VICTIMS: 1}


def test_nominated_pods_reserve_capacity_against_equal_priority(view: View) -> None:
    place_pods(view, (pod("a", 1), "n1"), (pod("b", 1), "n1"), (pod("c", 5, cpu="2"), "n2"))
    nominations = Nominations(view.table)
    waiting = pod("waiting", 10)
    nominations.put(waiting, "n1")
    view.table.remove_pod("a")
    for spec in ({}, {"topologySpreadConstraints": [SPREAD]}):
        for priority, expected in ((10, "b"), (11, "")):
            new = pod("new", priority, spec=spec)
            rivals = nominations.equal_or_higher_priority_pods(new)
            assert rivals == ([waiting] if expected else [])
            feasible = filter_with_nominated_pods(view, new, FILTERS, rivals).fits
            assert bool(feasible[view.table.row_by_node_name["n1"]]) is not bool(expected)
            if expected:
                assert best_node_and_victims(view, new, rivals=rivals) == ("n1", [expected])
    assert nominations.lower_priority_pods(pod("strong", 11), "n1") == [waiting]
    place_pods(view, (waiting, "n1"))
    assert nominations.equal_or_higher_priority_pods(pod("new", 10)) == []


SPREAD = {
    "maxSkew": 9,
    "topologyKey": "kubernetes.io/hostname",
    "whenUnsatisfiable": "DoNotSchedule",
    "labelSelector": {"matchLabels": {"app": "any"}},
}


def test_removing_a_terminating_pod_does_not_help_a_spread_constraint(view: View) -> None:
    labels = {"app": "any"}
    leaving = pod("leaving", 1, "0", labels=labels, deletionTimestamp="2026-01-01T00:00:00Z")
    staying = pod("staying", 20, "0", labels=labels)
    place_pods(view, (leaving, "n1"), (staying, "n1"), (pod("small", 1, "2"), "n1"))
    place_pods(view, (pod("large", 20, "2"), "n2"))
    new = pod("new", 10, labels=labels, spec={"topologySpreadConstraints": [{**SPREAD, "maxSkew": 1}]})
    assert best_node_and_victims(view, new) == ("", [])


def test_pod_affinity_is_not_satisfied_by_nominated_pods(view: View) -> None:
    term = {"labelSelector": {"matchLabels": {"app": "guarded"}}, "topologyKey": "kubernetes.io/hostname"}
    affinity = {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    friend = pod("friend", 10, **GUARDED)
    follower = pod("follower", 10, spec={"affinity": affinity})
    friend.nominated_node = "n1"
    assert not filter_with_nominated_pods(view, follower, FILTERS, [friend]).fits.any()
    place_pods(view, (friend, "n1"))
    assert filter_with_nominated_pods(view, follower, FILTERS, []).fits.any()


def ineligibility_reason(view: View, info: PodInfo) -> str:
    return preemption.ineligibility_reason(view, info, run_filters(view, info, FILTERS), FILTERS)


def test_pod_does_not_preempt_again_while_victims_terminate(view: View) -> None:
    condition = {"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}
    body = {
        "metadata": {"name": "v", "uid": "v", "deletionTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"priority": 1, "nodeName": "n1", "containers": []},
        "status": {"conditions": [condition]},
    }
    place_pods(view, (parse(slim_pod(body)), "n1"))
    info = pod("new", 10)
    assert ineligibility_reason(view, info) == ""
    info.nominated_node = "n1"
    assert "terminating pod on the nominated node" in ineligibility_reason(view, info)
    # Whoever leaves for another reason is not its victim.
    place_pods(view, (parse(slim_pod({**body, "status": {}})), "n1"))
    assert ineligibility_reason(view, info) == ""


def test_pod_may_preempt_elsewhere_when_nominated_node_is_unusable(view: View) -> None:
    condition = {"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}
    deleting = {"deletionTimestamp": "2026-01-01T00:00:00Z"}
    victim = pod("victim", 1, **deleting)
    victim.pod["status"] = {"conditions": [condition]}
    place_pods(view, (victim, "n1"))
    info = pod("new", 10)
    info.nominated_node = "n1"
    assert ineligibility_reason(view, info)
    view.table.set_node({"metadata": {"name": "n1"}, "spec": {"unschedulable": True}, "status": {}})
    assert ineligibility_reason(view, info) == ""
    view.table.remove_node("n1")
    assert ineligibility_reason(view, info) == ""


def test_preemption_policy_never_is_not_eligible(view: View) -> None:
    assert "preemptionPolicy=Never" in ineligibility_reason(
        view, pod("new", 10, spec={"preemptionPolicy": "Never"})
    )


@pytest.mark.parametrize("seed", range(40))
def test_dry_run_preemption_matches_removing_pods_from_table(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(seed)
    table = NodeTable()
    for number in range(6):
        allocatable = {"cpu": str(rng.randrange(2, 6)), "memory": "8Gi", "pods": str(rng.randrange(3, 9))}
        labels = {"kubernetes.io/hostname": f"n{number}", "zone": rng.choice("ab")}
        meta = {"name": f"n{number}", "labels": labels}
        table.set_node({"metadata": meta, "status": {"allocatable": allocatable}})
    view = View(table, lambda _: {})

    def random_pod(name: str, priority: int) -> PodInfo:
        ports = [{"hostPort": rng.choice([80, 81])}] if rng.random() < 0.3 else []
        requests = {"cpu": rng.choice(["500m", "1", "2"]), "memory": "1Gi"}
        spec: dict[str, Any] = {
            "containers": [{"name": "c", "ports": ports, "resources": {"requests": requests}}]
        }
        selector = {"labelSelector": {"matchLabels": {"app": rng.choice("pq")}}}
        if rng.random() < 0.3:
            term = {**selector, "topologyKey": rng.choice(["zone", "kubernetes.io/hostname"])}
            kind = rng.choice(["podAffinity", "podAntiAffinity"])
            spec["affinity"] = {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
        if rng.random() < 0.2:
            spec["topologySpreadConstraints"] = [{**SPREAD, **selector, "maxSkew": 1, "topologyKey": "zone"}]
        return pod(name, priority, labels={"app": rng.choice("pq")}, spec=spec)

    for number in range(40):
        info, node = random_pod(f"p{number}", rng.randrange(-3, 12)), f"n{rng.randrange(6)}"
        if run_filters(view, info, FILTERS).fits[table.row_by_node_name[node]]:
            table.add_pod(info, node)
    new, rival = random_pod("new", 10), random_pod("rival", 10)
    rival.nominated_node = "n1"
    result: FilterResult = filter_with_nominated_pods(view, new, FILTERS, [rival])
    dry_run = preemption.find_candidates(view, new, result, FILTERS, [], rivals=[rival])
    monkeypatch.setattr(preemption_dry_run.DryRun, "matters", lambda *_: True)
    assert preemption.find_candidates(view, new, result, FILTERS, [], rivals=[rival]) == dry_run
    for candidate in dry_run.candidates:
        for victim in candidate.victims:
            table.remove_pod(victim.uid)
        assert filter_with_nominated_pods(view, new, FILTERS, [rival]).fits[
            table.row_by_node_name[candidate.node]
        ]
        for victim in candidate.victims:
            table.add_pod(victim, candidate.node)


@pytest.mark.parametrize(
    ("labels", "changes", "violating"),
    [
        (GUARDED, {}, {"b"}),
        ({}, {}, set()),
        ({"labels": {"app": "other"}}, {}, set()),
        (GUARDED, {"metadata": {"namespace": "other"}}, set()),
        (GUARDED, {"spec": {"selector": {}}}, set()),
        (GUARDED, {"status": {"disruptedPods": {"a": "now"}}}, set()),
    ],
)
def test_pdb_is_charged_only_for_its_own_undisrupted_pods(labels, changes, violating):
    pods = [pod(name, 0, **labels) for name in "ab"]
    assert preemption.pods_violating_pdbs(pods, [make_pdb(1, **changes)]) == violating
