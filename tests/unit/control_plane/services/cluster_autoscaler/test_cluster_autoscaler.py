"""When pools scale up and what scale-down spares, by the rules of upstream's cluster-autoscaler."""

import datetime
from collections.abc import Mapping
from typing import Any

import msgspec
import pytest
import yaml

from control_plane.api.meta import Object
from control_plane.api.node_storage import DRIVER, NODE_LABEL
from control_plane.scheduler.volumes import Volumes
from control_plane.services.cluster_autoscaler import decisions, status
from control_plane.services.cluster_autoscaler.messages import Machine, Options, Pool, Request
from control_plane.services.cluster_autoscaler.simulation import Cluster
from tests.support import builders

NOW = datetime.datetime(2026, 12, 20, 12, tzinfo=datetime.UTC)
READY = [{"type": "Ready", "status": "True"}]
WAITING = {
    "phase": "Pending",
    "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}],
}
ANNOTATION = "cluster-autoscaler.kubernetes.io/"


def node(name: str, cpu: str = "1", **metadata: Any) -> Object:
    labels = {"kubernetes.io/hostname": name, **metadata.pop("labels", {})}
    return {
        "metadata": {"name": name, "labels": labels, **metadata},
        "spec": {},
        "status": {"allocatable": {"cpu": cpu, "memory": "4Gi", "pods": "110"}, "conditions": READY},
    }


def pod(name: str, cpu: str = "600m", on: str = "", owner: str = "ReplicaSet", **fields: Any) -> Object:
    references = [{"kind": owner, "name": "web", "uid": "u", "controller": True}] if owner else []
    metadata = {"ownerReferences": references} | fields.pop("metadata", {})
    spec = {
        "containers": [builders.container("main", requests={"cpu": cpu})],
        **({"nodeName": on} if on else {}),
    }
    status = {"phase": "Running"} if on else WAITING
    return builders.pod(name, "default", name, metadata=metadata, status=status, **spec | fields)


def pool(*nodes: str, maximum: int = 3, **fields: Any) -> Pool:
    name = fields.setdefault("name", "burst")
    used = {int(node_name.rpartition("-")[2]) for node_name in nodes}
    new = [number for number in range(1, maximum + len(used) + 1) if number not in used]
    upcoming = tuple(Machine(name=f"{name}-{number}") for number in new[: maximum - len(nodes)])
    return Pool(**{"min": 0, "max": maximum, "nodes": nodes, "coming": upcoming} | fields)


def decide(
    nodes: list[Object],
    pods: list[Object],
    *pools: Pool,
    before: Mapping[str, float] | None = None,
    since_add: float | None = None,
    options: Options = Options(),  # noqa: B008 - frozen
    **extra: Any,
) -> decisions.Decision:
    request = Request(pools=pools, options=options, since_add=since_add)
    return decisions.decide_scaling(Cluster(nodes=nodes, pods=pods, **extra), request, before or {}, NOW)


def no_scale_up_reasons(decision: decisions.Decision) -> dict[str, str]:
    return {info.name: reason for info, reason in decision.growth.left}


def test_scale_up_adds_enough_machines_for_pending_pods() -> None:
    pods = [pod("a", on="burst-1"), pod("b"), pod("c")]
    assert decide([node("burst-1")], pods, pool("burst-1")).growth.sizes == {"burst": 3}


def test_pending_pods_that_fit_existing_nodes_trigger_no_scale_up() -> None:
    assert decide([node("w1"), node("burst-1")], [pod("a"), pod("b")], pool("burst-1")).growth.sizes == {}


def test_scale_up_stops_at_pool_maximum_and_reports_it() -> None:
    pods = [pod("a", on="burst-1"), *(pod(name) for name in "bcd")]
    decision = decide([node("burst-1")], pods, pool("burst-1", maximum=2))
    assert decision.growth.sizes == {"burst": 2}
    full = decide([node("burst-1")], pods, pool("burst-1", maximum=1))
    assert no_scale_up_reasons(full)["b"] == "1 max node group size reached"


def test_pod_too_large_for_new_machine_triggers_no_scale_up() -> None:
    decision = decide([node("burst-1")], [pod("big", cpu="3")], pool("burst-1"))
    assert decision.growth.sizes == {}
    assert no_scale_up_reasons(decision) == {"big": "1 Insufficient cpu"}


def test_scale_from_zero_needs_known_node_size() -> None:
    sized_pool = pool(allocatable={"cpu": "4"})
    assert decide([node("w1")], [pod("a", cpu="3")], sized_pool).growth.sizes == {"burst": 1}
    unknown = decide([node("w1")], [pod("a", cpu="3")], pool())
    assert "its node size is unknown" in no_scale_up_reasons(unknown)["a"]


