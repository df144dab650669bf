"""A critical pod is always admitted, because the node preempts other pods for it."""

from typing import Any

import pytest

from control_plane.node.kubelet.node import preemption
from tests.support import builders

CRITICAL = 2_000_000_000


def pod(name: str, priority: int = 0, *, limited: bool = False, **requests: str) -> dict[str, Any]:
    amounts = requests or None
    container = builders.container(requests=amounts, limits=amounts if limited else None)
    return builders.pod(name, "d", name, priority=priority, containers=[container])


BEST_EFFORT = pod("best-effort")
SMALL = pod("small", cpu="100m", memory="100Mi")
LARGE = pod("large", cpu="300m", memory="300Mi")
FULL = pod("full", limited=True, cpu="500m", memory="500Mi")
IMPORTANT = pod("important", CRITICAL, cpu="1", memory="1Gi")
ALL = (FULL, LARGE, SMALL, IMPORTANT, BEST_EFFORT)
ROOM = {"cpu": "2", "memory": "2Gi", "pods": "5"}


@pytest.mark.parametrize(
    ("wanted", "room", "others", "gone"),
    [
        pytest.param({"cpu": "100m"}, {"pods": "9"}, ALL, [], id="enough-room"),
        pytest.param({"cpu": "200m", "memory": "100Mi"}, {}, ALL, ["small"], id="the-smallest"),
        pytest.param({"cpu": "400m"}, {"pods": "9"}, ALL, ["large"], id="one-rather-than-two"),
        pytest.param({"cpu": "500m"}, {"pods": "9"}, ALL, ["large", "small"], id="burstable-first"),
        pytest.param({"cpu": "900m"}, {"pods": "9"}, ALL, ["full", "large"], id="guaranteed-last"),
        pytest.param({}, {}, ALL, ["best-effort"], id="a-place"),
    ],
)  # fmt: skip
def test_preemption_evicts_fewest_and_lowest_priority_pods(
    wanted: dict[str, str], room: dict[str, str], others: tuple[dict[str, Any], ...], gone: list[str]
) -> None:
    new = pod("new", CRITICAL, **wanted)
    victims = preemption.select_victims(
        new, others, preemption.resource_shortfall(new, others, {**ROOM, **room})
    )
    assert [victim["metadata"]["name"] for victim in victims] == gone


def test_preemption_evicts_nothing_if_it_cannot_free_enough() -> None:
    new = pod("new", CRITICAL, cpu="2")
    with pytest.raises(preemption.NoVictims, match="no set of running pods found to reclaim resources"):
        preemption.select_victims(new, ALL, preemption.resource_shortfall(new, ALL, ROOM))


@pytest.mark.parametrize(
    ("priority", "other_priority", "is_preempted"),
    [(CRITICAL + 1, CRITICAL, True), (CRITICAL, CRITICAL, False), (None, CRITICAL, False), (None, 0, True)],
)
def test_critical_pod_is_preempted_only_by_a_higher_priority(priority, other_priority, is_preempted):
    new, others = pod("new", priority, cpu="2"), [pod("other", other_priority, cpu="1")]
    shortfall = preemption.resource_shortfall(new, others, ROOM)
    if is_preempted:
        assert preemption.select_victims(new, others, shortfall) == others
    else:
        with pytest.raises(preemption.NoVictims, match="res: cpu, q: 1000"):
            preemption.select_victims(new, others, shortfall)


@pytest.mark.parametrize(
    ("name", "allocatable", "missing"), [("a.b/gpu", {}, 0), ("a.b/gpu", {"a.b/gpu": "1"}, 1), ("cpu", {}, 2)]
)
def test_extended_resource_is_short_only_if_the_node_offers_it(name, allocatable, missing):
    shortfall = preemption.resource_shortfall(pod("new", **{name: "2"}), [], {"pods": "1", **allocatable})
    assert shortfall.get(name, 0) == missing
