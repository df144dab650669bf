"""QoS, cgroups, shares and OOM scores."""

from typing import Any

import pytest

from control_plane.node.kubelet import cgroup_names, oom_score, pod_util, resource_conversion


def pod(*containers: dict[str, Any], **spec: Any) -> dict[str, Any]:
    specs = [{"name": f"c{index}", "resources": resources} for index, resources in enumerate(containers)]
    return {"metadata": {"uid": "12-34"}, "spec": {"containers": specs, **spec}}


BOTH = {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "1", "memory": "1Gi"}}


@pytest.mark.parametrize(
    ("containers", "expected"),
    [
        pytest.param(({},), "BestEffort", id="nothing-asked"),
        pytest.param((BOTH,), "Guaranteed", id="limits-equal-requests"),
        pytest.param(({"limits": BOTH["limits"]},), "Guaranteed", id="limits-alone"),
        pytest.param((BOTH, {}), "Burstable", id="one-without"),
        pytest.param(({"requests": {"cpu": "100m"}},), "Burstable", id="request-alone"),
    ],
)
def test_the_qos_class_follows_requests_and_limits(
    containers: tuple[dict[str, Any], ...], expected: str
) -> None:
    assert pod_util.qos_class(pod(*containers)) == expected


def test_cgroup_names_are_correct_for_cgroupfs_and_systemd() -> None:
    name = cgroup_names.pod_cgroup(pod({"requests": {"cpu": "1"}}))
    assert cgroup_names.cgroupfs_path(name) == "/kubepods/burstable/pod12-34"
    assert cgroup_names.systemd_path(name) == (
        "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod12_34.slice"
    )


@pytest.mark.parametrize(("milli", "shares"), [(0, 2), (1, 2), (100, 102), (1000, 1024), (10**9, 262144)])
def test_cpu_shares_stay_within_the_kernels_bounds(milli: int, shares: int) -> None:
    assert resource_conversion.cpu_shares(milli) == shares


def test_pod_cgroup_limit_is_set_only_if_all_containers_have_limits() -> None:
    all_limited = resource_conversion.pod_cgroup_limits(pod(BOTH, BOTH), enforce_cpu=True)
    assert (all_limited.cpu_quota, all_limited.memory) == (200_000, 2 * 2**30)
    one_unlimited = resource_conversion.pod_cgroup_limits(pod(BOTH, {}), enforce_cpu=True)
    assert (one_unlimited.cpu_quota, one_unlimited.memory) == (None, None)


def test_pod_requests_use_init_phase_when_larger() -> None:
    pod_object = pod(
        {"requests": {"cpu": "1"}},
        initContainers=[
            {"name": "side", "restartPolicy": "Always", "resources": {"requests": {"cpu": "500m"}}},
            {"name": "big", "resources": {"requests": {"cpu": "2"}}},
        ],
        overhead={"cpu": "100m"},
    )
    assert resource_conversion.milli_value(resource_conversion.pod_requests(pod_object)["cpu"]) == 2600


@pytest.mark.parametrize(
    ("containers", "score"),
    [
        ((BOTH,), -997),
        (({},), 1000),
        (({"requests": {"memory": "1Gi"}},), 750),
        (({"requests": {"cpu": "1"}},), 999),
    ],
)
def test_oom_score_adj_decreases_with_memory_request(
    containers: tuple[dict[str, Any], ...], score: int
) -> None:
    pod_object = pod(*containers)
    assert oom_score.oom_score_adj(pod_object, pod_object["spec"]["containers"][0], 4 * 2**30) == score


@pytest.mark.parametrize(
    ("spec", "scores"),
    [
        pytest.param({"priorityClassName": "system-node-critical"}, [-997, -997, -997], id="of-the-node"),
        pytest.param({"priorityClassName": "system-cluster-critical"}, [750, 750, 999], id="of-the-cluster"),
        pytest.param({"resources": {"requests": {"memory": "3Gi"}}}, [500, 500, 500], id="whole-pods"),
    ],
)
def test_oom_score_adj_protects_sidecars_and_node_critical_pods(
    spec: dict[str, Any], scores: list[int]
) -> None:
    """Scores a 1Gi main container, a sidecar without requests and an earlier init container on a 4Gi node."""
    inits = [{"name": "init", "resources": {}}, {"name": "side", "restartPolicy": "Always"}]
    pod_object = pod({"requests": {"memory": "1Gi"}}, initContainers=inits, priority=2_000_000_000, **spec)
    order = [*pod_object["spec"]["containers"], inits[1], inits[0]]
    assert [oom_score.oom_score_adj(pod_object, container, 4 * 2**30) for container in order] == scores


def test_pod_overhead_adds_no_limit_to_unlimited_resource():
    spec = {
        "containers": [{"resources": {"limits": {"memory": "100"}}}],
        "overhead": {"cpu": "250m", "memory": "10"},
    }
    assert resource_conversion.pod_limits({"spec": spec}) == {"memory": 110}
