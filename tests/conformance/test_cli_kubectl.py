"""kubectl against this API server. Source: test/e2e/kubectl/{kubectl,logs}.go."""

import contextlib
import json
import re
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conformance.conftest import Cluster, Namespace, shell, unique_name
from tests.e2e.cluster import IMAGE, Object, container, eventually, idle_pod, kubectl_path, pod

conformance = pytest.mark.conformance
_KUBECTL = "[sig-cli] Kubectl client"


def _replication_controller(name: str, replicas: int = 1) -> Object:
    main = container("testserver", "http", "6379", ports=[{"name": "server", "containerPort": 6379}])
    template = {
        "metadata": {"labels": {"app": name, "role": "primary"}},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [main]},
    }
    spec = {"replicas": replicas, "selector": {"app": name, "role": "primary"}, "template": template}
    return {"apiVersion": "v1", "kind": "ReplicationController", "metadata": {"name": name}, "spec": spec}


def _wait_for_running_pods(namespace: Namespace, name: str, count: int) -> list[str]:
    """Names of a controller's pods, once exactly the desired number exist and are running."""

    template = '{range .items[?(@.status.phase=="Running")]}{.metadata.name} {end}'

    def names() -> list[str]:
        return namespace.kubectl("get", "pods", "-l", f"app={name}", "-o", f"jsonpath={template}").split()

    return eventually(names, lambda actual: len(actual) == count, what=f"{count} running pods of {name}")


@conformance(
    f"{_KUBECTL} Kubectl api-versions should check if v1 is in available api versions",
    f"{_KUBECTL} Kubectl cluster-info should check if Kubernetes control plane services is included in cluster-info",
    f"{_KUBECTL} Kubectl version should check is all data is printed",
)
def test_kubectl_prints_api_versions_cluster_info_and_version(cluster: Cluster) -> None:
    assert "v1" in cluster.kubectl("api-versions").splitlines()
    info = re.sub(r"\x1b\[[0-9;]*m", "", cluster.kubectl("cluster-info"))
    assert f"Kubernetes control plane is running at {cluster.api.server}" in info
    lines = cluster.kubectl("version").splitlines()
    for prefix in ("Client Version: v1.", "Server Version: v1."):
        assert any(line.startswith(prefix) for line in lines), lines


@conformance(
    f"{_KUBECTL} Update Demo should create and stop a replication controller",
    f"{_KUBECTL} Update Demo should scale a replication controller",
    f"{_KUBECTL} Kubectl patch should add annotations for pods in rc",
    f"{_KUBECTL} Kubectl describe should check if kubectl describe prints relevant information for rc and pods",
    f"{_KUBECTL} Kubectl expose should create services for rc",
)
def test_kubectl_creates_scales_describes_exposes_and_deletes_rc(namespace: Namespace) -> None:
    name = "demo"
    manifest = json.dumps(_replication_controller(name, 2))
    namespace.kubectl("create", "-f", "-", stdin=manifest)
    _wait_for_running_pods(namespace, name, 2)
    for count in (1, 2):
        namespace.kubectl("scale", "rc", name, f"--replicas={count}", "--timeout=1m")
        pods = _wait_for_running_pods(namespace, name, count)
    for item in pods:
        namespace.kubectl("patch", "pod", item, "-p", '{"metadata":{"annotations":{"x":"y"}}}')
        assert namespace.pod(item)["metadata"]["annotations"]["x"] == "y"

    node = namespace.pod(pods[0])["spec"]["nodeName"]
    pod_lines = "Name:|Namespace:|Node:|Labels:|role=primary|Status:|Running|IP:|Image:|State:|QoS Class:"
    described = {
        ("pod", pods[0]): f"{pod_lines}|Controlled By: ReplicationController/{name}",
        ("rc", name): "Name:|Selector:|Labels:|Replicas: 2 current / 2 desired|Pod Template:|Events:|"
        "Pods Status: 2 Running / 0 Waiting / 0 Succeeded / 0 Failed",
        ("node", node): "Name:|Labels:|Conditions:|MemoryPressure|Addresses:|Capacity:|Kubelet Version:|Pods",
        ("namespace", namespace.name): "Name:|Labels:|Status: Active",
    }
    for target, expected in described.items():
        text = " ".join(namespace.kubectl("describe", *target).split())
        assert [part for part in expected.split("|") if part not in text] == [], (target, text)

    namespace.kubectl("expose", "rc", name, "--name=rm2", "--port=1234", "--target-port=6379")
    namespace.kubectl("expose", "service", "rm2", "--name=rm3", "--port=2345", "--target-port=6379")
    for exposed, port in (("rm2", 1234), ("rm3", 2345)):
        (service_port,) = namespace.api.get(namespace.path("v1", "services", exposed))["spec"]["ports"]
        assert (service_port["port"], service_port["targetPort"]) == (port, 6379)
        eventually(
            lambda exposed=exposed: namespace.api.get(namespace.path("v1", "endpoints", exposed)).get(
                "subsets"
            ),
            lambda subsets: bool(subsets) and subsets[0]["ports"][0]["port"] == 6379,
            what=f"endpoints of {exposed}",
        )
    namespace.kubectl("delete", "--grace-period=0", "--force", "-f", "-", stdin=manifest)
    _wait_for_running_pods(namespace, name, 0)


