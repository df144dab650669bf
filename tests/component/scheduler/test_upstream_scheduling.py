"""Upstream's scheduling e2e specs, on Node objects that have no machines behind them.

Source: kubernetes/test/e2e/scheduling (predicates.go, preemption.go, priorities.go, ubernetes_lite.go). The
conformance specs are in ``tests/conformance``.
"""

from collections import Counter
from typing import Any

import pytest

from tests.component.scheduler.scheduler_bench import PODS, Bench
from tests.component.scheduler.volume_objects import (
    CLAIMS,
    VOLUMES,
    add_pvc,
    add_volume,
    bind_pvc,
    pod_spec_with_pvcs,
)
from tests.support.waiting import eventually

GPU = "example.com/gpu"


def pod_spec_requesting(**resources: str) -> dict[str, Any]:
    """A pod spec whose container requests resources. In their names, ``_`` stands for ``-``."""
    requests = {name.replace("_", "-"): value for name, value in resources.items()}
    return {"containers": [{"name": "c", "image": "x", "resources": {"requests": requests}}]}


def pod_spec_with_gpus(count: int) -> dict[str, Any]:
    amounts = {GPU: str(count)}
    return {
        "containers": [{"name": "c", "image": "x", "resources": {"requests": amounts, "limits": amounts}}]
    }


def node_affinity(key: str, *values: str) -> dict[str, Any]:
    match = {"key": key, "operator": "In", "values": list(values)}
    terms = {"nodeSelectorTerms": [{"matchExpressions": [match]}]}
    return {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}}


def topology_spread(key: str, label: str, when_unsatisfiable: str) -> dict[str, Any]:
    selector = {"matchExpressions": [{"key": label, "operator": "Exists"}]}
    item = {
        "maxSkew": 1,
        "topologyKey": key,
        "whenUnsatisfiable": when_unsatisfiable,
        "labelSelector": selector,
    }
    return {"topologySpreadConstraints": [item]}


def test_ephemeral_storage_requests_limit_scheduling(bench: Bench) -> None:
    bench.node("n1", **{"ephemeral-storage": "10Gi"})
    for name in ("first", "second"):
        bench.pod(name, **pod_spec_requesting(ephemeral_storage="4Gi"))
        assert bench.scheduled_node(name) == "n1"
    bench.pod("more", **pod_spec_requesting(ephemeral_storage="4Gi"))
    assert "1 Insufficient ephemeral-storage" in bench.message("more")


def test_runtime_class_overhead_is_counted(bench: Bench) -> None:
    path = "/apis/node.k8s.io/v1/runtimeclasses"
    overhead = {"podFixed": {"cpu": "500m"}}
    body = {"metadata": {"name": "costly"}, "handler": "runc", "overhead": overhead}
    assert bench.admin.post(path, body).status == 201
    bench.node("n1", cpu="1")
    bench.pod("sandbox", cpu="300m", runtimeClassName="costly")
    assert bench.scheduled_node("sandbox") == "n1"
    bench.pod("plain", cpu="300m")
    assert "1 Insufficient cpu" in bench.message("plain")
    assert bench.admin.request("DELETE", f"{path}/costly").status == 200


def test_pod_needs_both_matching_node_affinity_and_tolerations(bench: Bench) -> None:
    taint = {"key": "for", "value": "tests", "effect": "NoSchedule"}
    bench.node("n1", labels={"disk": "fast"}, taints=[taint])
    bench.node("n2")
    bench.pod("nowhere", **node_affinity("disk", "slow", "other"))
    assert "1 node(s) didn't match Pod's node affinity/selector" in bench.message("nowhere")
    bench.pod("stranger", **node_affinity("disk", "fast"))
    assert "1 node(s) had untolerated taint(s)" in bench.message("stranger")
    toleration = {"key": "for", "value": "tests", "effect": "NoSchedule"}
    bench.pod("guest", tolerations=[toleration], **node_affinity("disk", "fast"))
    assert bench.scheduled_node("guest") == "n1"


def test_host_ports_conflict_only_on_same_ip_and_protocol(bench: Bench) -> None:
    bench.node("n1")
    for name, address, protocol in (
        ("a", "127.0.0.1", "TCP"),
        ("b", "10.0.0.1", "TCP"),
        ("c", "10.0.0.1", "UDP"),
    ):
        port = {"containerPort": 80, "hostPort": 54321, "hostIP": address, "protocol": protocol}
        bench.pod(name, ports=[port])
        assert bench.scheduled_node(name) == "n1"


