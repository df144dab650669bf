"""A database and traffic that run while a command changes the cluster."""

import os
import time

from tests.e2e.cluster import ROLLOUT_SECONDS, Cluster, Object, container, workload
from tests.e2e.traffic import Traffic

NAMESPACE = "upgrade"
WRITES, QUESTIONS = (200, 100) if len(os.sched_getaffinity(0)) >= 4 else (50, 25)
"""Requests per second. On fewer cores the higher rates would only slow the upgrade down."""
TAKES_ALL = {"tolerations": [{"operator": "Exists"}]}


def database_manifests() -> tuple[Object, ...]:
    """A StatefulSet that goes on writing to a volume of its worker."""
    volume = {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": "data"},
        "spec": {
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "by-hand",
            "hostPath": {"path": "/var/lib/data", "type": "DirectoryOrCreate"},
        },
    }
    claim = {
        "metadata": {"name": "data"},
        "spec": {
            "storageClassName": "by-hand",
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Gi"}},
        },
    }
    write = "n=0; while true; do n=$((n+1)); echo $n >>/data/log; sleep 0.1; done"
    mounts = [{"name": "data", "mountPath": "/data"}]
    template = {"containers": [container("sh", "-c", write, volumeMounts=mounts)]}
    return volume, workload("StatefulSet", "db", template, serviceName="db", volumeClaimTemplates=[claim])


def running_containers(cluster: Cluster) -> set[tuple[str, str, int]]:
    """The name, container and restart count of everything that is running."""
    return {
        (pod["metadata"]["name"], status["containerID"], status["restartCount"])
        for pod in cluster.get("pods", namespace=NAMESPACE)["items"]
        for status in pod["status"]["containerStatuses"]
    }


def build_traffic_generator(cluster: Cluster, writes: int, questions: int) -> Traffic:
    port = cluster.get("service", "web", namespace=NAMESPACE)["spec"]["ports"][0]["nodePort"]
    return Traffic(
        cluster.kubeconfig,
        NAMESPACE,
        cluster.addresses["w1"],
        port,
        writes=writes,
        questions=questions,
    )


def run_command_under_traffic(
    cluster: Cluster, verb: str, *options: str, writes: int = WRITES, questions: int = QUESTIONS
) -> str:
    """Run a command while the cluster is in use, check that nothing is lost, and return the figures."""
    before = running_containers(cluster)
    with build_traffic_generator(cluster, writes, questions) as load:
        started_at = time.monotonic()
        cluster.kubeforge(verb, *options, seconds=ROLLOUT_SECONDS)
        elapsed = time.monotonic() - started_at
    summary = (
        f"{len(load.written)} writes, {load.longest_write_gap:.2f} s without; {load.response_count} answers"
    )
    figures = f"{verb}, {elapsed:.0f} s: {summary}"
    assert load.written and not load.lost, figures
    assert load.response_count and not load.unanswered, f"{figures}; unanswered: {load.unanswered}"
    assert running_containers(cluster) == before
    return figures