def test_scale_up_chooses_pool_with_least_waste() -> None:
    large = pool(name="large", allocatable={"cpu": "8"})
    small = pool(name="small", allocatable={"cpu": "1"})
    assert decide([node("w1", "100m")], [pod("a")], large, small).growth.sizes == {"small": 1}
    assert decide([node("w1", "100m")], [pod("a", "6")], large, small).growth.sizes == {"large": 1}


def test_scale_up_honors_pool_labels_and_taints() -> None:
    machine = Machine(
        name="gpu-1",
        labels={"kind": "gpu"},
        taints=({"key": "gpu", "value": "", "effect": "NoSchedule"},),
    )
    gpu = pool(name="gpu", coming=(machine,), allocatable={"cpu": "4"})
    selector = {"kind": "gpu"}
    untolerated = decide([node("w1")], [pod("a", nodeSelector=selector)], gpu)
    assert "untolerated taint" in no_scale_up_reasons(untolerated)["a"]
    tolerations = [{"key": "gpu", "operator": "Exists"}]
    tolerated = decide([node("w1")], [pod("a", nodeSelector=selector, tolerations=tolerations)], gpu)
    assert tolerated.growth.sizes == {"gpu": 1}


def test_anti_affinity_pods_each_get_new_machine() -> None:
    term = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "web"}}}
    affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    labels = {"labels": {"app": "web"}}
    pods = [pod(name, cpu="10m", affinity=affinity, metadata=labels) for name in "abc"]
    assert decide([node("burst-1")], pods, pool("burst-1")).growth.sizes == {"burst": 3}


def test_scale_up_accounts_for_daemon_set_pods() -> None:
    template = {
        "metadata": {"labels": {"app": "agent"}},
        "spec": {"containers": [{"name": "main", "resources": {"requests": {"cpu": "500m"}}}]},
    }
    agent = {
        "metadata": {"name": "agent", "namespace": "default", "uid": "d"},
        "spec": {"template": template},
    }
    pods = [pod("agent-x", "500m", on="burst-1", owner="DaemonSet"), pod("a"), pod("b", "400m")]
    decision = decide([node("burst-1")], pods, pool("burst-1"), daemon_sets=[agent])
    # The second fits beside the one that is there, the first on no machine at all.
    assert (decision.growth.sizes, no_scale_up_reasons(decision)) == (
        {},
        {"a": "1 max node group size reached"},
    )


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param({"priority": -11}, id="expendable"),
        pytest.param(
            {
                "metadata": {
                    "creationTimestamp": "2026-12-20T11:59:00Z",
                    "annotations": {f"{ANNOTATION}pod-scale-up-delay": "5m"},
                }
            },
            id="delayed",
        ),
    ],
)
def test_ineligible_pods_trigger_no_scale_up(fields: dict[str, Any]) -> None:
    assert (
        decide(
            [node("burst-1")], [pod("full", "1", on="burst-1"), pod("a", **fields)], pool("burst-1")
        ).growth.sizes
        == {}
    )


def removed_node_names(decision: decisions.Decision) -> list[str]:
    return [entry.name for entry in decision.removed]


def test_node_is_removed_after_being_unneeded_for_ten_minutes() -> None:
    nodes, pods = [node("w1"), node("burst-1")], [pod("a", "100m", on="burst-1")]
    first = decide(nodes, pods, pool("burst-1"))
    assert (removed_node_names(first), first.unneeded_since) == ([], {"burst-1": NOW.timestamp()})
    under_ten_minutes = {"burst-1": NOW.timestamp() - 599}
    assert removed_node_names(decide(nodes, pods, pool("burst-1"), before=under_ten_minutes)) == []
    unneeded_since = {"burst-1": NOW.timestamp() - 600}
    assert removed_node_names(decide(nodes, pods, pool("burst-1"), before=unneeded_since)) == ["burst-1"]
    assert (
        removed_node_names(decide(nodes, pods, pool("burst-1"), before=unneeded_since, since_add=500)) == []
    )


