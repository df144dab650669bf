"""The effect of plugin arguments, compared with a simple implementation of upstream's formulas."""

import math
import random
from typing import Any

import msgspec
import pytest

from control_plane.scheduler import preemption
from control_plane.scheduler.filters import View, run_filters
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.plugin_arguments import KINDS, Arguments, ScoringStrategy, Shape, ShapePoint
from control_plane.scheduler.plugins import FILTERS, SCORES
from control_plane.scheduler.pod_info import PodInfo, parse
from control_plane.scheduler.resource_scores import (
    score_balanced_allocation,
    score_curve,
    score_node_resources_fit,
)
from control_plane.scheduler.scores import run_scores
from tests.unit.control_plane.scheduler.cluster import NOWHERE, Cluster, running_scheduler

GPU = "example.com/gpu"
POINTS: Shape = (ShapePoint(10, 9), ShapePoint(40, 2), ShapePoint(70, 7))


def plugin_arguments(plugin: str, **config: Any) -> Arguments:
    """Plugin arguments as ``pluginConfig`` would supply them."""
    field, kind = KINDS[plugin]
    return Arguments(**{field: msgspec.convert(config, kind)})


def pod(name: str = "p", requests: Any = None, **spec: Any) -> PodInfo:
    container = {"name": "c", "image": "x", "resources": {"requests": requests or {}}}
    meta = {"name": name, "uid": name, "namespace": "d", "labels": spec.pop("labels", {})}
    return parse({"metadata": meta, "spec": {"containers": [container], **spec}})


def node_table(*nodes: dict[str, str], **labels: str) -> NodeTable:
    result = NodeTable()
    for number, resources in enumerate(nodes):
        meta = {"name": f"n{number}", "labels": {"kubernetes.io/hostname": f"n{number}", **labels}}
        allocatable = {"cpu": "4", "memory": "8Gi", "pods": "110", **resources}
        result.set_node({"metadata": meta, "status": {"allocatable": allocatable}})
    return result


