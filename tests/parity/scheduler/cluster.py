"""Runs either scheduler on our API server, and stands in for the kubelet and the PV controller."""

import contextlib
import itertools
import json
import re
from collections.abc import Iterator
from pathlib import Path

import httpx

from tests.parity.api_server import ApiServer, api_server
from tests.parity.implementations import ROOT, Implementation, running_process
from tests.parity.scheduler.pods import TAINTED_NODE
from tests.parity.scheduler.scripted_extender import running_extenders
from tests.parity.scheduler.sequences import DEVICES, DRIVER, STORAGE
from tests.ports import free_port
from tests.support.waiting import eventually

_CONTENT_TYPES = {
    "PATCH": "application/strategic-merge-patch+json",
    "JSON_PATCH": "application/json-patch+json",
}
_BOUND = "pv.kubernetes.io/bind-completed"
_SELECTED_NODE = "volume.kubernetes.io/selected-node"
_QUEUED_PODS = re.compile(r'^scheduler_pending_pods\{queue="(?:active|backoff)"\} (\S+)$', re.MULTILINE)


def _scheduler_profile(name: str, scoring_strategy: dict | None) -> dict:
    """Returns a profile in which ImageLocality only breaks ties, because upstream breaks them at random."""
    weights = {"TaintToleration": 3, "NodeAffinity": 2, "PodTopologySpread": 2, "InterPodAffinity": 2}
    weights |= {"DynamicResources": 2, "NodeResourcesBalancedAllocation": 1, "VolumeBinding": 1}
    arguments = []
    if scoring_strategy:
        weights["NodeResourcesFit"] = 1
        arguments.append({"name": "NodeResourcesFit", "args": {"scoringStrategy": scoring_strategy}})
    enabled = [{"name": plugin, "weight": weight * 101} for plugin, weight in weights.items()]
    score = {"disabled": [{"name": "*"}], "enabled": [*enabled, {"name": "ImageLocality", "weight": 1}]}
    return {"schedulerName": name, "plugins": {"score": score}, "pluginConfig": arguments}


def _scheduler_configuration(kubeconfig: Path, extenders: list[dict]) -> dict:
    resources = [{"name": "cpu", "weight": 3}, {"name": "memory", "weight": 1}]
    resources.append({"name": "example.com/gpu", "weight": 2})
    shape = [{"utilization": percent, "score": score} for percent, score in ((0, 2), (60, 10), (100, 0))]
    ratio = {"type": "RequestedToCapacityRatio", "requestedToCapacityRatio": {"shape": shape}}
    return {
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "clientConnection": {"kubeconfig": str(kubeconfig), "qps": 5000, "burst": 5000},
        "leaderElection": {"leaderElect": False},
        "podMaxBackoffSeconds": 1,
        "extenders": extenders,
        "profiles": [
            _scheduler_profile("default-scheduler", {"type": "LeastAllocated"}),
            _scheduler_profile("most-allocated", {"type": "MostAllocated", "resources": resources}),
            _scheduler_profile("no-resource-score", None),
            _scheduler_profile("ratio", {**ratio, "resources": resources}),
        ],
    }


def _shared_objects() -> Iterator[tuple[str, str, dict]]:
    """Yields the collection, name and fields of each object that all sequences use."""
    priorities = "/apis/scheduling.k8s.io/v1/priorityclasses"
    for name, value in {"marker": -1000, "low": -10, "medium": 10, "high": 20}.items():
        yield priorities, name, {"value": value}
    yield priorities, "high-without-preemption", {"value": 20, "preemptionPolicy": "Never"}
    overhead = {"podFixed": {"cpu": "400m", "memory": "300Mi"}}
    yield "/apis/node.k8s.io/v1/runtimeclasses", "with-overhead", {"handler": "vm", "overhead": overhead}
    classes = f"{STORAGE}/storageclasses"
    delayed = {"provisioner": DRIVER, "volumeBindingMode": "WaitForFirstConsumer"}
    zones = [{"matchLabelExpressions": [{"key": "topology.kubernetes.io/zone", "values": ["x"]}]}]
    yield classes, "immediate", {"provisioner": DRIVER}
    yield classes, "static", {**delayed, "provisioner": "kubernetes.io/no-provisioner"}
    yield classes, "dynamic", delayed
    yield classes, "zonal", {**delayed, "allowedTopologies": zones}
    yield f"{DEVICES}/deviceclasses", "gpu", {"spec": {}}
    yield "/api/v1/nodes", TAINTED_NODE, {"spec": {"taints": [{"key": "reserved", "effect": "NoSchedule"}]}}