@conformance(
    f"{_KUBECTL} Kubectl run pod should create a pod from an image when restart is Never",
    f"{_KUBECTL} Kubectl label should update the label on a resource",
    f"{_KUBECTL} Kubectl replace should update a single-container pod's image",
    f"{_KUBECTL} Kubectl server-side dry-run should check if kubectl can dry-run update Pods",
    f"{_KUBECTL} Kubectl diff should check if kubectl diff finds a difference for Deployments",
)
def test_kubectl_runs_labels_and_replaces_pod(shared: Namespace) -> None:
    name = unique_name("run")
    shared.kubectl(
        "run", name, "--restart=Never", f"--image={IMAGE}", "--labels=run=one", "--", "sleep", "600"
    )
    current = shared.pod(name)
    assert [item["image"] for item in current["spec"]["containers"]] == [IMAGE]
    assert current["spec"]["restartPolicy"] == "Never"
    shared.wait_for_pod_phase(name)

    shared.kubectl("label", "pods", name, "testing-label=testing-value")
    assert "testing-value" in shared.kubectl("get", "pod", name, "-L", "testing-label")
    shared.kubectl("label", "pods", name, "testing-label-")
    assert "testing-value" not in shared.kubectl("get", "pod", name, "-L", "testing-label")

    change = json.dumps({"spec": {"containers": [{"name": name, "image": "example.com/other:1"}]}})
    shared.kubectl("patch", "pod", name, "-p", change, "--dry-run=server")
    assert shared.pod(name)["spec"]["containers"][0]["image"] == IMAGE

    body = json.loads(shared.kubectl("get", "pod", name, "-o", "json"))
    body["spec"]["containers"][0]["image"] = "example.com/other:1"
    shared.kubectl("replace", "-f", "-", stdin=json.dumps(body))
    assert shared.pod(name)["spec"]["containers"][0]["image"] == "example.com/other:1"

    template = {"metadata": {"labels": {"app": name}}, "spec": idle_pod(name)["spec"]}
    spec = {"replicas": 0, "selector": {"matchLabels": {"app": name}}, "template": template}
    deployment = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}
    shared.kubectl("create", "-f", "-", stdin=json.dumps(deployment))
    template["spec"]["containers"][0]["image"] = "example.com/other:1"
    difference = shared.kubectl("diff", "-f", "-", stdin=json.dumps(deployment), check=False)
    assert f"-      - image: {IMAGE}" in difference.replace("-        image", "-      - image")
    assert "example.com/other:1" in difference


