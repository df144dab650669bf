"""log, exec, port-forward and proxy, end to end: kubectl → API server → a fake kubelet."""

import gc
import json
import os
import pty
import select
import socket
import subprocess
import sys

import kubernetes
import pytest

from tests.component.apiserver.fake_kubelet import FakeKubelet
from tests.component.apiserver.kubectl_command import kubectl
from tests.component.apiserver.running_server import RunningServer, find_kubectl
from tests.support.waiting import eventually


def test_pod_logs_and_kubelet_errors_are_proxied(
    apiserver: RunningServer, scheduled: str, kubelet: FakeKubelet
) -> None:
    response = apiserver.admin.get(f"{scheduled}/log?follow=true&tailLines=2")
    assert response.body == b"first\nsecond\n"
    assert kubelet.requests[-1][1].endswith("/p/c?follow=true&tailLines=2")
    assert apiserver.admin.get(f"{scheduled}/log?container=none").json["message"] == (
        "container none is not valid for pod p"
    )
    assert apiserver.admin.get(f"{scheduled}/log?tailLines=-1").status == 422


@pytest.mark.parametrize("websocket", [True, False], ids=["websocket", "spdy"])
def test_exec_passes_stdin_output_and_exit_code(
    apiserver: RunningServer, namespace: str, scheduled: str, websocket: bool
) -> None:
    result = kubectl(
        apiserver, namespace, "exec", "-i", "p", "--", "cat", "-", stdin="hello\n", websocket=websocket
    )
    assert (result.stdout, result.returncode) == ("HELLO\n", 0)
    assert result.stderr.startswith("cat -\n")
    large_input = "x" * 300_000
    result = kubectl(
        apiserver, namespace, "exec", "-i", "p", "--", "cat", stdin=large_input, websocket=websocket
    )
    assert result.stdout == large_input.upper()
    failed = kubectl(apiserver, namespace, "exec", "p", "--", "fail", websocket=websocket)
    assert failed.returncode == 3 and failed.stdout == "no input\n"


@pytest.mark.parametrize("websocket", [True, False], ids=["websocket", "spdy"])
def test_kubectl_port_forward_reaches_pod(
    apiserver: RunningServer, namespace: str, scheduled: str, websocket: bool
) -> None:
    binary = find_kubectl()
    if binary is None:
        pytest.skip("kubectl is not there")
    with subprocess.Popen(
        [binary, "--kubeconfig", str(apiserver.kubeconfig()), "-n", namespace, "port-forward", "p", ":80"],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={**os.environ, "KUBECTL_PORT_FORWARD_WEBSOCKETS": str(websocket).lower()},
    ) as process:
        try:
            assert process.stdout is not None
            line = process.stdout.readline()
            assert line.startswith("Forwarding from 127.0.0.1:"), line
            port = int(line.split("127.0.0.1:")[1].split(" ")[0])
            for _ in range(2):
                with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:
                    connection.sendall(b"ping" * 20_000)
                    connection.shutdown(socket.SHUT_WR)
                    received = b""
                    while data := connection.recv(65536):
                        received += data
                    assert received == b"ping" * 20_000
        finally:
            process.terminate()


def test_python_client_port_forward_succeeds(
    apiserver: RunningServer, namespace: str, scheduled: str
) -> None:
    script = """
import sys
from kubernetes import client, config, stream

config.load_kube_config(sys.argv[1])
core = client.CoreV1Api()
forward = stream.portforward(core.connect_get_namespaced_pod_portforward, "p", sys.argv[2], ports="80,81")
for port in (81, 80):
    end = forward.socket(port)
    end.settimeout(10)
    end.sendall(b"ping" * 20_000)
    received = b""
    while len(received) < 80_000:
        received += end.recv(65536)
    assert received == b"ping" * 20_000
    assert forward.error(port) is None
forward.close()
"""
    arguments = [sys.executable, "-c", script, str(apiserver.kubeconfig()), namespace]
    result = subprocess.run(arguments, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr


def test_websocket_port_forward_requires_port_parameter(apiserver: RunningServer, scheduled: str) -> None:
    headers = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Key": "x",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Protocol": "v4.channel.k8s.io",
    }
    response = apiserver.admin.get(f"{scheduled}/portforward", **headers)
    assert (response.status, response.json["message"]) == (400, 'query parameter "port" is required')


