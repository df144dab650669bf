"""A tenant that does not cooperate: a full quota, a Job, and a GitOps reconciler that keeps applying them.

The PodDisruptionBudget and the local volume are part of the ordinary load.
"""

import contextlib
import json
import threading
from collections.abc import Iterator

from tests.e2e.cluster import Cluster, Object, container, eventually, service, web_deployment

NAMESPACE = "tenant"
_RECONCILE_SECONDS = 2


def _objects() -> list[Object]:
    hard = {"services": "1", "services.nodeports": "1", "pods": "3"}
    job = {
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "containers": [container("sleep", "infinity")],
    }
    return [
        {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "full"}, "spec": {"hard": hard}},
        web_deployment("shop", 2),
        service("shop", type="NodePort"),
        {
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": "batch"},
            "spec": {"template": {"spec": job}},
        },
    ]


def ready_replicas(cluster: Cluster) -> int:
    return cluster.get("deployment", "shop", namespace=NAMESPACE)["status"].get("readyReplicas", 0)


@contextlib.contextmanager
def running(cluster: Cluster) -> Iterator[None]:
    """Checks that the tenant's Service, replicas and Job are intact during the block and after it."""
    text = json.dumps({"apiVersion": "v1", "kind": "List", "items": _objects()})
    apply = (
        "-n",
        NAMESPACE,
        "apply",
        "--server-side",
        "--force-conflicts",
        "--field-manager=gitops",
        "-f",
        "-",
    )
    services: set[tuple[str, str, int | None]] = set()
    ready_counts: set[int] = set()
    is_over = threading.Event()

    def reconcile() -> None:
        # The API may be restarting, or its address may have just changed.
        if (result := cluster.try_kubectl(*apply, "-o", "json", text=text, seconds=300)).returncode == 0:
            _, deployment, item, _ = json.loads(result.stdout)["items"]
            services.add(
                (item["metadata"]["uid"], item["spec"]["type"], item["spec"]["ports"][0].get("nodePort"))
            )
            ready_counts.add(deployment["status"].get("readyReplicas", 0))

    def keep_reconciling() -> None:
        while not is_over.wait(_RECONCILE_SECONDS):
            reconcile()

    def is_whole() -> bool:
        job = cluster.get("job", "batch", namespace=NAMESPACE)
        return ready_replicas(cluster) == 2 and job["status"].get("ready") == 1

    cluster.kubectl("create", "namespace", NAMESPACE)
    cluster.kubectl(*apply, text=text)
    eventually(is_whole, seconds=300, what="the tenant's pods")
    reconcile()
    thread = threading.Thread(target=keep_reconciling)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
    eventually(is_whole, seconds=300, what="the tenant's pods")
    reconcile()
    assert len(services) == 1 and 0 not in ready_counts, (services, ready_counts)
    cluster.kubectl("delete", "namespace", NAMESPACE, seconds=300)