@contextlib.contextmanager
def _kubectl_proxy(cluster: Cluster, *options: str) -> Iterator[str]:
    """kubectl proxy; yields its first line."""
    command = [kubectl_path(), "--kubeconfig", str(cluster.kubeconfig), "proxy", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield process.stdout.readline()
        finally:
            process.terminate()


@conformance(
    f"{_KUBECTL} Proxy server should support proxy with --port 0",
    f"{_KUBECTL} Proxy server should support --unix-socket=/path",
)
def test_kubectl_proxy_listens_on_port_and_unix_socket(cluster: Cluster, tmp_path: Path) -> None:
    with _kubectl_proxy(cluster, "--port=0", "--disable-filter") as line:
        address = line.split()[-1]
        with urllib.request.urlopen(f"http://{address}/api/") as response:
            assert json.load(response)["versions"] == ["v1"]
    socket_path = tmp_path / "socket"
    with _kubectl_proxy(cluster, f"--unix-socket={socket_path}"), socket.socket(socket.AF_UNIX) as client:
        client.connect(str(socket_path))
        client.sendall(b"GET /api/ HTTP/1.0\r\nHost: localhost\r\n\r\n")
        received = b""
        while part := client.recv(4096):
            received += part
        assert json.loads(received.partition(b"\r\n\r\n")[2])["versions"] == ["v1"]


@conformance("[sig-cli] Kubectl logs logs should be able to retrieve and filter logs")
def test_kubectl_logs_filters_by_lines_bytes_and_time(shared: Namespace) -> None:
    name = unique_name("logs")
    shared.run(pod(name, shell("for i in $(seq 10); do echo line $i; done; exec sleep 600")))
    # The log is written a moment after the container has started.
    eventually(lambda: shared.kubectl("logs", name), lambda text: "line 10" in text, what="all lines")
    assert shared.kubectl("logs", name, "--tail=1") == "line 10\n"
    assert shared.kubectl("logs", name, "--limit-bytes=1") == "l"
    stamped = shared.kubectl("logs", name, "--tail=1", "--timestamps")
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d+(Z|[+-]\d\d:\d\d) line 10\n", stamped)
    assert len(shared.kubectl("logs", name, "--since=24h").splitlines()) == 10
    time.sleep(1.1)  # what --since=1s leaves out is older than that
    assert shared.kubectl("logs", name, "--since=1s") == ""


@conformance(f"{_KUBECTL} Guestbook application should create and stop a working application")
def test_guestbook_frontend_reaches_backend_through_service(namespace: Namespace) -> None:
    # A front end that asks a back end by its Service's name.
    handler = "#!/bin/sh\necho 'Content-Type: text/plain'\necho\nhttpget -T 5 -qO- http://backend/echo?msg=$QUERY_STRING\n"
    frontend = shell(
        "mkdir -p /www/cgi-bin; printf '%s' \"$HANDLER\" >/www/cgi-bin/ask; chmod +x /www/cgi-bin/ask; "
        "exec httpd -f -p 8080 -h /www",
        env=[{"name": "HANDLER", "value": handler}],
        ports=[{"containerPort": 8080}],
    )
    parts = {"frontend": (frontend, 2), "backend": (container("testserver", "http", "8080"), 2)}
    objects = []
    for name, (main, replicas) in parts.items():
        template = {"metadata": {"labels": {"app": name}}}
        template["spec"] = {"terminationGracePeriodSeconds": 0, "containers": [main]}
        spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
        ports = [{"port": 80, "targetPort": 8080}]
        objects += [
            {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec},
            {
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": {"name": name},
                "spec": {"selector": {"app": name}, "ports": ports},
            },
        ]
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    namespace.kubectl("create", "-f", "-", stdin=manifest)
    request_path = namespace.path("v1", "services", "frontend", "proxy") + "/cgi-bin/ask?TestEntry"
    eventually(
        lambda: namespace.api.request("GET", request_path).data,
        lambda data: data == b"TestEntry",
        what="an entry",
    )
    namespace.kubectl("delete", "--grace-period=0", "--force", "-f", "-", stdin=manifest)
    _wait_for_running_pods(namespace, "frontend", 0)
