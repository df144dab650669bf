"""Upstream's e2e specs for PodGroups, with the GenericWorkload feature gate enabled everywhere.

Source: kubernetes/test/e2e/scheduling (gang_scheduling.go, workload_aware_preemption.go).
"""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.component.live_apiserver import Launcher
from tests.component.scheduler.scheduler_bench import PODS, Bench
from tests.support.waiting import eventually

GROUPS = "/apis/scheduling.k8s.io/v1beta1/namespaces/default/podgroups"
ADMISSION = "/apis/admissionregistration.k8s.io/v1"
GATE = "GenericWorkload=true"


@pytest.fixture(scope="module")
def shared_bench(launcher: Launcher, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    server = launcher(feature_gates=GATE, runtime_config="scheduling.k8s.io/v1beta1=true")
    bench = Bench(server, tmp_path_factory.mktemp("gangs"))
    try:
        bench.start(f"--feature-gates={GATE}")
        yield bench
    finally:
        bench.close()
        server.stop()


def create_pod_group(bench: Bench, name: str, min_count: int, mode: str = "single", **spec: Any) -> None:
    policy = {"gang": {"minCount": min_count}} if min_count else {"basic": {}}
    body = {"schedulingPolicy": policy, "disruptionMode": {mode: {}}, **spec}
    response = bench.admin.post(GROUPS, {"metadata": {"name": name}, "spec": body})
    assert response.status == 201, response.body


def pod_group_condition(bench: Bench, name: str) -> Any:
    """Waits for the PodGroup's condition and returns it."""
    return eventually(
        lambda: (bench.admin.get(f"{GROUPS}/{name}").json.get("status") or {}).get("conditions")
    )[0]


@pytest.fixture(autouse=True)
def no_groups(bench: Bench) -> Iterator[None]:
    yield
    bench.empty()
    for item in bench.admin.get(GROUPS).json["items"]:
        path = f"{GROUPS}/{item['metadata']['name']}"
        bench.admin.merge_patch(path, {"metadata": {"finalizers": None}})
        bench.admin.request("DELETE", path)


def pod_group_member_spec(name: str) -> dict[str, Any]:
    return {"schedulingGroup": {"podGroupName": name}}


def test_gang_pods_wait_for_min_count_and_other_pods_do_not(bench: Bench) -> None:
    bench.node("n1")
    create_pod_group(bench, "gang", 2)
    create_pod_group(bench, "free", 0)
    bench.pod("first", **pod_group_member_spec("gang"))
    bench.pod("any", **pod_group_member_spec("free"))
    assert bench.scheduled_node("any") == "n1"
    assert "nodeName" not in bench.get("first")["spec"]
    bench.pod("second", **pod_group_member_spec("gang"))
    assert (bench.scheduled_node("first"), bench.scheduled_node("second")) == ("n1", "n1")
    assert (pod_group_condition(bench, "gang")["status"], pod_group_condition(bench, "free")["status"]) == (
        "True",
        "True",
    )


@pytest.mark.parametrize(
    ("mode", "by_group", "left"), [("all", True, 0), ("all", False, 0), ("single", False, 1)]
)
def test_pod_group_is_preempted_according_to_disruption_mode(
    bench: Bench, mode: str, by_group: bool, left: int
) -> None:
    bench.node("n1", cpu="2")
    create_pod_group(bench, "victim", 2, mode, priorityClassName="low")
    for name in ("a", "b"):
        bench.pod(name, cpu="1", priorityClassName="low", **pod_group_member_spec("victim"))
    assert (bench.scheduled_node("a"), bench.scheduled_node("b")) == ("n1", "n1")
    if by_group:
        create_pod_group(bench, "strong", 1, priorityClassName="high")
    bench.pod(
        "high", cpu="1", priorityClassName="high", **(pod_group_member_spec("strong") if by_group else {})
    )
    assert bench.scheduled_node("high") == "n1"
    assert len(bench.admin.get(PODS).json["items"]) == 1 + left


@pytest.mark.parametrize("by_group", [True, False])
def test_preemption_retries_victims_whose_deletion_failed(bench: Bench, by_group: bool) -> None:
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["pods"]}
    refusal = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]}
    binding = {"policyName": "stay", "validationActions": ["Deny"]}
    bench.node("n1", cpu="1")
    bench.pod("low", cpu="1", priorityClassName="low")
    assert bench.scheduled_node("low") == "n1"
    objects = {
        f"{ADMISSION}/validatingadmissionpolicies": refusal,
        f"{ADMISSION}/validatingadmissionpolicybindings": binding,
    }
    try:
        for path, spec in objects.items():
            assert bench.admin.post(path, {"metadata": {"name": "stay"}, "spec": spec}).status == 201
        eventually(lambda: bench.admin.request("DELETE", f"{PODS}/low?dryRun=All").status == 422)
        if by_group:
            create_pod_group(bench, "strong", 1, priorityClassName="high")
        before = bench.log.count("cannot preempt")
        bench.pod(
            "high", cpu="1", priorityClassName="high", **(pod_group_member_spec("strong") if by_group else {})
        )
        eventually(lambda: bench.log.count("cannot preempt") > before + 1)
    finally:
        for path in objects:
            bench.admin.request("DELETE", f"{path}/stay")
    assert bench.scheduled_node("high") == "n1"
