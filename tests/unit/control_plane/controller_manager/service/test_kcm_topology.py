"""Topology hints on endpoints, from trafficDistribution and from each zone's CPUs."""

from collections import Counter

import pytest

from control_plane.api.meta import Object
from control_plane.controller_manager.service import topology_hints
from control_plane.controller_manager.service.topology_hints import Slot


def endpoint(zone: str, number: int = 0, *, ready: bool = True) -> Object:
    base: Object = {"addresses": [f"{zone}{number}"], "conditions": {"ready": ready}, "nodeName": f"n-{zone}"}
    return {**base, "zone": zone} if zone else base


def slot(**zones: int) -> Slot:
    return Slot(
        None, (), [endpoint(zone, number) for zone, count in zones.items() for number in range(count)]
    )


def count_zone_hints(*slots: Slot) -> Counter[str]:
    return Counter(
        zone["name"]
        for entry in slots
        for item in entry.endpoints
        for zone in (item.get("hints") or {}).get("forZones", ())
    )


def node(zone: str, cpu: str = "2", *, ready: bool = True, **labels: str) -> Object:
    return {
        "metadata": {"name": zone, "labels": {topology_hints.ZONE: zone, **labels} if zone else labels},
        "status": {
            "allocatable": {"cpu": cpu},
            "conditions": [{"type": "Ready", "status": str(ready)}],
        },
    }


@pytest.mark.parametrize(
    ("distribution", "expected"),
    [
        (None, None),
        ("Elsewhere", None),
        ("PreferClose", {"forZones": [{"name": "a"}]}),
        ("PreferSameZone", {"forZones": [{"name": "a"}]}),
        ("PreferSameNode", {"forZones": [{"name": "a"}], "forNodes": [{"name": "n-a"}]}),
    ],
)
def test_traffic_distribution_sets_endpoint_hints(distribution: str | None, expected: Object | None) -> None:
    slice_slot = Slot(None, (), [endpoint("a"), endpoint("a", ready=False)])
    topology_hints.set_distribution_hints([slice_slot], distribution)
    assert [item.get("hints") for item in slice_slot.endpoints] == [expected, None]


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        pytest.param([node("a"), node("b", "6")], {"a": 0.25, "b": 0.75}, id="by-processors"),
        pytest.param([node("a"), node("a")], {}, id="one-zone"),
        pytest.param([node("a"), node("b"), node("")], {}, id="a-node-without-a-zone"),
        pytest.param(
            [
                node("a"),
                node("b"),
                node("", ready=False),
                node("", **{"node-role.kubernetes.io/control-plane": ""}),
            ],
            {"a": 0.5, "b": 0.5},
            id="neither-unready-ones-nor-the-control-plane",
        ),
    ],
)
def test_zone_cpu_shares_count_only_ready_workers(nodes: list[Object], expected: dict[str, float]) -> None:
    assert topology_hints.zone_cpu_shares(nodes) == expected


@pytest.mark.parametrize(
    ("zones", "shares", "expected"),
    [
        pytest.param({"a": 3, "b": 3}, {"a": 0.5, "b": 0.5}, {"a": 3, "b": 3}, id="even"),
        pytest.param({"a": 5, "b": 1}, {"a": 0.5, "b": 0.5}, {"a": 3, "b": 3}, id="uneven-endpoints"),
        pytest.param({"a": 4, "b": 4}, {"a": 0.25, "b": 0.75}, {"a": 2, "b": 6}, id="uneven-zones"),
    ],
)
def test_auto_hints_distribute_endpoints_by_zone_cpu(
    zones: dict[str, int], shares: dict[str, float], expected: dict[str, int]
) -> None:
    slice_slot = slot(**zones)
    assert topology_hints.set_auto_hints([slice_slot], shares) == ""
    assert count_zone_hints(slice_slot) == expected


@pytest.mark.parametrize(
    ("made", "shares", "problem"),
    [
        (slot(a=2), {}, "Insufficient Node information"),
        (slot(a=1), {"a": 0.5, "b": 0.5}, r"Insufficient number of endpoints (1 endpoints, 2 zones)"),
        (slot(a=1, b=1, c=1), {"a": 0.9, "b": 0.05, "c": 0.05}, "Unable to allocate minimum required"),
        (Slot(None, (), [endpoint("a"), endpoint("")]), {"a": 0.5, "b": 0.5}, "One or more endpoints do not"),
    ],
)
def test_auto_hints_are_omitted_when_zones_would_be_overloaded(
    made: Slot, shares: dict[str, float], problem: str
) -> None:
    assert topology_hints.set_auto_hints([made], shares).startswith(problem)
    assert not count_zone_hints(made)


def test_unchanged_endpoint_slices_keep_valid_hints() -> None:
    shares = {"a": 0.5, "b": 0.5}
    first = slot(a=3, b=1)
    assert topology_hints.set_auto_hints([first], shares) == ""
    before = {"endpoints": first.endpoints}
    unchanged, added = Slot(before, (), slot(a=3, b=1).endpoints), slot(b=2)
    assert topology_hints.set_auto_hints([unchanged, added], shares) == ""
    assert unchanged.endpoints == first.endpoints
    moved = Slot(before, (), slot(a=3, b=1).endpoints)
    assert topology_hints.set_auto_hints([moved], {"a": 0.5, "c": 0.5}) == ""
    assert count_zone_hints(moved).keys() >= {"a", "c"}


@pytest.mark.parametrize(
    ("annotations", "auto"),
    [
        ({}, False),
        ({"service.kubernetes.io/topology-mode": "Auto"}, True),
        ({"service.kubernetes.io/topology-mode": "Other"}, False),
        (
            {
                "service.kubernetes.io/topology-aware-hints": "disabled",
                "service.kubernetes.io/topology-mode": "auto",
            },
            False,
        ),
    ],
)
def test_deprecated_topology_hints_annotation_takes_precedence(
    annotations: dict[str, str], auto: bool
) -> None:
    assert topology_hints.has_auto_topology_mode({"metadata": {"annotations": annotations}}) is auto
