"""Simulated nodes and their pods, as kubectl sees them."""

import json
from typing import Any

from tests.component.dev.conftest import Kubectl, Start


def _pod(name: str, *, annotations: dict[str, str] | None = None, **spec: Any) -> dict[str, Any]:
    container = {"name": "main", "image": "example.com/app:1"}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "annotations": annotations or {}},
        "spec": {"containers": [container], **spec},
    }


def test_simulated_nodes_are_ready_and_have_zones(kubectl: Kubectl) -> None:
    kubectl.wait("nodes", "condition=Ready", "--all")
    nodes = json.loads(kubectl("get", "nodes", "-o", "json"))["items"]
    assert [node["metadata"]["labels"]["topology.kubernetes.io/zone"] for node in nodes] == ["a", "b"]
    assert all(node["status"]["allocatable"]["pods"] == "110" for node in nodes)


def test_simulated_deployment_becomes_available_and_responds(kubectl: Kubectl) -> None:
    kubectl("create", "deployment", "web", "--image=nginx", "--replicas=3")
    kubectl.wait("deployment/web", "condition=Available")
    assert "simulated container of nginx\n" in kubectl("logs", "deployment/web")
    assert "hello" in kubectl("exec", "deployment/web", "--", "echo", "hello")
    missing = kubectl("exec", "deployment/web", "--", "bash", code=127)
    assert 'exec: "bash": executable file not found in $PATH' in missing
    assert kubectl("top", "pods", "-l", "app=web").count(" 10m ") == 3
    kubectl("delete", "deployment", "web")
    kubectl.wait("pods", "delete", "-l", "app=web")


def test_simulated_job_succeeds_after_init_containers(kubectl: Kubectl) -> None:
    template = _pod("x", restartPolicy="Never", initContainers=[{"name": "before", "image": "b"}])
    job = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "work"},
        "spec": {"template": {"spec": template["spec"]}},
    }
    kubectl.apply(job)
    kubectl.wait("job/work", "condition=Complete")
    status = json.loads(kubectl("get", "pods", "-l", "job-name=work", "-o", "json"))["items"][0]["status"]
    assert status["phase"] == "Succeeded"
    assert status["initContainerStatuses"][0]["state"]["terminated"]["reason"] == "Completed"


def test_behaviour_annotation_simulates_crash_and_image_pull_failure(kubectl: Kubectl) -> None:
    kubectl.apply(_pod("crashes", annotations={"simulation.kubeforge.io/behaviour": "run=0s,exit=3"}))
    path = "jsonpath={.status.containerStatuses[0].state.waiting.reason}"
    kubectl.wait("pod/crashes", f"{path}=CrashLoopBackOff")
    status = json.loads(kubectl("get", "pod", "crashes", "-o", "json"))["status"]
    assert status["containerStatuses"][0]["lastState"]["terminated"]["exitCode"] == 3
    kubectl.apply(_pod("missing", annotations={"simulation.kubeforge.io/behaviour": "image=missing"}))
    kubectl.wait("pod/missing", f"{path}=ImagePullBackOff")


def test_lost_node_becomes_not_ready_after_time_skip_and_recovers(start: Start) -> None:
    _, kubectl = start(nodes=2)
    kubectl("annotate", "node", "node-1", "simulation.kubeforge.io/state=lost")
    kubectl("create", "--raw", "/api/v1/nodes/node-2/proxy/clock?advance=10m", "-f", "/dev/null")
    kubectl.wait("node/node-1", "condition=Ready=Unknown")
    assert kubectl("get", "node", "node-2").count(" Ready ") == 1
    kubectl("annotate", "node", "node-1", "simulation.kubeforge.io/state-")
    kubectl.wait("node/node-1", "condition=Ready")


def test_created_node_is_simulated_and_deleted_node_stays_deleted(start: Start) -> None:
    _, kubectl = start(nodes=1)
    kubectl.apply({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "more", "labels": {"a": "b"}}})
    kubectl.wait("node/more", "condition=Ready")
    kubectl.apply(_pod("there", nodeSelector={"a": "b"}))
    kubectl.wait("pod/there", "condition=Ready")
    kubectl("delete", "node", "more")
    assert kubectl("get", "nodes", "-o", "name") == "node/node-1\n"


def test_pvc_gets_simulated_pv_that_is_deleted_with_it(kubectl: Kubectl) -> None:
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    mounted = {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}
    kubectl.apply(
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim}
    )
    kubectl.apply(_pod("stores", volumes=[mounted]))
    kubectl.wait("pod/stores", "condition=Ready")
    assert kubectl("get", "pvc", "data", "-o", "jsonpath={.status.capacity.storage}") == "1Gi"
    volume = kubectl("get", "pvc", "data", "-o", "jsonpath={.spec.volumeName}")
    kubectl("delete", "pod/stores", "pvc/data")
    kubectl.wait(f"pv/{volume}", "delete")