class Cluster:
    def __init__(
        self,
        scheduler: Implementation,
        server: ApiServer,
        client: httpx.Client,
        pod_watch: Iterator[str],
        extenders: list[dict],
    ) -> None:
        #: The pods by UID, as of the last ``wait_for_queue``.
        self.pods: dict[str, dict] = {}
        self._client, self._pod_watch = client, pod_watch
        self._log = server.log.with_name("kube-scheduler.log")
        config = server.log.with_name("kube-scheduler.json")
        config.write_text(
            json.dumps(_scheduler_configuration(server.kubeconfig("system:kube-scheduler", ""), extenders))
        )
        certificate_file, key_file = server.pki.issue("kube-scheduler", sans=("127.0.0.1",))
        self._tls, self._port = server.pki.client_context(), free_port()
        self._command = [
            *scheduler.command("kube-scheduler"),
            f"--config={config}",
            "--bind-address=127.0.0.1",
            f"--secure-port={self._port}",
            f"--tls-cert-file={certificate_file}",
            f"--tls-private-key-file={key_file}",
            "--authorization-always-allow-paths=/metrics",
        ]
        self._running = contextlib.ExitStack()
        self._serial = itertools.count()

    def start_scheduler(self) -> None:
        self._running.enter_context(running_process(self._command, self._log))

    def stop_scheduler(self) -> None:
        self._running.close()

    def send(self, method: str, path: str, body: dict | None = None) -> httpx.Response:
        headers = {"content-type": _CONTENT_TYPES.get(method, "application/json")}
        if method == "JSON_PATCH":
            return self._client.patch(path, json=[body], headers=headers)
        return self._client.request(method, path, json=body, headers=headers)

    def list(self, path: str) -> list[dict]:
        return self._client.get(path).raise_for_status().json()["items"]

    def wait_for_queue(self) -> None:
        """Waits until the scheduler has rejected a new pod of the lowest priority."""
        name, path = f"marker-{next(self._serial)}", "/api/v1/namespaces/default/pods"
        spec = {
            "containers": [{"name": "main", "image": "none"}],
            "priorityClassName": "marker",
            "nodeSelector": {"sequence": "none"},
        }
        self.send("POST", path, {"metadata": {"name": name}, "spec": spec}).raise_for_status()
        try:
            while not self._is_rejected_marker(json.loads(next(self._pod_watch)), name):
                pass
        except httpx.ReadTimeout:
            raise AssertionError(f"kube-scheduler is stuck:\n{self._log.read_text()[-3000:]}") from None
        self.send("DELETE", f"{path}/{name}").raise_for_status()

    def wait_for_backoff(self) -> None:
        """Waits until upstream's queues are empty. A marker pod would overtake the pods that back off."""

        def is_empty() -> bool:
            url = f"https://127.0.0.1:{self._port}/metrics"
            response = httpx.get(url, verify=self._tls, trust_env=False, timeout=60)
            counts = _QUEUED_PODS.findall(response.raise_for_status().text)
            assert counts, "kube-scheduler does not report its queues"
            return not any(map(float, counts))

        eventually(is_empty, "empty scheduling queues")

    def _is_rejected_marker(self, event: dict, name: str) -> bool:
        """Applies a watch event to ``pods``, and returns whether it is the rejection of that marker pod."""
        pod = event["object"]
        if pod["metadata"]["namespace"] == "default":
            return pod["metadata"]["name"] == name and "conditions" in pod["status"]
        self.pods[pod["metadata"]["uid"]] = pod
        if event["type"] == "DELETED":
            del self.pods[pod["metadata"]["uid"]]
        return False

    def retry_pods(self) -> None:
        """Makes the scheduler retry its unschedulable pods, by adding a node that none of them can use."""
        name = f"trigger-{next(self._serial)}"
        self.send("POST", "/api/v1/nodes", {"metadata": {"name": name}}).raise_for_status()
        self.wait_for_queue()
        self.send("DELETE", f"/api/v1/nodes/{name}").raise_for_status()

    def start_pods(self, pods: list[dict]) -> None:
        """Gives newly bound pods distinct start times, which break ties between preemption victims."""
        for pod in pods:
            if pod["spec"].get("nodeName") and "startTime" not in pod["status"]:
                status = {"startTime": f"2020-01-01T00:00:{pod['metadata']['name'][-2:]}Z"}
                self.send("PATCH", f"{pod_api_path(pod)}/status", {"status": status}).raise_for_status()

    def bind_pvcs(self, pvcs: list[dict]) -> bool:
        """Completes the bindings that the scheduler has begun. Returns whether there were any."""
        if all(_BOUND in pvc["metadata"].get("annotations", ()) for pvc in pvcs):
            return False
        references = {
            pv["spec"].get("claimRef", {}).get("uid"): pv["metadata"]["name"]
            for pv in self.list("/api/v1/persistentvolumes")
        }
        changed = False
        for pvc in pvcs:
            metadata = pvc["metadata"]
            annotations, volume = metadata.get("annotations", {}), references.get(metadata["uid"])
            if _BOUND in annotations or not (volume or _SELECTED_NODE in annotations):
                continue
            patch = {"metadata": {"annotations": {_BOUND: "yes"}}}
            patch["spec"] = {"volumeName": volume or self._provision_volume(pvc)}
            path = f"/api/v1/namespaces/{metadata['namespace']}/persistentvolumeclaims/{metadata['name']}"
            self.send("PATCH", path, patch).raise_for_status()
            changed = True
        return changed

    def _provision_volume(self, pvc: dict) -> str:
        name = f"provisioned-{next(self._serial)}"
        spec = {
            "capacity": pvc["spec"]["resources"]["requests"],
            "accessModes": pvc["spec"]["accessModes"],
            "claimRef": {key: pvc["metadata"][key] for key in ("namespace", "name", "uid")},
            "csi": {"driver": DRIVER, "volumeHandle": name},
        }
        pv = {"metadata": {"name": name}, "spec": spec}
        self.send("POST", "/api/v1/persistentvolumes", pv).raise_for_status()
        return name


def pod_api_path(pod: dict) -> str:
    return f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"


@contextlib.contextmanager
def running_cluster(
    scheduler: Implementation, directory: Path, with_extenders: bool = False
) -> Iterator[Cluster]:
    """Runs a scheduler on this checkout's API server, which can inject faults."""
    plugins = "ServiceAccount,TaintNodesByCondition,StorageObjectInUseProtection,PodResizeValidator"
    flags = {"faults": "{}", "disable-admission-plugins": plugins}
    with (
        running_extenders() if with_extenders else contextlib.nullcontext([]) as extenders,
        api_server(Implementation("ours", ROOT), directory, flags) as server,
        server.client() as client,
        client.stream("GET", "/api/v1/pods?watch=true", timeout=180) as watch,
    ):
        result = Cluster(scheduler, server, client, watch.iter_lines(), extenders)
        result.start_scheduler()
        try:
            for path, name, fields in _shared_objects():
                result.send("POST", path, {"metadata": {"name": name}, **fields}).raise_for_status()
            yield result
        finally:
            result.stop_scheduler()
