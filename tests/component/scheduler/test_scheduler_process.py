"""The scheduler as users see it: pod placement, unschedulable reasons and failure recovery."""

import signal
from pathlib import Path
from typing import Any

import pytest

from tests.component.scheduler.scheduler_bench import PODS, Bench
from tests.support.waiting import eventually

NOT_HELPFUL = "Preemption is not helpful for scheduling"


def required_affinity(labels: dict[str, str], key: str = "kubernetes.io/hostname") -> dict[str, Any]:
    term = {"labelSelector": {"matchLabels": labels}, "topologyKey": key}
    return {"requiredDuringSchedulingIgnoredDuringExecution": [term]}


def test_scheduled_pod_gets_binding_condition_and_event(bench: Bench) -> None:
    bench.node("n1")
    bench.pod("p")
    assert bench.scheduled_node("p") == "n1"
    eventually(lambda: bench.wait_for_scheduled_condition("p")["status"] == "True")
    events = eventually(bench.events)
    assert [(item["reason"], item["message"]) for item in events] == [
        ("Scheduled", "Successfully assigned default/p to n1")
    ]
    assert "default-scheduler" in bench.server.kubectl("describe", "pod", "p")


def test_unschedulable_pod_reports_reason_for_every_node(bench: Bench) -> None:
    bench.node("small", cpu="1")
    bench.node("tainted", taints=[{"key": "k", "value": "v", "effect": "NoSchedule"}])
    bench.node("other", labels={"pool": "other"})
    bench.server.kubectl("cordon", "other")
    bench.admin.merge_patch("/api/v1/nodes/other", {})  # so that the pod waits for kubectl's change too
    bench.pod("p", cpu="3")
    assert bench.message("p") == (
        "0/3 nodes are available: 1 Insufficient cpu, 1 node(s) had untolerated taint(s), "
        f"1 node(s) were unschedulable. preemption: 0/3 nodes are available: 3 {NOT_HELPFUL}."
    )
    eventually(lambda: "FailedScheduling" in bench.server.kubectl("events", "--for", "pod/p"))


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        pytest.param(
            {"nodeSelector": {"a": "b"}}, "didn't match Pod's node affinity/selector", id="selector"
        ),
        pytest.param(
            {"affinity": {"podAffinity": required_affinity({"app": "nobody"})}},
            "didn't match pod affinity rules",
            id="affinity",
        ),
        pytest.param(
            {
                "topologySpreadConstraints": [
                    {
                        "maxSkew": 1,
                        "topologyKey": "zone",
                        "whenUnsatisfiable": "DoNotSchedule",
                        "labelSelector": {"matchLabels": {"a": "b"}},
                    }
                ]
            },
            "didn't match pod topology spread constraints (missing required label)",
            id="spread",
        ),
    ],
)
def test_unsatisfiable_constraints_report_their_reason(
    bench: Bench, spec: dict[str, Any], reason: str
) -> None:
    bench.node("n1")
    bench.pod("p", **spec)
    assert f"1 node(s) {reason}" in bench.message("p")


def test_restart_all_containers_pod_needs_node_with_declared_feature(bench: Bench) -> None:
    rule = {"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}
    container = {"name": "c", "image": "x", "restartPolicy": "Never", "restartPolicyRules": [rule]}
    bench.node("old")
    bench.pod("p", containers=[container])
    assert "1 node(s) didn't match Pod's required features" in bench.message("p")
    declared = {"status": {"declaredFeatures": ["RestartAllContainersOnContainerExits"]}}
    assert bench.admin.merge_patch("/api/v1/nodes/old/status", declared).status == 200
    assert bench.scheduled_node("p") == "old"


def test_host_port_is_used_only_once_per_node(bench: Bench) -> None:
    bench.node("n1")
    bench.pod("first", ports=[{"containerPort": 80, "hostPort": 8080}])
    assert bench.scheduled_node("first") == "n1"
    bench.pod("second", ports=[{"containerPort": 80, "hostPort": 8080}])
    assert "didn't have free ports for the requested pod ports" in bench.message("second")
    bench.delete("first")
    assert bench.scheduled_node("second") == "n1"


def test_pod_anti_affinity_and_topology_spread_distribute_pods(bench: Bench) -> None:
    for number in range(4):
        bench.node(f"n{number}", labels={"zone": "ab"[number % 2]})
    for number in range(4):
        affinity = {"podAntiAffinity": required_affinity({"app": "apart"})}
        bench.pod(f"apart-{number}", labels={"app": "apart"}, affinity=affinity)
    assert len({bench.scheduled_node(f"apart-{number}") for number in range(4)}) == 4
    constraint = {
        "maxSkew": 1,
        "topologyKey": "zone",
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "even"}},
    }
    for number in range(6):
        bench.pod(f"even-{number}", labels={"app": "even"}, topologySpreadConstraints=[constraint])
    zones = [int(bench.scheduled_node(f"even-{number}")[1:]) % 2 for number in range(6)]
    assert sorted(zones) == [0, 0, 0, 1, 1, 1]