def scale_down_blockers(
    nodes: list[Object], pods: list[Object], *pools: Pool, **extra: Any
) -> dict[str, str]:
    return decide(nodes, pods, *pools, **extra).shrinking.kept


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        pytest.param({"owner": ""}, "default/a is not replicated", id="bare"),
        pytest.param(
            {"metadata": {"annotations": {f"{ANNOTATION}safe-to-evict": "false"}}},
            "safe-to-evict: false",
            id="asked",
        ),
        pytest.param(
            {"metadata": {"namespace": "kube-system"}}, "without a PodDisruptionBudget", id="system"
        ),
        pytest.param(
            {"volumes": [{"name": "data", "emptyDir": {}}]}, "local storage: data", id="local-storage"
        ),
        pytest.param(
            {"nodeSelector": {"kubernetes.io/hostname": "burst-1"}},
            "does not fit on any other node",
            id="nowhere",
        ),
        pytest.param({"cpu": "500m"}, "50% requested", id="used"),
    ],
)
def test_non_evictable_pod_blocks_scale_down(fields: dict[str, Any], why: str) -> None:
    workload = pod("a", on="burst-1", **{"cpu": "100m", **fields})
    assert why in scale_down_blockers([node("w1"), node("burst-1")], [workload], pool("burst-1"))["burst-1"]


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param(
            {"owner": "", "metadata": {"annotations": {f"{ANNOTATION}safe-to-evict": "true"}}}, id="safe"
        ),
        pytest.param({"owner": "DaemonSet"}, id="daemon"),
        pytest.param({"owner": "", "priority": -20}, id="expendable"),
        pytest.param({"volumes": [{"name": "data", "emptyDir": {"medium": "Memory"}}]}, id="memory"),
    ],
)
def test_evictable_pod_does_not_block_scale_down(fields: dict[str, Any]) -> None:
    workload = pod("a", "100m", on="burst-1", **fields)
    assert scale_down_blockers([node("w1"), node("burst-1")], [workload], pool("burst-1")) == {}


def test_scale_down_respects_pool_minimum_and_disabled_annotation() -> None:
    nodes = [
        node("w1"),
        node("burst-1", annotations={f"{ANNOTATION}scale-down-disabled": "true"}),
        node("burst-2"),
        node("burst-3"),
    ]
    blockers = scale_down_blockers(nodes, [], pool("burst-1", "burst-2", "burst-3", min=2))
    assert blockers == {
        "burst-1": f"has the annotation {ANNOTATION}scale-down-disabled",
        "burst-3": "pool burst is at its minimum size, 2",
    }


def test_pdb_without_allowed_disruptions_blocks_scale_down() -> None:
    pdb = {
        "metadata": {"name": "b", "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}},
        "status": {"disruptionsAllowed": 1},
    }
    labels = {"labels": {"app": "web"}}
    pods = [
        pod(name, "100m", on=node_name, metadata=labels)
        for name, node_name in (("a", "burst-1"), ("b", "burst-2"))
    ]
    decision = decide(
        [node("w1"), node("burst-1"), node("burst-2")], pods, pool("burst-1", "burst-2"), budgets=[pdb]
    )
    assert list(decision.unneeded_since) == ["burst-1"]
    assert "PodDisruptionBudget that does not allow its eviction" in decision.shrinking.kept["burst-2"]


def test_scale_down_does_not_count_free_capacity_twice() -> None:
    nodes = [node("w1", "500m"), node("burst-1"), node("burst-2")]
    pods = [pod("a", "400m", on="burst-1"), pod("b", "400m", on="burst-2")]
    decision = decide(nodes, pods, pool("burst-1", "burst-2"))
    assert list(decision.unneeded_since) == ["burst-1"]


def test_empty_nodes_are_removed_together_and_others_one_at_a_time() -> None:
    names = ["burst-1", "burst-2", "burst-3"]
    unneeded_since = dict.fromkeys(names, 0.0)
    nodes = [node("w1", "4"), *map(node, names)]
    assert removed_node_names(decide(nodes, [], pool(*names), before=unneeded_since)) == names
    pods = [pod(f"p-{name}", "100m", on=name) for name in names]
    assert removed_node_names(decide(nodes, pods, pool(*names), before=unneeded_since)) == ["burst-1"]


def test_autoscaling_pauses_while_many_nodes_are_not_ready() -> None:
    unready = [msgspec.convert({**node(f"w{n}"), "status": {"allocatable": {}}}, dict) for n in range(4)]
    decision = decide([*unready, node("burst-1")], [pod("a", "3")], pool("burst-1"))
    assert not decision.healthy
    assert "not ready" in decisions.to_response(decision, Request(pools=())).problem


def test_autoscaler_status_and_events_match_upstream_wording() -> None:
    request = Request(pools=(pool("burst-1"),))
    nodes = [node("burst-1")]
    pods = [pod("a", on="burst-1"), pod("b")]
    decision = decisions.decide_scaling(Cluster(nodes=nodes, pods=pods), request, {}, NOW)
    events = {(reason, message) for _, _, reason, message in status.decision_events(request, decision, nodes)}
    assert events == {
        ("TriggeredScaleUp", "pod triggered scale-up: [{burst 1->2 (max: 3)}]"),
        ("ScaledUpGroup", "Scale-up: setting group burst size to 2 instead of 1 (max: 3)"),
    }
    first = status.build_status_config_map(nodes, request, decision, NOW, None)
    later = status.build_status_config_map(
        nodes, request, decision, NOW + datetime.timedelta(seconds=10), first
    )
    content = yaml.safe_load(later["data"]["status"])
    group = content["nodeGroups"][0]
    assert (group["name"], group["health"]["maxSize"], group["scaleUp"]["status"]) == (
        "burst",
        3,
        "InProgress",
    )
    assert str(group["scaleUp"]["lastTransitionTime"]) == "2026-12-20T12:00:00Z"
    assert str(group["scaleUp"]["lastProbeTime"]) == "2026-12-20T12:00:10Z"


def test_local_volumes_block_scale_down_and_new_nodes_offer_capacity() -> None:
    def storage(size: str) -> Volumes:
        pvc_spec = {"storageClassName": "disks", "resources": {"requests": {"storage": size}}}
        return Volumes(
            claim=lambda name, namespace: {
                "metadata": {"name": name, "namespace": namespace},
                "spec": pvc_spec,
                "status": {"phase": "Pending"},
            },
            storage_class=lambda name: {
                "metadata": {"name": name},
                "provisioner": DRIVER,
                "volumeBindingMode": "WaitForFirstConsumer",
            },
            driver=lambda name: {"metadata": {"name": name}, "spec": {"storageCapacity": True}},
            all_volumes=lambda: [
                {
                    "metadata": {"name": "pvc-1", "labels": {NODE_LABEL: "burst-1"}},
                    "spec": {"storageClassName": "disks"},
                }
            ],
            capacities=lambda: [
                {
                    "storageClassName": "disks",
                    "capacity": "10Gi",
                    "nodeTopology": {"matchLabels": {NODE_LABEL: "burst-1"}},
                }
            ],
        )

    claim = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}
    nodes, pods = (
        [node("burst-1", labels={NODE_LABEL: "burst-1"})],
        [pod("a", on="burst-1"), pod("b", **claim)],
    )
    assert decide(nodes, pods, pool("burst-1"), volumes=storage("1Gi")).growth.sizes == {"burst": 2}
    assert decide(nodes, pods, pool("burst-1"), volumes=storage("20Gi")).growth.sizes == {}
    idle = decide(nodes, [], pool("burst-1"), volumes=storage("1Gi"))
    assert idle.shrinking.kept == {"burst-1": "has persistent volumes on its disk"}


