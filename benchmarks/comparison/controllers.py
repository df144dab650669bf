"""The controller manager with all default controllers. This script reports pods as Ready, like a kubelet."""

from pathlib import Path

from comparison import cluster
from comparison.api import create_requests, path_of, status_patches
from comparison.client import MERGE, Job, Send, write
from comparison.side import Side
from tests.component.apiserver.running_server import RunningServer
from tests.support import dataset

TITLE, PROGRAM, PEER = "Controller manager", "kube-controller-manager", "kube-controller-manager"
NEEDS_ROOT = False
ROWS = {
    "deployment": "A new Deployment of 10 pods, until it is available",
    "endpoints": "One change among 1,000 endpoints",
    "memory": "RSS with 1,500 pods",
}
REPLICAS = 10
DEPLOYMENTS = f"/apis/apps/v1/namespaces/{cluster.NAMESPACE}/deployments"
SLICES = f"/apis/discovery.k8s.io/v1/namespaces/{cluster.NAMESPACE}/endpointslices"
ENDPOINTS = f"/api/v1/namespaces/{cluster.NAMESPACE}/endpoints"


def run(side: Side, directory: Path) -> None:
    with cluster.running_api_server() as (server, send):
        send(Job(create_requests(map(cluster.build_node, range(side.scaled(20))))))
        arguments = [
            f"--kubeconfig={server.kubeconfig('system:kube-controller-manager', 'bench')}",
            f"--service-account-private-key-file={server.folder / 'sa.key'}",
            f"--root-ca-file={server.authority.cafile}",
            *("--use-service-account-credentials=true", "--leader-elect=false", "--secure-port=0"),
            *("--node-monitor-grace-period=1h", *cluster.UNTHROTTLED),
            f"--flex-volume-plugin-dir={directory}",
        ]
        with side.running(arguments, directory / "log"):
            _measure_deployment_rollout(side, server, send, "warm-up", 1)
            if side.has_selected_rows("deployment", "memory"):
                count = side.scaled(50)
                with side.measure_cpu("deployment", count):
                    _measure_deployment_rollout(side, server, send, "web", count)
            if side.has_selected_rows("endpoints", "memory"):
                _measure_endpoint_changes(side, server, send)
            side.record_memory()


def _measure_deployment_rollout(
    side: Side, server: RunningServer, send: Send, prefix: str, count: int
) -> None:
    (pod,) = cluster.build_pods(1, prefix)

    def build_deployment(name: str) -> dataset.Object:
        labels = {"app": name}
        template = {"metadata": {"labels": labels}, "spec": pod["spec"]}
        spec = {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template}
        return {"metadata": {"name": name}, "spec": spec}

    def are_deployments_available() -> bool:
        pending = cluster.list_items(server, f"{cluster.PODS}?fieldSelector=status.phase%3DPending")
        send(Job(status_patches({**pod, "metadata": item["metadata"]} for item in pending), clients=2))
        statuses = [item["status"] for item in cluster.list_items(server, DEPLOYMENTS)]
        return all(status.get("availableReplicas") == REPLICAS for status in statuses)

    send(
        Job([write("POST", DEPLOYMENTS, build_deployment(f"{prefix}-{n}")) for n in range(count)], clients=1)
    )
    side.wait(are_deployments_available, "the Deployments are available")
    side.settle()


def _measure_endpoint_changes(side: Side, server: RunningServer, send: Send) -> None:
    pods = cluster.build_pods(side.scaled(dataset.ENDPOINTS), dataset.SERVICE_NAME)
    send(Job(create_requests(pods)))
    send(Job(status_patches(pods)))
    service = next(dataset.Dataset().service_with_endpoints())
    service["spec"]["selector"] = {"app": dataset.SERVICE_NAME}
    send(Job(create_requests([service])))

    def wait_for_ready_endpoints(count: int) -> None:
        def has_expected_endpoints() -> bool:
            if server.admin.get(SLICES).body.count(b'"ready":true') != count:
                return False
            subsets = [
                subset for item in cluster.list_items(server, ENDPOINTS) for subset in item.get("subsets", ())
            ]
            return sum(len(subset.get("addresses", ())) for subset in subsets) == count

        side.wait(has_expected_endpoints, f"{count} endpoints are ready", 0.1)

    wait_for_ready_endpoints(len(pods))
    side.settle()
    changed = pods[::33]
    not_ready = {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}
    with side.measure_cpu("endpoints", len(changed)):
        for number, pod in enumerate(changed, 1):
            send(Job([write("PATCH", f"{path_of(pod)}/status", not_ready, MERGE)]))
            wait_for_ready_endpoints(len(pods) - number)
        side.settle()
