"""The scheduler fills 500 nodes with four pods each. Then each pod of a higher priority preempts one."""

from pathlib import Path

from comparison import cluster
from comparison.api import create_requests
from comparison.client import Job, write
from comparison.side import Side

TITLE, PROGRAM, PEER = "Scheduler", "kube-scheduler", "kube-scheduler"
NEEDS_ROOT = False
ROWS = {
    "bind": "Schedule a pod on one of 500 nodes",
    "preempt": "Schedule a pod by preemption",
    "memory": "RSS with 2,000 pods",
}
UNSCHEDULED = f"{cluster.PODS}?fieldSelector=spec.nodeName%3D&limit=1"


def run(side: Side, directory: Path) -> None:
    with cluster.running_api_server() as (server, send):

        def measure_pod_scheduling(row: str, count: int, **spec: str) -> None:
            pods = cluster.build_pods(count, row)
            for pod in pods:
                container = {**pod["spec"]["containers"][0], "resources": {"requests": {"cpu": "1"}}}
                pod["spec"] |= {"containers": [container], "terminationGracePeriodSeconds": 0, **spec}
                del pod["spec"]["nodeName"]
            job = Job(create_requests(pods), clients=4)
            with side.measure_cpu(row, count):
                send(job)
                side.wait(lambda: not cluster.list_items(server, UNSCHEDULED), "all pods are scheduled", 0.5)
                side.settle()

        nodes = side.scaled(500)
        send(Job(create_requests(map(cluster.build_node, range(nodes)))))
        high = {"metadata": {"name": "high"}, "value": 1000}
        send(Job([write("POST", "/apis/scheduling.k8s.io/v1/priorityclasses", high)]))
        kubeconfig = server.kubeconfig("system:kube-scheduler", "bench")
        arguments = [f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        with side.running([*arguments, *cluster.UNTHROTTLED], directory / "log"):
            measure_pod_scheduling("warm-up", 1)
            measure_pod_scheduling("bind", 4 * nodes - 1)
            if side.has_selected_rows("preempt", "memory"):
                measure_pod_scheduling("preempt", side.scaled(100), priorityClassName="high")
            side.record_memory()
