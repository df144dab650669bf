"""When a controller would not replace an evicted pod with a working one."""

import pytest

from kubeforge.workloads import controllers

DISRUPTED = [{"type": "DisruptionTarget", "status": "True"}]


def pod(name, *, ready=True, labels=None, annotations=None):
    conditions = [{"type": "Ready", "status": str(ready)}]
    metadata = {"name": name, "labels": labels or {}, "annotations": annotations or {}}
    return {"metadata": metadata, "spec": {"nodeName": "w1"}, "status": {"conditions": conditions}}


def obstacle(kind, spec, pods, status=None, **options):
    """Asks about the last of the pods."""
    workload = controllers.Workload(kind, "q", "ns", "1", "batch/v1" if kind == "Job" else "apps/v1")
    controller = {"metadata": {}, "spec": spec, "status": status or {}}
    return controllers.Replicas(workload, controller, pods).why_not_recreated(pods[-1], **options)


@pytest.mark.parametrize(
    ("spec", "pods", "expected"),
    [
        pytest.param({}, [pod("q-0", ready=False), pod("q-1")], "while q-0 is not ready", id="unready"),
        pytest.param({}, [pod("q-0"), pod("q-2")], "while q-1 is not ready", id="missing"),
        pytest.param({}, [pod("q-1", ready=False), pod("q-0")], "", id="higher-ordinal"),
        pytest.param({"podManagementPolicy": "Parallel"}, [pod("q-1")], "", id="parallel"),
        pytest.param({"ordinals": {"start": 5}}, [pod("q-5"), pod("q-6")], "", id="start"),
        pytest.param({"replicas": 1}, [pod("q-0"), pod("q-1")], "being scaled down", id="condemned"),
    ],
)
def test_statefulset_recreates_pods_in_order(spec, pods, expected):
    found = obstacle("StatefulSet", {"replicas": 3} | spec, pods)
    assert expected in found and bool(found) == bool(expected)


@pytest.mark.parametrize(
    ("partition", "is_new_ready", "fails"), [(0, False, True), (0, True, False), (1, False, False)]
)
def test_stuck_rollout_gives_a_replacement_the_failing_template(partition, is_new_ready, fails):
    pods = [pod("q-1", ready=is_new_ready, labels={"controller-revision-hash": "new"}), pod("q-0")]
    spec = {"replicas": 2, "updateStrategy": {"rollingUpdate": {"partition": partition}}}
    assert bool(obstacle("StatefulSet", spec, pods, {"updateRevision": "new"})) == fails


@pytest.mark.parametrize(("effect", "fails"), [("NoSchedule", True), ("PreferNoSchedule", False)])
def test_daemonset_creates_no_pod_on_a_node_that_was_tainted_later(effect, fails):
    node = {"spec": {"taints": [{"key": "a", "effect": effect}]}}
    assert bool(obstacle("DaemonSet", {}, [pod("q-x")], {"desiredNumberScheduled": 1}, node=node)) == fails


def policy(**rule):
    return {"podFailurePolicy": {"rules": [rule]}}


@pytest.mark.parametrize(
    ("spec", "status", "earlier", "fails"),
    [
        pytest.param({"backoffLimit": 1}, {}, 0, False, id="retry-left"),
        pytest.param({"backoffLimit": 1}, {}, 1, True, id="second-eviction"),
        pytest.param({"backoffLimit": 1}, {"failed": 1}, 0, True, id="used-up"),
        pytest.param({"backoffLimitPerIndex": 0}, {}, 0, True, id="per-index"),
        pytest.param({}, {"succeeded": 1, "active": 1}, 0, True, id="work-queue"),
        pytest.param(
            {"backoffLimit": 0} | policy(action="Ignore", onPodConditions=DISRUPTED),
            {},
            0,
            False,
            id="ignored",
        ),
        pytest.param(policy(action="FailJob", onPodConditions=DISRUPTED), {}, 0, True, id="fatal"),
        pytest.param(
            policy(action="FailJob", onExitCodes={"operator": "NotIn", "values": [1]}),
            {},
            0,
            True,
            id="exit-code",
        ),
        pytest.param(
            {"backoffLimit": 0} | policy(action="Ignore", onExitCodes={"operator": "In", "values": [42]}),
            {},
            0,
            True,
            id="other-rule",
        ),
    ],
)
def test_job_counts_an_evicted_pod_as_failed(spec, status, earlier, fails):
    assert bool(obstacle("Job", spec, [pod("q-x")], status, earlier=earlier)) == fails
