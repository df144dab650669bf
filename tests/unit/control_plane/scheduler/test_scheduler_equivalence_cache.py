"""The fast path makes the same decisions as the full one, whatever happened in between."""

import random
from typing import Any

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st

from control_plane.scheduler.config import profile_settings
from control_plane.scheduler.config_schema import PluginConfig, Profile
from control_plane.scheduler.equivalence_cache import Placer
from control_plane.scheduler.filters import View, run_filters
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.plugins import ProfileSettings
from control_plane.scheduler.pod_info import PodInfo, parse, slim_pod
from control_plane.scheduler.scores import best_scoring_row, run_scores
from tests.unit.control_plane.scheduler.random_objects import make_node, make_pod

PROFILES = (
    Profile(),
    Profile(
        plugin_config=[
            PluginConfig("NodeResourcesFit", {"scoringStrategy": {"type": "MostAllocated"}}),
            PluginConfig(
                "NodeResourcesBalancedAllocation",
                {"resources": [{"name": "cpu"}, {"name": "memory"}, {"name": "example.com/gpu"}]},
            ),
        ]
    ),
)


def reference_placement(view: View, info: PodInfo, profile: ProfileSettings) -> int:
    """Runs all filters and scores on all nodes, and returns the first of the best nodes."""
    result = run_filters(view, info, profile.filters)
    if not result.fits.any():
        return -1
    expected = view.table.row_by_node_name.get(info.nominated_node, -1)
    if expected >= 0 and result.fits[expected]:
        return expected
    return best_scoring_row(run_scores(view, info, result.fits, profile.scores), lambda rows: int(rows[0]))


def random_node(rng: random.Random, number: int) -> dict[str, Any]:
    node = make_node(rng, number)
    names = [{"names": [f"{name}:latest"], "sizeBytes": rng.randrange(1 << 31)} for name in "xy"]
    node["status"]["images"] = rng.sample(names, rng.randrange(3))
    return node


def random_pod(rng: random.Random, number: int) -> dict[str, Any]:
    """Half of the pods are alike and have small requests, like replicas of one workload."""
    pod = make_pod(rng, number)
    if rng.random() < 0.5:
        requests = {"cpu": "100m", "memory": "128Mi"}
        container = {"name": "c", "image": rng.choice("xy"), "resources": {"requests": requests}}
        pod["spec"] = {"containers": [container]}
    if rng.random() < 0.1:
        pod["status"] = {"nominatedNodeName": f"n{rng.randrange(12)}"}
    return pod


@settings(max_examples=15, deadline=None)
@given(seed=st.integers(0, 10_000_000))
def test_fast_placer_matches_full_filtering_and_scoring(seed: int) -> None:
    rng = random.Random(seed)
    table = NodeTable()
    resolved = profile_settings(rng.choice(PROFILES))
    view = View(table, lambda _: {}, arguments=resolved.arguments)
    placer = Placer(view, resolved)
    table.max_change_log_length = rng.choice([3, 1000])
    for number in range(rng.randrange(1, 12)):
        table.set_node(random_node(rng, number))
    kinds = [random_pod(rng, number) for number in range(6)]
    placed: list[str] = []
    for number in range(40):
        event = rng.random()
        if event < 0.08:
            table.set_node(random_node(rng, rng.randrange(12)))
        elif event < 0.12:
            table.remove_node(f"n{rng.randrange(12)}")
        elif event < 0.3 and placed:
            table.remove_pod(placed.pop(rng.randrange(len(placed))))
        body = msgspec.json.decode(msgspec.json.encode(rng.choice(kinds)))
        body["metadata"] |= {"name": f"new-{number}", "uid": f"new-{number}"}
        info = parse(slim_pod(body))
        row = placer.select_node(info, lambda rows: int(rows[0]))
        assert row == reference_placement(view, info, resolved)
        if row >= 0:
            table.add_pod(info, table.node_names[row])
            placed.append(info.uid)


def test_placer_sees_resource_newly_added_to_node() -> None:
    table = NodeTable()
    profile = profile_settings(Profile())
    placer = Placer(View(table, lambda _: {}), profile)
    allocatable = {"cpu": "4", "memory": "8Gi", "pods": "10"}
    for name in ("n1", "n2"):
        table.set_node({"metadata": {"name": name}, "status": {"allocatable": allocatable}})
    container = {"name": "c", "resources": {"requests": {"example.com/new": "1"}}}
    info = parse({"metadata": {"name": "p", "uid": "p"}, "spec": {"containers": [container]}})
    idle = parse({"metadata": {"name": "q", "uid": "q"}, "spec": {"containers": []}})
    for _ in range(2):
        assert placer.select_node(info, lambda rows: int(rows[0])) == -1
        table.add_pod(idle, "n2")
        table.remove_pod("q")
    grown = {**allocatable, "example.com/new": "1"}
    table.set_node({"metadata": {"name": "n2"}, "status": {"allocatable": grown}})
    assert placer.select_node(info, lambda rows: int(rows[0])) == table.row_by_node_name["n2"]
