"""Typical workloads: Services from everywhere, StatefulSets, CronJobs, Jobs, volumes, policies."""

import json
import urllib.request

from tests.e2e.cluster import (
    Cluster,
    container,
    eventually,
    idle_pod,
    pod,
    service,
    workload,
)
from tests.e2e.workload_checks import (
    check_liveness_failure_restarts_and_memory_overuse_is_oom_killed,
    check_service_is_reachable_from_pod_by_ip_and_all_dns_names,
    check_stateful_set_pods_start_in_order_and_resolve_each_other_by_dns,
)
from tests.e2e.workload_checks import web as web

NODES = ("cp1", "cp2", "cp3", "w1", "w2")


def test_a_deployment_spreads_over_both_workers(cluster: Cluster, web: str) -> None:
    pods = cluster.get("pods", "-l", "app=web", namespace=web)["items"]
    assert len(pods) == 4
    assert {pod["spec"]["nodeName"] for pod in pods} == {"w1", "w2"}


test_service_is_reachable_from_pod_by_ip_and_all_dns_names = (
    check_service_is_reachable_from_pod_by_ip_and_all_dns_names
)


def test_service_is_reachable_from_nodes_and_externally_by_node_port(cluster: Cluster, web: str) -> None:
    spec = cluster.get("service", "web", namespace=web)["spec"]
    for machine in ("cp1", "w1"):
        body = cluster.on(machine, "curl", "-s", "-m", "5", f"http://{spec['clusterIP']}/")
        assert body.startswith("web-")
    for node in NODES:
        url = f"http://{cluster.addresses[node]}:{spec['ports'][0]['nodePort']}/"
        with urllib.request.urlopen(url, timeout=5) as response:
            assert response.read().decode().startswith("web-")


def test_dns_policy_default_gets_non_loopback_name_servers(cluster: Cluster, namespace: str) -> None:
    """If the machine uses systemd-resolved, its address 127.0.0.53 does not work in a pod."""
    cluster.apply(idle_pod("asks", nodeName="w1", dnsPolicy="Default"), namespace=namespace)
    cluster.wait("pod/asks", condition="condition=Ready", namespace=namespace)
    resolver = cluster.kubectl("-n", namespace, "exec", "asks", "--", "cat", "/etc/resolv.conf")
    assert "nameserver " in resolver and "nameserver 127." not in resolver


def test_service_without_endpoints_refuses_connections(cluster: Cluster, web: str) -> None:
    cluster.apply(service("empty"), namespace=web)
    address = cluster.get("service", "empty", namespace=web)["spec"]["clusterIP"]

    def is_refused() -> bool:
        command = ("curl", "-s", "-m", "5", "-w", "%{exitcode}", f"http://{address}/")
        return cluster.on("w1", *command, expect=None).endswith("7")

    eventually(is_refused, what="a refused connection")


test_stateful_set_pods_start_in_order_and_resolve_each_other_by_dns = (
    check_stateful_set_pods_start_in_order_and_resolve_each_other_by_dns
)


def test_daemon_set_runs_on_every_tolerated_node(cluster: Cluster, namespace: str) -> None:
    spec = {
        "terminationGracePeriodSeconds": 0,
        "containers": [container("sleep", "infinity")],
        "tolerations": [{"operator": "Exists"}],
    }
    cluster.apply(workload("DaemonSet", "agent", spec), namespace=namespace)
    cluster.kubectl("-n", namespace, "rollout", "status", "daemonset/agent", "--timeout=60s", seconds=70)
    pods = cluster.get("pods", "-l", "app=agent", namespace=namespace)["items"]
    assert sorted(pod["spec"]["nodeName"] for pod in pods) == list(NODES)