def reference_shape_score(shape: Shape, percent: int) -> int:
    """Interpolates with Go's integer division, which truncates toward zero."""
    for left, right in zip((None, *shape), (*shape, None), strict=True):
        if right is None:
            return shape[-1].score * 10
        if percent <= right.utilization:
            if left is None:
                return right.score * 10
            rise = (right.score - left.score) * 10 * (percent - left.utilization)
            run = right.utilization - left.utilization
            return left.score * 10 + int(math.copysign(abs(rise) // run, rise))
    raise AssertionError


def reference_score(strategy: ScoringStrategy, uses: list[tuple[int, int, int]]) -> int:
    """``uses`` has tuples of (node's capacity, requested including the pod, weight)."""
    total = weights = 0
    for capacity, requested, weight in uses:
        if not capacity:
            continue
        if strategy.type == "LeastAllocated":
            score = 0 if requested > capacity else (capacity - requested) * 100 // capacity
        elif strategy.type == "MostAllocated":
            score = min(requested, capacity) * 100 // capacity
        else:
            assert strategy.requested_to_capacity_ratio is not None
            score = reference_shape_score(
                strategy.requested_to_capacity_ratio.shape, min(requested, capacity) * 100 // capacity
            )
            if not score:
                continue
        total += score * weight
        weights += weight
    if not weights:
        return 0
    return math.floor(total / weights + 0.5) if strategy.type.startswith("Requested") else total // weights


STRATEGIES = [
    {"type": "LeastAllocated"},
    {"type": "MostAllocated", "resources": [{"name": "cpu", "weight": 3}, {"name": "memory"}]},
    {"type": "LeastAllocated", "resources": [{"name": GPU, "weight": 5}, {"name": "cpu", "weight": 2}]},
    {
        "type": "RequestedToCapacityRatio",
        "resources": [{"name": GPU, "weight": 3}, {"name": "cpu"}, {"name": "memory", "weight": 2}],
        "requestedToCapacityRatio": {"shape": msgspec.to_builtins(POINTS)},
    },
]


@pytest.mark.parametrize("strategy", STRATEGIES, ids=lambda strategy: strategy["type"])
def test_node_resources_fit_strategies_score_like_upstream(strategy: dict[str, Any]) -> None:
    args = plugin_arguments("NodeResourcesFit", scoringStrategy=strategy)
    scoring = args.node_resources_fit.scoring_strategy
    weights = {item.name: item.weight for item in scoring.resources} or {"cpu": 1, "memory": 1}
    rng = random.Random(7)
    for _ in range(40):
        nodes = [
            {"cpu": f"{rng.randrange(1, 9000)}m", "memory": str(rng.randrange(1 << 28, 1 << 36)), **extra}
            for extra in ({}, {GPU: str(rng.randrange(0, 9))}, {GPU: "4"}, {"memory": "0"})
        ]
        view = View(node_table(*nodes), lambda _: {}, arguments=args)
        for number in range(6):
            requests = {"cpu": f"{rng.randrange(1, 3000)}m", "memory": str(rng.randrange(1 << 33))}
            view.table.add_pod(pod(f"q{number}", {**requests, GPU: "1"}), f"n{rng.randrange(4)}")
        new = pod("new", {"cpu": "500m", **({GPU: "2"} if rng.random() < 0.7 else {})})
        scores = score_node_resources_fit(view, new, view.table.live_rows_mask)
        assert not isinstance(scores, int)
        for row in view.table.row_by_node_name.values():
            usage = {
                "cpu": (view.table.nonzero_cpu_requests[row], new.nonzero_cpu),
                "memory": (view.table.nonzero_memory_requests[row], new.nonzero_memory),
                GPU: (view.table.requested_resources[GPU][row], new.requests.get(GPU, 0)),
            }
            uses = [
                (int(view.table.allocatable[name][row]), int(sum(usage[name])), weight)
                for name, weight in weights.items()
                if name != GPU or usage[name][1]
            ]
            assert scores[row] == reference_score(scoring, uses)


@pytest.mark.parametrize(
    ("cpu", "memory", "wanted", "score"),
    [
        pytest.param("0", "0", {"cpu": "1", "memory": "2Gi"}, 75, id="even-stays-even"),
        pytest.param("2", "0", {"memory": "4Gi"}, 87, id="it-makes-an-uneven-node-even"),
        pytest.param("0", "0", {"cpu": "4"}, 50, id="it-makes-an-even-node-uneven"),
        pytest.param("2", "0", {}, 0, id="a-pod-without-requests-has-no-say"),
    ],
)
def test_balanced_allocation_scores_change_caused_by_pod(
    cpu: str, memory: str, wanted: Any, score: int
) -> None:
    view = View(node_table({}), lambda _: {})
    view.table.add_pod(pod("there", {"cpu": cpu, "memory": memory}), "n0")
    node_scores = score_balanced_allocation(view, pod("new", wanted), view.table.live_rows_mask)
    assert (
        node_scores if isinstance(node_scores, int) else node_scores[view.table.row_by_node_name["n0"]]
    ) == score


def test_balanced_allocation_uses_standard_deviation_for_three_resources() -> None:
    resources = [{"name": "cpu"}, {"name": "memory"}, {"name": GPU}]
    args = plugin_arguments("NodeResourcesBalancedAllocation", resources=resources)
    view = View(node_table({GPU: "4"}, {}), lambda _: {}, arguments=args)
    node_scores = score_balanced_allocation(
        view, pod("new", {"cpu": "4", GPU: "1"}), view.table.live_rows_mask
    )
    assert not isinstance(node_scores, int)
    shares = [1.0, 0.0, 0.25]
    deviation = math.sqrt(sum((share - sum(shares) / 3) ** 2 for share in shares) / 3)
    assert node_scores[view.table.row_by_node_name["n0"]] == 50 + (50 + int((1 - deviation) * 100) - 100) // 2
    assert node_scores[view.table.row_by_node_name["n1"]] == 50


def test_requested_to_capacity_ratio_curve_truncates_like_go() -> None:
    assert score_curve(POINTS).tolist() == [reference_shape_score(POINTS, percent) for percent in range(101)]


def test_node_resources_fit_skips_ignored_resources_and_groups() -> None:
    new_pod = pod("new", {"example.com/a": "1", "other.io/b": "1", "cpu": "1"})
    nodes = node_table({})
    assert not run_filters(View(nodes, lambda _: {}), new_pod, FILTERS).fits.any()
    args = plugin_arguments(
        "NodeResourcesFit", ignoredResources=["example.com/a", "cpu"], ignoredResourceGroups=["other.io"]
    )
    view = View(nodes, lambda _: {}, arguments=args)
    assert run_filters(view, new_pod, FILTERS).fits.any()
    assert not run_filters(view, pod("large", {"cpu": "5"}), FILTERS).fits.any()


def test_added_affinity_applies_to_every_pod() -> None:
    def hostname_term(name: str) -> dict[str, Any]:
        return {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [name]}]}

    args = plugin_arguments(
        "NodeAffinity",
        addedAffinity={
            "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [hostname_term("n0"), hostname_term("n1")]
            },
            "preferredDuringSchedulingIgnoredDuringExecution": [
                {"weight": 5, "preference": hostname_term("n1")}
            ],
        },
    )
    view = View(node_table({}, {}, {}), lambda _: {}, arguments=args)
    result = run_filters(view, pod(), FILTERS)
    assert result.reasons == {"node(s) didn't match scheduler-enforced node affinity": 1}
    assert view.table.node_names[int(run_scores(view, pod(), result.fits, SCORES).argmax())] == "n1"
    pinned = pod("c", nodeSelector={"kubernetes.io/hostname": "n2"})
    assert not run_filters(view, pinned, FILTERS).fits.any()