def test_websocket_exec_requires_create_permission(
    apiserver: RunningServer, namespace: str, scheduled: str
) -> None:
    admin = apiserver.admin
    base = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}"
    rules = [{"apiGroups": [""], "resources": ["pods", "pods/exec"], "verbs": ["get"]}]
    admin.post(f"{base}/roles", {"metadata": {"name": "reader"}, "rules": rules})
    subject = {"kind": "User", "name": "reader", "apiGroup": "rbac.authorization.k8s.io"}
    reference = {"kind": "Role", "name": "reader", "apiGroup": "rbac.authorization.k8s.io"}
    admin.post(
        f"{base}/rolebindings",
        {"metadata": {"name": "reader"}, "subjects": [subject], "roleRef": reference},
    )
    headers = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
        "Sec-WebSocket-Protocol": "v5.channel.k8s.io",
    }
    response = apiserver.user("reader").get(f"{scheduled}/exec?command=id&stdout=true", **headers)
    assert response.status == 403
    assert 'User "reader" cannot create resource "pods/exec"' in response.json["message"]


def test_node_proxy_reaches_kubelet(
    apiserver: RunningServer, namespace: str, scheduled: str, kubelet: FakeKubelet
) -> None:
    path = f"/api/v1/nodes/node-{namespace}/proxy"
    assert apiserver.admin.get(f"{path}/stats/summary?only=cpu").body == b"GET /stats/summary?only=cpu"
    redirect = apiserver.admin.get(path)
    assert (redirect.status, redirect.headers["Location"]) == (301, f"{path}/")
    rejected = apiserver.admin.get(f"{scheduled}/proxy/")
    assert rejected.json["message"] == "address not allowed"


def test_unreachable_kubelet_returns_500(apiserver: RunningServer, namespace: str, scheduled: str) -> None:
    status = {"status": {"daemonEndpoints": {"kubeletEndpoint": {"Port": 1}}}}
    apiserver.admin.merge_patch(f"/api/v1/nodes/node-{namespace}/status", status)
    response = apiserver.admin.get(f"{scheduled}/log")
    assert (
        response.status == 500 and "error dialing backend: dial tcp 127.0.0.1:1" in response.json["message"]
    )
    assert json.loads(response.body)["reason"] == "InternalError"


# The client leaves its socket to the garbage collector.
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_python_client_execs_over_older_websocket_protocol(
    apiserver: RunningServer, namespace: str, scheduled: str
) -> None:
    with kubernetes.config.new_client_from_config(str(apiserver.kubeconfig())) as client:
        core = kubernetes.client.CoreV1Api(client)
        session = kubernetes.stream.stream(
            core.connect_get_namespaced_pod_exec,
            "p",
            namespace,
            command=["fail"],
            stdout=True,
            stderr=True,
            stdin=False,
            tty=False,
            _preload_content=False,
        )
        try:
            session.run_forever(timeout=10)
            assert session.read_stdout() == "no input\n"
            assert session.read_stderr() == "fail\n"
            assert session.returncode == 3
        finally:
            session.close()
            del session, core
    gc.collect()


def test_exec_with_tty_is_resized_and_reads_input(
    apiserver: RunningServer, namespace: str, scheduled: str, kubelet: FakeKubelet
) -> None:
    binary = find_kubectl()
    if binary is None:
        pytest.skip("kubectl is not there")
    arguments = [binary, "--kubeconfig", str(apiserver.kubeconfig()), "-n", namespace]
    terminal, device = pty.openpty()
    command = ["setsid", "--ctty", *arguments, "exec", "-it", "p", "--", "sh"]
    child = subprocess.Popen(command, stdin=device, stdout=device, stderr=device)
    os.close(device)
    try:
        os.write(terminal, b"hello\n")
        output = b""
        while b"HELLO" not in output:
            ready, _, _ = select.select([terminal], [], [], 10)
            assert ready, f"nothing came, after {output!r}"
            output += os.read(terminal, 4096)
        size = eventually(
            lambda: next(iter(kubelet.resizes), None), "the terminal's size, on a stream of its own"
        )
        assert set(size) == {"Width", "Height"}
        assert "tty=1" in kubelet.requests[-1][1] and "error=1" not in kubelet.requests[-1][1]
    finally:
        child.kill()
        child.wait()
        os.close(terminal)
