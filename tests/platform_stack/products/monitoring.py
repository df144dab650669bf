"""kube-prometheus-stack with the manual's values, and prometheus-adapter.

The inventory needs `monitoring: {enabled: true}` and a default StorageClass.
"""

import json
import urllib.parse
from typing import Any

from tests.e2e.cluster import REPOSITORY, Cluster, Object, container, eventually, names, service, workload
from tests.platform_stack.stack import CONTROL_PLANE, Stack

NAMESPACE = "monitoring"
#: Prometheus keeps its data on this node's disk, so the suite must not remove it.
STORAGE_NODE = "w1"
_CHARTS = "https://prometheus-community.github.io/helm-charts"
_PROMETHEUS = "monitoring-kube-prometheus-prometheus"
_ALERTMANAGER = "monitoring-kube-prometheus-alertmanager"
_APPLICATION = "autoscaled"
_SECONDS = 300
_CONTROL_PLANE_JOBS = ("apiserver", "kube-controller-manager", "kube-scheduler", "kube-etcd")
_NODE_JOBS = ("kubelet", "kube-proxy", "node-exporter")
_ITEMS_PER_WORKER = 10
#: These describe the computer that all local machines share, and what the other products request of it.
_UNRELATED_RULE_GROUPS = ("node-exporter", "node-network", "kubernetes-resources")
#: The first two fire by design. Without quotas, a PVC's metrics describe this computer's disk.
_UNRELATED_ALERTS = (
    "Watchdog",
    "InfoInhibitor",
    "KubePersistentVolumeFillingUp",
    "KubePersistentVolumeInodesFillingUp",
)