@pytest.mark.parametrize(("weight", "attracted"), [(0, False), (1, True), (100, True)])
def test_hard_pod_affinity_weight_scores_existing_pods_required_affinity(
    weight: int, attracted: bool
) -> None:
    term = {"labelSelector": {"matchLabels": {"app": "db"}}, "topologyKey": "kubernetes.io/hostname"}
    affinity = {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    for ignored in (False, True):
        args = plugin_arguments(
            "InterPodAffinity", hardPodAffinityWeight=weight, ignorePreferredTermsOfExistingPods=ignored
        )
        view = View(node_table({}, {}), lambda _: {}, arguments=args)
        view.table.add_pod(pod("web", affinity=affinity), "n1")
        scores = run_scores(
            view, pod("db", labels={"app": "db"}), view.table.live_rows_mask, {"InterPodAffinity": 1}
        )
        rows = view.table.row_by_node_name
        assert bool(scores[rows["n1"]] > scores[rows["n0"]]) is (attracted and not ignored)


def test_preemption_candidate_count_follows_min_candidate_args() -> None:
    for percentage, absolute, count in ((10, 100, 30), (10, 0, 3), (0, 7, 7)):
        args = plugin_arguments(
            "DefaultPreemption", minCandidateNodesPercentage=percentage, minCandidateNodesAbsolute=absolute
        )
        view = View(node_table(*[{}] * 30), lambda _: {}, arguments=args)
        for number in range(30):
            view.table.add_pod(pod(f"low-{number}", {"cpu": "4"}, priority=1), f"n{number}")
        new = pod("new", {"cpu": "4"}, priority=5)
        search = preemption.find_candidates(
            view, new, run_filters(view, new, FILTERS), FILTERS, [], offset=25
        )
        assert len(search.candidates) == count


async def test_default_topology_spread_constraints_apply_to_service_pods() -> None:
    constraint = {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}
    config = {"defaultConstraints": [constraint], "defaultingType": "List"}
    cluster = Cluster()
    for name, zone in (("n1", "a"), ("n2", "b")):
        cluster.node(name, cpu="4", labels={"zone": zone})
    cluster.add_service("web", app="web")
    async with running_scheduler(cluster, plugin_config=[("PodTopologySpread", config)]):
        node_names = []
        for number in range(4):
            cluster.pod(f"web-{number}", cpu="1", labels={"app": "web"})
            node_names.append(await cluster.scheduled_node(f"web-{number}"))
        assert sorted(node_names) == ["n1", "n1", "n2", "n2"]
        cluster.remove_node("n2")
        cluster.pod("late", cpu="1", labels={"app": "web"}, nodeSelector={"zone": "b"})
        assert await cluster.scheduled_node("late") == NOWHERE


@pytest.mark.parametrize(("text", "seconds"), [("200ms", 0.2), ("10s", 1), ("0s", 1)])
def test_device_search_takes_the_filter_timeout_but_at_most_a_second(text: str, seconds: float) -> None:
    arguments = msgspec.convert({"filterTimeout": text}, KINDS["DynamicResources"][1])
    assert arguments.filter_timeout_seconds == pytest.approx(seconds)