def device_node(name: str, resource: str, count: int, minutes_old: int = 600) -> Object:
    created = NOW - datetime.timedelta(minutes=minutes_old)
    result = node(name, "10", creationTimestamp=created.strftime("%Y-%m-%dT%H:%M:%SZ"))
    result["status"]["allocatable"] |= {resource: str(count)} if count >= 0 else {}
    return result


def device_pod(name: str, resource: str, on: str = "") -> Object:
    return pod(name, on=on, containers=[builders.container("main", requests={resource: "8"})])


@pytest.mark.parametrize("resource", ["nvidia.com/gpu", "example.com/fpga"])
@pytest.mark.parametrize(("count", "minutes_old", "sizes"), [(-1, 1, {}), (0, 14, {}), (0, 16, {"burst": 4})])
def test_pool_waits_for_the_devices_of_its_new_machine(resource, count, minutes_old, sizes) -> None:
    nodes = [device_node(f"burst-{number}", resource, 8) for number in (1, 2)]
    nodes.append(device_node("burst-3", resource, count, minutes_old))
    pods = [device_pod(name, resource, on) for name, on in (("a", "burst-1"), ("b", "burst-2"), ("c", ""))]
    burst = pool("burst-1", "burst-2", "burst-3", maximum=9)
    decision = decide(nodes, pods, burst, before={"burst-3": 0})
    assert (decision.growth.sizes, decision.removed) == (sizes, ())


@pytest.mark.parametrize("resource", ["nvidia.com/gpu", "example.com/fpga"])
def test_machine_whose_devices_are_in_use_stays(resource) -> None:
    nodes = [device_node(name, resource, 8) for name in ("burst-1", "w1")]
    decision = decide(nodes, [device_pod("training", resource, "burst-1")], pool("burst-1"))
    assert decision.shrinking.kept == {"burst-1": "100% requested"}


def test_machine_with_idle_gpus_goes_although_its_cpus_are_busy() -> None:
    nodes = [device_node("burst-1", "amd.com/gpu", 8), node("w1", "10")]
    decision = decide(nodes, [pod("web", "9", on="burst-1")], pool("burst-1"))
    assert list(decision.unneeded_since) == ["burst-1"]


def test_machine_with_a_claimed_device_stays() -> None:
    claimed = pod(
        "training", "1m", on="burst-1", resourceClaims=[{"name": "gpu", "resourceClaimName": "gpu"}]
    )
    decision = decide([node("burst-1"), node("w1")], [claimed], pool("burst-1"))
    assert decision.shrinking.kept == {"burst-1": "default/training has devices from a ResourceClaim"}