def test_pod_affinity_waits_for_matching_pod(bench: Bench) -> None:
    for number in range(3):
        bench.node(f"n{number}")
    bench.pod("follower", affinity={"podAffinity": required_affinity({"app": "leader"})})
    bench.message("follower")
    bench.pod("leader", labels={"app": "leader"})
    assert bench.scheduled_node("follower") == bench.scheduled_node("leader")


def test_pods_of_a_replica_set_spread_by_default(bench: Bench) -> None:
    for number in range(3):
        bench.node(f"n{number}", cpu=str(4 + 4 * number))
    body = {
        "metadata": {"name": "rs"},
        "spec": {
            "replicas": 0,
            "selector": {"matchLabels": {"app": "rs"}},
            "template": {
                "metadata": {"labels": {"app": "rs"}},
                "spec": {"containers": [{"name": "c", "image": "x"}]},
            },
        },
    }
    path = "/apis/apps/v1/namespaces/default/replicasets"
    owner = bench.admin.post(path, body).json
    reference = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "rs", "uid": owner["metadata"]["uid"]}
    for number in range(6):
        body = {
            "metadata": {
                "name": f"rs-{number}",
                "labels": {"app": "rs"},
                "ownerReferences": [{**reference, "controller": True}],
            },
            "spec": {"containers": [{"name": "c", "image": "x"}]},
        }
        assert bench.admin.post(PODS, body).status == 201
    nodes = [bench.scheduled_node(f"rs-{number}") for number in range(6)]
    bench.admin.request("DELETE", f"{path}/rs?propagationPolicy=Orphan")
    assert {nodes.count(f"n{number}") for number in range(3)} == {2}


def test_pods_wait_until_scheduling_gates_are_removed(bench: Bench) -> None:
    bench.node("n1")
    bench.pod("gated", schedulingGates=[{"name": "example.com/gate"}])
    bench.pod("free")
    assert bench.scheduled_node("free") == "n1"
    assert bench.wait_for_scheduled_condition("gated")["reason"] == "SchedulingGated"
    response = bench.admin.merge_patch(f"{PODS}/gated", {"spec": {"schedulingGates": None}})
    assert response.status == 200
    assert bench.scheduled_node("gated") == "n1"


def test_unschedulable_pods_are_retried_when_cluster_changes(bench: Bench) -> None:
    bench.node("n1", cpu="1")
    bench.pod("first", cpu="800m")
    assert bench.scheduled_node("first") == "n1"
    bench.pod("second", cpu="800m")
    bench.message("second")
    bench.delete("first")
    assert bench.scheduled_node("second") == "n1"
    bench.pod("third", cpu="800m")
    bench.message("third")
    bench.node("n2")
    assert bench.scheduled_node("third") == "n2"
    bench.server.kubectl("cordon", "n2")
    bench.pod("fourth", cpu="800m")
    bench.message("fourth")
    bench.server.kubectl("uncordon", "n2")
    assert bench.scheduled_node("fourth") == "n2"


def test_higher_priority_pod_preempts_lower_priority_pod(bench: Bench) -> None:
    bench.node("n1", cpu="1")
    bench.node("n2", cpu="1")
    bench.pod("low-1", cpu="600m", priorityClassName="low")
    bench.pod("low-2", cpu="600m", priorityClassName="low")
    bench.scheduled_node("low-1")
    bench.scheduled_node("low-2")
    bench.pod("never", cpu="600m", priorityClassName="polite")
    assert bench.message("never").endswith("preemption: not eligible due to preemptionPolicy=Never.")
    bench.delete("never")
    bench.pod("high", cpu="600m", priorityClassName="high")
    node = bench.scheduled_node("high")
    remaining = {
        item["metadata"]["name"]: item["spec"]["nodeName"] for item in bench.admin.get(PODS).json["items"]
    }
    assert len(remaining) == 2 and remaining["high"] == node
    eventually(lambda: "Preempted" in {item["reason"] for item in bench.events()})