def addons(stack: Stack) -> list[Object]:
    pvc = {"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}}
    prometheus = {
        "storageSpec": {"volumeClaimTemplate": pvc},
        "nodeSelector": {"kubernetes.io/hostname": STORAGE_NODE},
    }
    stack_chart = stack.chart("kube-prometheus-stack", repository=_CHARTS, version="88.5.3") | {
        "value_files": [str(REPOSITORY / "examples/monitoring/values.yaml")],
        "values": {"grafana": {"enabled": False}, "prometheus": {"prometheusSpec": prometheus}},
    }
    rule = {
        "seriesQuery": 'queue_length{namespace!="",service!=""}',
        "resources": {"template": "<<.Resource>>"},
        "metricsQuery": "max(<<.Series>>{<<.LabelMatchers>>}) by (<<.GroupBy>>)",
    }
    adapter_chart = stack.chart("prometheus-adapter", repository=_CHARTS, version="5.3.0") | {
        "values": {
            "prometheus": {"url": f"http://{_PROMETHEUS}.{NAMESPACE}.svc"},
            "metricsRelistInterval": "15s",
            "rules": {"default": False, "custom": [rule]},
        }
    }
    return [
        stack.namespace(NAMESPACE),  # The node exporter uses the host's network and files.
        {"name": "monitoring", "namespace": NAMESPACE, "chart": stack_chart, "timeout": "10m"},
        {"name": "prometheus-adapter", "namespace": NAMESPACE, "chart": adapter_chart, "timeout": "10m"},
    ]


def use(stack: Stack) -> None:
    cluster = stack.cluster
    _deploy_application(cluster)
    _check_targets(cluster)
    _check_history(stack)
    _check_autoscaling(stack)
    _check_top_nodes(cluster)
    _check_alerts(cluster)


def _get(cluster: Cluster, backend: str, path: str) -> Any:
    """A Service's JSON response, through the API server's proxy. Waits until it is available."""
    url = f"/api/v1/namespaces/{NAMESPACE}/services/{backend}:http-web/proxy{path}"
    result = eventually(
        lambda: cluster.try_kubectl("get", "--raw", url),
        lambda result: result.returncode == 0,
        seconds=_SECONDS,
        what=f"a response from {backend}",
    )
    return json.loads(result.stdout)


def _prometheus(cluster: Cluster, endpoint: str, **parameters: str) -> Any:
    return _get(cluster, _PROMETHEUS, f"/api/v1/{endpoint}?{urllib.parse.urlencode(parameters)}")["data"]


def query(cluster: Cluster, expression: str) -> list[Object]:
    return list(_prometheus(cluster, "query", query=expression)["result"])


def _check_targets(cluster: Cluster) -> None:
    nodes = names(cluster.get("nodes")["items"])
    expected = {(job, cluster.addresses[node]) for job in _NODE_JOBS for node in nodes}
    expected |= {(job, address) for job in _CONTROL_PLANE_JOBS for address in CONTROL_PLANE.values()}

    def problems() -> list[str]:
        targets = _prometheus(cluster, "targets", state="active")["activeTargets"]
        found = {(target["labels"]["job"], target["labels"]["instance"].split(":")[0]) for target in targets}
        return [f"{job} at {address} is not a target" for job, address in sorted(expected - found)] + [
            f"{target['scrapeUrl']} is {target['health']}: {target['lastError']}"
            for target in targets
            if target["health"] != "up"
        ]

    eventually(problems, lambda found: not found, seconds=_SECONDS, what="every target up")
    eventually(
        lambda: query(cluster, "kube_node_info"),
        lambda samples: {sample["metric"]["node"] for sample in samples} == set(nodes),
        seconds=_SECONDS,
        what="the current nodes in kube-state-metrics",
    )


def _check_alerts(cluster: Cluster) -> None:
    def problems() -> list[str]:
        groups = _prometheus(cluster, "rules")["groups"]
        if "kubeforge" not in {group["name"] for group in groups}:
            return ["the manual's rules are not loaded"]
        rules = [(group["name"], rule) for group in groups for rule in group["rules"]]
        return [
            f"the rule {rule['name']} is {rule['health']}: {rule.get('lastError')}"
            for _, rule in rules
            if rule["health"] != "ok"
        ] + [
            f"{alert['labels']} fires"
            for group, rule in rules
            if group not in _UNRELATED_RULE_GROUPS and rule["name"] not in _UNRELATED_ALERTS
            for alert in rule.get("alerts", ())
            if alert["state"] == "firing"
        ]

    eventually(problems, lambda found: not found, seconds=_SECONDS, what="working rules and no alerts")
    eventually(
        lambda: {alert["labels"]["alertname"] for alert in _get(cluster, _ALERTMANAGER, "/api/v2/alerts")},
        lambda alerts: "Watchdog" in alerts,
        seconds=_SECONDS,
        what="the alert Watchdog in Alertmanager",
    )


def _check_top_nodes(cluster: Cluster) -> None:
    def memory_by_node() -> dict[str, str]:
        rows = map(str.split, cluster.try_kubectl("top", "nodes", "--no-headers").stdout.splitlines())
        return {row[0]: row[3] for row in rows if row[1].removesuffix("m").isdecimal()}

    nodes = set(names(cluster.get("nodes")["items"]))
    eventually(
        memory_by_node,
        lambda memory: set(memory) == nodes and "0Mi" not in memory.values(),
        seconds=_SECONDS,
        what="the usage of every node in kubectl top",
    )


def _deploy_application(cluster: Cluster) -> None:
    """A queue that exposes its length, and workers that an HPA scales by it."""
    labels = {"pod-security.kubernetes.io/enforce": "baseline"}
    # httpd derives the Content-Type that Prometheus requires from the file's name.
    script = "echo queue_length 1 >/tmp/metrics.txt; exec httpd -f -p 9376 -h /tmp"
    programs = {"queue": container("sh", "-c", script), "worker": container("sleep", "infinity")}
    queue = service("queue", ports=[{"name": "metrics", "port": 9376}])
    queue["metadata"]["labels"] = {"app": "queue"}
    metric = {
        "describedObject": {"apiVersion": "v1", "kind": "Service", "name": "queue"},
        "metric": {"name": "queue_length"},
        "target": {"type": "AverageValue", "averageValue": str(_ITEMS_PER_WORKER)},
    }
    cluster.apply(
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": _APPLICATION, "labels": labels}},
        *(
            workload("Deployment", name, {"terminationGracePeriodSeconds": 1, "containers": [program]})
            for name, program in programs.items()
        ),
        queue,
        {
            "apiVersion": "monitoring.coreos.com/v1",
            "kind": "ServiceMonitor",
            "metadata": {"name": "queue", "labels": {"release": "monitoring"}},
            "spec": {
                "selector": {"matchLabels": {"app": "queue"}},
                "endpoints": [{"port": "metrics", "path": "/metrics.txt", "interval": "5s"}],
            },
        },
        {
            "apiVersion": "autoscaling/v2",
            "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "worker"},
            "spec": {
                "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "worker"},
                "maxReplicas": 5,
                "metrics": [{"type": "Object", "object": metric}],
                "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
            },
        },
        namespace=_APPLICATION,
    )


def _check_autoscaling(stack: Stack) -> None:
    """Scales up in odd rounds and down in even ones, to a number that the round before did not leave."""
    cluster = stack.cluster
    workers = 3 if stack.round % 2 else 2
    length = workers * _ITEMS_PER_WORKER
    script = f"echo queue_length {length} >/tmp/new && mv /tmp/new /tmp/metrics.txt"
    eventually(
        lambda: cluster.try_kubectl("-n", _APPLICATION, "exec", "deployment/queue", "--", "sh", "-c", script),
        lambda result: result.returncode == 0,
        seconds=_SECONDS,
        what="a running queue",
    )

    def state() -> tuple[int, Object]:
        deployment, autoscaler = cluster.get("deployment/worker", "hpa/worker", namespace=_APPLICATION)[
            "items"
        ]
        return deployment["status"].get("readyReplicas", 0), autoscaler["status"]

    eventually(
        state,
        lambda found: found[0] == found[1].get("desiredReplicas") == workers,
        seconds=_SECONDS,
        what=f"{workers} workers for a queue of {length}",
    )
    [sample] = eventually(
        lambda: query(cluster, f"max(queue_length) == {length}"), seconds=_SECONDS, what="the new length"
    )
    time, value = sample["value"]
    stack.memory.setdefault("monitoring-samples", {})[str(time)] = value


def _check_history(stack: Stack) -> None:
    for time, value in stack.memory.get("monitoring-samples", {}).items():
        samples = _prometheus(stack.cluster, "query", query="max(queue_length)", time=time)["result"]
        assert [sample["value"][1] for sample in samples] == [value], f"Prometheus lost the data of {time}"
