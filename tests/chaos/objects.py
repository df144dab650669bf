"""The objects that the workload writes, and the summaries of them that the checks read."""

from tests.chaos.api import Object
from tests.e2e.cluster import container, workload

QUOTA = 3
REPLICAS = 2
COMPLETIONS = 3
NODES = "/api/v1/nodes"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
LEADER_LEASES = ("kube-controller-manager", "kube-scheduler")
_INDEX = "batch.kubernetes.io/job-completion-index"


def register_config_map(name: str, value: str, version: int = 0) -> Object:
    """A ConfigMap with one value. Without managed fields, equal requests store equal bytes."""
    metadata: Object = {"name": name, "managedFields": [{}]}
    if version:
        metadata["resourceVersion"] = str(version)
    return {"metadata": metadata, "data": {"value": value}}


def quota() -> Object:
    return {"metadata": {"name": "secrets"}, "spec": {"hard": {"count/secrets": str(QUOTA)}}}


def service(name: str, cluster_ip: str = "", node_port: int = 0) -> Object:
    ports = [{"port": 80, "nodePort": node_port}]
    return {"metadata": {"name": name}, "spec": {"type": "NodePort", "clusterIP": cluster_ip, "ports": ports}}


def _pod_spec(*command: str) -> Object:
    return {
        "containers": [container(*command)],
        "terminationGracePeriodSeconds": 1,
        "automountServiceAccountToken": False,
        # The Nodes that only exist to get a pod CIDR lack this label.
        "nodeSelector": {"kubernetes.io/os": "linux"},
    }


def stateful_set(name: str) -> Object:
    return workload("StatefulSet", name, _pod_spec("sleep", "infinity"), replicas=REPLICAS, serviceName=name)


def job(name: str) -> Object:
    spec = {
        "completionMode": "Indexed",
        "completions": COMPLETIONS,
        "parallelism": COMPLETIONS,
        "podReplacementPolicy": "Failed",
        "backoffLimit": 100,
        "template": {"spec": _pod_spec("sleep", "1") | {"restartPolicy": "Never"}},
    }
    return {"metadata": {"name": name}, "spec": spec}


def summarize_service(obj: Object) -> Object:
    spec = obj["spec"]
    return {"clusterIP": spec["clusterIP"], "nodePort": spec["ports"][0]["nodePort"]}


def summarize_node(obj: Object) -> Object:
    return {"podCIDR": obj.get("spec", {}).get("podCIDR")}


def summarize_lease(obj: Object) -> Object:
    return {"holder": obj["spec"].get("holderIdentity")}


def summarize_pod(obj: Object) -> Object:
    """``identity`` is what must run only once: a StatefulSet's pod name, or a Job's name and index."""
    metadata = obj["metadata"]
    index = metadata.get("annotations", {}).get(_INDEX)
    return {
        "uid": metadata["uid"],
        "identity": f"{metadata['labels']['job-name']}/{index}" if index else metadata["name"],
        "job": bool(index),
        "node": obj["spec"].get("nodeName", ""),
        "phase": obj["status"]["phase"],
        "deleting": "deletionTimestamp" in metadata,
    }


def summarize_job(obj: Object) -> Object:
    return {"complete": "completionTime" in obj.get("status", {})}
