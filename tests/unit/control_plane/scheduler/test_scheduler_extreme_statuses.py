"""What one kubelet or one pod reports does not decide the cost of scheduling for the others."""

import tracemalloc

import pytest

from control_plane.scheduler import resource_columns, what_if
from control_plane.scheduler.filters import View, run_filters
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.pod_info import parse, slim_pod

GPU = "example.com/gpu"


def node(name, allocatable=None, **status):
    amounts = {"cpu": "4", "pods": "10", **(allocatable or {})}
    return {"metadata": {"name": name}, "spec": {}, "status": {"allocatable": amounts, **status}}


def pod(name, requests, status=None, **spec):
    return {
        "metadata": {"name": name, "namespace": "ns", "uid": name},
        "spec": {"containers": [{"name": "c", "resources": {"requests": requests}}], **spec},
        "status": status or {},
    }


def fitting_nodes(table, requests):
    fits = run_filters(View(table, lambda _: {}), parse(pod("new", requests)), ["NodeResourcesFit"]).fits
    return [name for name, row in table.row_by_node_name.items() if fits[row]]


@pytest.mark.parametrize("source", ["node", "pod"])
def test_memory_for_resource_names_grows_neither_with_the_nodes_nor_over_time(source):
    table = NodeTable()
    for number in range(600):
        table.set_node(node(f"n{number}"))
    tracemalloc.start()
    try:
        for step in range(5):
            amounts = {f"example.com/r{step}-{number}": "1" for number in range(1000)}
            if source == "node":
                table.set_node(node("n0", amounts))
            else:
                table.add_pod(parse(pod("p", amounts)), "n0")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 3 << 20


def test_resources_are_counted_correctly_when_more_are_in_use_than_have_columns(monkeypatch):
    monkeypatch.setattr(resource_columns, "MAX_COLUMNS", 6)
    table, names = NodeTable(), [f"{GPU}{number}" for number in range(8)]
    assert fitting_nodes(table, {names[0]: "1"}) == []
    for name in "ab":
        table.set_node(node(name, dict.fromkeys(names, "2")))
    table.add_pod(parse(pod("p", dict.fromkeys(names, "2"))), "a")
    for number in range(70):
        table.set_node(node(f"plain{number}"))
    assert [fitting_nodes(table, {name: "1"}) for name in names] == [["b"]] * 8
    table.remove_pod("p")
    table.remove_node("b")
    table.set_node(node("c"))
    assert [fitting_nodes(table, {name: "1"}) for name in reversed(names)] == [["a"]] * 8


def test_negative_amounts_in_the_status_of_a_pod_count_as_zero():
    status = {
        "conditions": [{"type": "PodResizePending", "reason": "Infeasible"}],
        "containerStatuses": [{"name": "c", "allocatedResources": {"cpu": "-1e30", "memory": "-1e30"}}],
    }
    table = NodeTable()
    table.set_node(node("a"))
    table.add_pod(parse(slim_pod(pod("p", {"cpu": "1"}, status, nodeName="a"))), "a")
    assert [fitting_nodes(table, {"cpu": cpu}) for cpu in "45"] == [["a"], []]


def test_one_nodes_many_images_do_not_let_other_nodes_images_invalidate_all_caches():
    table = NodeTable()
    table.set_node(node("a", images=[{"names": [f"i{number}" for number in range(30_000)]}]))
    table.set_node(node("b"))
    version = table.static_fields_version
    table.set_node(node("b", images=[{"names": ["web:1"]}]))
    assert table.static_fields_version == version
    for step in range(4):
        table.set_node(node("a", images=[{"names": [f"{step}-{number}" for number in range(30_000)]}]))
    assert len(table.image_sizes) == 30_001 and len(table.image_versions) <= 80_002


def test_simulation_skips_only_the_pod_whose_filters_fail():
    term = {"matchExpressions": [{"key": "a", "operator": "Gt"}], "matchFields": [{}]}
    affinity = {
        "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
    }
    pods = [pod("damaged", {}, nodeName="a", affinity=affinity), pod("large", {"cpu": "5"}, nodeName="a")]
    request = what_if.Request(nodes=[node("a")], pods=pods, evicted=["damaged", "large"])
    assert what_if.unschedulable_pods(request) == {
        "damaged": what_if.MALFORMED,
        "large": "0/1 nodes are available: 1 Insufficient cpu",
    }