def test_pods_of_other_schedulers_are_not_scheduled_but_use_capacity(bench: Bench) -> None:
    bench.node("n1", cpu="1")
    bench.pod("foreign", cpu="800m", schedulerName="another")
    binding = {"metadata": {"name": "foreign"}, "target": {"kind": "Node", "name": "n1"}}
    assert bench.admin.post(f"{PODS}/foreign/binding", binding).status == 201
    bench.pod("p", cpu="800m")
    assert "1 Insufficient cpu" in bench.message("p")


@pytest.mark.real_start
def test_restarted_scheduler_counts_existing_pods_and_standby_takes_over(bench: Bench) -> None:
    bench.node("n1", cpu="1")
    bench.pod("first", cpu="600m")
    bench.scheduled_node("first")
    standby = bench.start()
    eventually(lambda: bench.log.count("attempting to acquire leader lease") >= 2)
    leader = bench.processes[0]
    # A clean stop releases the lease: the standby need not wait for it to expire.
    bench.stop(leader)
    assert leader.returncode == 0
    bench.pod("second", cpu="600m")
    assert "1 Insufficient cpu" in bench.message("second")
    bench.delete("first")
    assert bench.scheduled_node("second") == "n1"
    assert standby.poll() is None


def test_standby_takes_over_when_killed_leaders_lease_expires(bench: Bench) -> None:
    short_lease_flags = (
        # Long enough for a busy machine to renew it in time.
        "--leader-elect-lease-duration=6s",
        "--leader-elect-renew-deadline=5s",
        "--leader-elect-retry-period=300ms",
    )
    for process in list(bench.processes):
        bench.stop(process)
    first = bench.start(*short_lease_flags)
    bench.node("n1")
    bench.pod("p1")
    bench.scheduled_node("p1")
    bench.start(*short_lease_flags)
    bench.stop(first, signal.SIGKILL)
    bench.pod("p2")
    assert bench.scheduled_node("p2") == "n1"


def test_official_python_client_sees_scheduling_results(bench: Bench) -> None:
    from kubernetes import client, config, watch

    api = client.CoreV1Api(config.new_client_from_config(str(bench.server.kubeconfig())))
    bench.node("n1", taints=[{"key": "dedicated", "value": "x", "effect": "NoSchedule"}])
    toleration = client.V1Toleration(key="dedicated", operator="Equal", value="x", effect="NoSchedule")
    for name, tolerations in (("stranger", []), ("guest", [toleration])):
        spec = client.V1PodSpec(containers=[client.V1Container(name="c", image="x")], tolerations=tolerations)
        body = client.V1Pod(metadata=client.V1ObjectMeta(name=name), spec=spec)
        api.create_namespaced_pod("default", body)
    stream = watch.Watch()
    conditions: dict[str, str] = {}
    for event in stream.stream(api.list_namespaced_pod, "default", timeout_seconds=15):
        for condition in event["object"].status.conditions or ():
            conditions[event["object"].metadata.name] = condition.reason or condition.status
        if len(conditions) == 2:
            stream.stop()
    api.api_client.close()
    assert conditions == {"stranger": "Unschedulable", "guest": "True"}


def test_each_scheduler_profile_schedules_and_emits_events_under_its_name(
    bench: Bench, tmp_path: Path
) -> None:
    config = tmp_path / "config.yaml"
    config.write_text(
        """
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
profiles:
- schedulerName: default-scheduler
- schedulerName: packed
  pluginConfig:
  - {name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated}}}
  plugins: {score: {disabled: [{name: NodeResourcesBalancedAllocation}]}}
"""
    )
    for process in list(bench.processes):
        bench.stop(process)
    bench.start(f"--config={config}")
    for name in ("n1", "n2", "n3"):
        bench.node(name)
    bench.pod("first", cpu="1", nodeSelector={"kubernetes.io/hostname": "n2"})
    assert bench.scheduled_node("first") == "n2"
    bench.pod("close", cpu="1", schedulerName="packed")
    assert bench.scheduled_node("close") == "n2"
    bench.pod("apart", cpu="1")
    assert bench.scheduled_node("apart") in ("n1", "n3")

    def speakers() -> dict[str, str]:
        return {item["involvedObject"]["name"]: item["source"]["component"] for item in bench.events()}

    eventually(lambda: len(speakers()) >= 3)
    assert speakers() == {"first": "default-scheduler", "close": "packed", "apart": "default-scheduler"}
