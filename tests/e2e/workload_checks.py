"""Checks of typical workloads, for new and upgraded clusters."""

from collections.abc import Iterator

import pytest

from tests.e2e.cluster import (
    Cluster,
    container,
    eventually,
    idle_pod,
    names,
    pod,
    service,
    web_deployment,
    web_server,
    workload,
)


@pytest.fixture(scope="module")
def web(cluster: Cluster) -> Iterator[str]:
    """A namespace with four web servers behind a node port, and a client pod on w1."""
    name = "web"
    cluster.kubectl("create", "namespace", name)
    client = idle_pod("client", nodeName="w1")
    cluster.apply(web_deployment("web", 4), service("web", type="NodePort"), client, namespace=name)
    cluster.kubectl("-n", name, "rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    cluster.wait("pod/client", condition="condition=Ready", namespace=name)
    yield name
    cluster.kubectl("delete", "namespace", name, "--wait=false")


def fetch_from_pod(cluster: Cluster, namespace: str, url: str) -> str:
    return cluster.try_kubectl(
        "-n", namespace, "exec", "client", "--", "wget", "-q", "-T", "2", "-O", "-", url
    ).stdout.strip()


def check_service_is_reachable_from_pod_by_ip_and_all_dns_names(cluster: Cluster, web: str) -> None:
    pods = cluster.get("pods", "-l", "app=web", namespace=web)["items"]
    servers = set(names(pods))
    remote_pods = set(names([pod for pod in pods if pod["spec"]["nodeName"] == "w2"]))
    address = cluster.get("service", "web", namespace=web)["spec"]["clusterIP"]
    for host in (address, "web", "web.web", "web.web.svc", "web.web.svc.cluster.local"):
        response = eventually(lambda host=host: fetch_from_pod(cluster, web, f"http://{host}/"), what=host)
        assert response in servers
    eventually(
        lambda: fetch_from_pod(cluster, web, f"http://{address}/"),
        lambda response: response in remote_pods,
        what="an answer of a pod on the other node",
    )


def check_stateful_set_pods_start_in_order_and_resolve_each_other_by_dns(
    cluster: Cluster, namespace: str
) -> None:
    shared = [{"name": "data", "mountPath": "/data"}]
    spec = {
        "terminationGracePeriodSeconds": 1,
        "initContainers": [
            {**container("sh", "-c", "echo ready > /data/init"), "name": "init", "volumeMounts": shared},
            {
                **container("sh", "-c", "date > /data/side; exec sleep infinity"),
                "name": "side",
                "restartPolicy": "Always",
                "volumeMounts": shared,
            },
        ],
        "containers": [web_server(volumeMounts=shared)],
        "volumes": [{"name": "data", "emptyDir": {"medium": "Memory"}}],
    }
    headless = service("db", clusterIP="None", ports=[{"port": 9376}])
    cluster.apply(
        headless, workload("StatefulSet", "db", spec, replicas=2, serviceName="db"), namespace=namespace
    )
    cluster.kubectl("-n", namespace, "rollout", "status", "statefulset/db", "--timeout=60s", seconds=70)
    first, second = (cluster.get("pod", name, namespace=namespace) for name in ("db-0", "db-1"))
    assert first["metadata"]["creationTimestamp"] <= second["metadata"]["creationTimestamp"]
    exec_args = ("-n", namespace, "exec", "db-0", "-c", "main", "--")
    assert cluster.kubectl(*exec_args, "cat", "/data/init") == "ready\n"
    assert cluster.kubectl(*exec_args, "ls", "/data").split() == ["init", "side"]
    response = eventually(
        lambda: cluster.try_kubectl(
            *exec_args, "wget", "-q", "-O", "-", "http://db-1.db:9376/"
        ).stdout.strip(),
        what="the peer's name",
    )
    assert response == "db-1"


def check_liveness_failure_restarts_and_memory_overuse_is_oom_killed(
    cluster: Cluster, namespace: str
) -> None:
    unhealthy = container(
        "sleep",
        "infinity",
        livenessProbe={"exec": {"command": ["cat", "/missing"]}, "periodSeconds": 1, "failureThreshold": 1},
    )
    greedy = container("tail", "/dev/zero", resources={"limits": {"memory": "16Mi"}})
    cluster.apply(pod("unhealthy", unhealthy), pod("greedy", greedy), namespace=namespace)

    def end() -> tuple[str, int]:
        """containerd may see a container exit before it learns why. The next exit then has the reason."""
        status = cluster.get("pod", "greedy", namespace=namespace)["status"]
        for container_status in status.get("containerStatuses", ()):
            for state in (container_status["state"], container_status["lastState"]):
                if "terminated" in state:
                    return state["terminated"]["reason"], state["terminated"]["exitCode"]
        return "", 0

    eventually(end, lambda outcome: outcome == ("OOMKilled", 137), what="an end for want of memory")

    def restarts() -> int:
        status = cluster.get("pod", "unhealthy", namespace=namespace)["status"]
        return sum(
            container_status["restartCount"] for container_status in status.get("containerStatuses", ())
        )

    eventually(restarts, what="a restart by the liveness probe")
    eventually(
        lambda: cluster.kubectl("-n", namespace, "events", "--for", "pod/unhealthy"),
        lambda text: "Liveness probe failed" in text and "failed liveness probe, will be restarted" in text,
        what="both events",
    )