def test_jobs_finish_and_cron_jobs_create_jobs(cluster: Cluster, namespace: str) -> None:
    def job_spec(command: str, **spec: object) -> dict[str, object]:
        pod_spec = {"restartPolicy": "Never", "containers": [container("sh", "-c", command)]}
        return {"template": {"spec": pod_spec}, **spec}

    cluster.apply(
        {
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": "good"},
            "spec": job_spec("echo done", completions=3, parallelism=2),
        },
        {
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": "bad"},
            "spec": job_spec("exit 3", backoffLimit=0),
        },
        {
            "apiVersion": "batch/v1",
            "kind": "CronJob",
            "metadata": {"name": "often"},
            "spec": {"schedule": "* * * * *", "jobTemplate": {"spec": job_spec("date")}},
        },
        namespace=namespace,
    )
    cluster.wait("job/good", condition="condition=Complete", namespace=namespace)
    cluster.wait("job/bad", condition="condition=Failed", namespace=namespace)
    cluster.kubectl("-n", namespace, "create", "job", "by-hand", "--from=cronjob/often")
    cluster.wait("job/by-hand", condition="condition=Complete", namespace=namespace)
    assert cluster.get("job", "good", namespace=namespace)["status"]["succeeded"] == 3


def test_mounted_config_map_and_secret_follow_updates(cluster: Cluster, namespace: str) -> None:
    cluster.kubectl("-n", namespace, "create", "configmap", "settings", "--from-literal=color=red")
    cluster.kubectl("-n", namespace, "create", "secret", "generic", "login", "--from-literal=password=s3cret")
    reader = container(
        "sleep",
        "infinity",
        env=[
            {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "login", "key": "password"}}},
            {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
        ],
        volumeMounts=[
            {"name": "settings", "mountPath": "/settings"},
            {"name": "login", "mountPath": "/login"},
        ],
    )
    volumes = [
        {"name": "settings", "configMap": {"name": "settings"}},
        {"name": "login", "secret": {"secretName": "login", "defaultMode": 0o400}},
    ]
    cluster.apply(pod("reader", reader, volumes=volumes, nodeName="w2"), namespace=namespace)
    cluster.wait("pod/reader", condition="condition=Ready", namespace=namespace)
    exec_args = ("-n", namespace, "exec", "reader", "--", "sh", "-c")
    script = "echo $PASSWORD $NODE; cat /login/password /settings/color"
    assert cluster.kubectl(*exec_args, script) == "s3cret w2\ns3cretred"
    cluster.kubectl("-n", namespace, "patch", "configmap", "settings", "-p", '{"data":{"color":"blue"}}')
    eventually(
        lambda: cluster.kubectl(*exec_args, "cat /settings/color"),
        lambda text: text == "blue",
        seconds=90,
        what="the new value in the volume",
    )


test_liveness_failure_restarts_and_memory_overuse_is_oom_killed = (
    check_liveness_failure_restarts_and_memory_overuse_is_oom_killed
)


def test_quota_limit_range_and_pod_security_reject_with_upstream_messages(
    cluster: Cluster, namespace: str
) -> None:
    cluster.apply(
        {
            "apiVersion": "v1",
            "kind": "ResourceQuota",
            "metadata": {"name": "quota"},
            "spec": {"hard": {"pods": "1"}},
        },
        {
            "apiVersion": "v1",
            "kind": "LimitRange",
            "metadata": {"name": "limits"},
            "spec": {"limits": [{"type": "Container", "default": {"cpu": "200m"}, "max": {"cpu": "1"}}]},
        },
        namespace=namespace,
    )
    eventually(
        lambda: cluster.get("resourcequota", "quota", namespace=namespace).get("status", {}).get("hard"),
        what="the quota's first count",
    )
    cluster.apply(idle_pod("first"), namespace=namespace)
    created = cluster.get("pod", "first", namespace=namespace)
    assert created["spec"]["containers"][0]["resources"]["limits"] == {"cpu": "200m"}
    second = cluster.try_kubectl(
        "-n", namespace, "create", "-f", "-", text=json.dumps(idle_pod("second")), expect=1
    )
    assert "exceeded quota: quota, requested: pods=1, used: pods=1, limited: pods=1" in second.stderr
    cluster.kubectl("label", "namespace", namespace, "pod-security.kubernetes.io/enforce=baseline")
    host = json.dumps(idle_pod("host", hostNetwork=True))
    rejected = cluster.try_kubectl("-n", namespace, "create", "-f", "-", text=host, expect=1)
    assert 'violates PodSecurity "baseline:latest": host namespaces (hostNetwork=true)' in rejected.stderr