def test_pv_node_affinity_may_name_nonexistent_nodes(bench: Bench) -> None:
    bench.node("n1")
    bench.node("n2")
    match = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["n2", "gone-1", "gone-2"]}
    affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [match]}]}}
    add_volume(bench, "local", "none", nodeAffinity=affinity)
    add_pvc(bench, "c", "none")
    bind_pvc(bench, "c", "local")
    bench.pod("p", **pod_spec_with_pvcs("c"))
    assert bench.scheduled_node("p") == "n2"
    bench.delete("p")
    for path in (f"{CLAIMS}/c", f"{VOLUMES}/local"):
        bench.admin.merge_patch(path, {"metadata": {"finalizers": None}})
        bench.admin.request("DELETE", path)


def test_preemption_evicts_enough_pods_for_topology_spread(bench: Bench) -> None:
    for name in ("n1", "n2"):
        bench.node(name, labels={"half": name}, **{GPU: "10"})
    label = {"spread": ""}
    bench.pod("high", labels=label, priorityClassName="high", **pod_spec_with_gpus(9))
    bench.scheduled_node("high")
    for number in range(3):
        bench.pod(f"low-{number}", labels=label, priorityClassName="low", **pod_spec_with_gpus(3))
        bench.scheduled_node(f"low-{number}")
    # There is room for it when one is gone, but then three would be beside one.
    bench.pod(
        "middle",
        labels=label,
        priorityClassName="middle",
        **pod_spec_with_gpus(3),
        **topology_spread("half", "spread", "DoNotSchedule"),
    )
    assert bench.scheduled_node("middle") != bench.scheduled_node("high")
    remaining = eventually(
        lambda: len(bench.admin.get(PODS).json["items"]) == 3 and bench.admin.get(PODS).json["items"]
    )
    assert Counter(item["metadata"]["name"].partition("-")[0] for item in remaining) == Counter(
        ("high", "middle", "low")
    )


@pytest.mark.parametrize("wish", ["apart", "tolerable", "even"])
def test_scheduler_prefers_nodes_matching_soft_constraints(bench: Bench, wish: str) -> None:
    taints = {
        name: [
            {"key": f"{name}-{number}", "value": "v", "effect": "PreferNoSchedule"} for number in range(10)
        ]
        for name in ("n1", "n2")
    }
    for name in ("n1", "n2"):
        bench.node(name, labels={"half": name}, taints=taints[name] if wish == "tolerable" else None)
    selector = {"matchExpressions": [{"key": "security", "operator": "In", "values": ["S1", "S2"]}]}
    term = {"labelSelector": selector, "topologyKey": "kubernetes.io/hostname", "namespaces": ["default"]}
    preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 10, "podAffinityTerm": term}]}
    preferences: dict[str, dict[str, Any]] = {
        "apart": {"affinity": {"podAntiAffinity": preferred}},
        "tolerable": {"tolerations": taints["n2"]},
        "even": topology_spread("half", "security", "ScheduleAnyway"),
    }
    if wish != "tolerable":
        bench.pod("there", labels={"security": "S1"}, nodeSelector={"half": "n1"})
        assert bench.scheduled_node("there") == "n1"
    bench.pod("p", **preferences[wish])
    assert bench.scheduled_node("p") == "n2"


def test_pods_of_a_service_spread_over_zones(bench: Bench) -> None:
    for number in range(6):
        zone = "abc"[number % 3]
        bench.node(f"n{number}", labels={"topology.kubernetes.io/zone": zone})
    services = "/api/v1/namespaces/default/services"
    spec = {"selector": {"service": "s"}, "ports": [{"port": 80}]}
    assert bench.admin.post(services, {"metadata": {"name": "s"}, "spec": spec}).status == 201
    for number in range(7):
        bench.pod(f"s-{number}", labels={"service": "s"})
    zones = Counter("abc"[int(bench.scheduled_node(f"s-{number}")[1:]) % 3] for number in range(7))
    bench.admin.request("DELETE", f"{services}/s")
    assert sorted(zones.values()) == [2, 2, 3]
