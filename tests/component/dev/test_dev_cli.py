"""``kubeforge dev`` as users run it."""

import base64
import http.server
import json
import os
import signal
import ssl
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from control_plane.dev import credentials
from tests.component.dev.conftest import KUBECTL, Kubectl, Start

_THINGS = """
apiVersion: example.com/v1
kind: Thing
metadata: {name: one}
spec: {size: 3}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: things, singular: thing, kind: Thing}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""


def _run_kubeforge(*arguments: str, home: Path) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "XDG_STATE_HOME": str(home)}
    command = [sys.executable, "-m", "kubeforge", "dev", *arguments]
    return subprocess.run(command, capture_output=True, text=True, env=environment, timeout=60)


def test_dev_runs_command_against_cluster_and_returns_its_exit_code(tmp_path: Path) -> None:
    (tmp_path / "things.yaml").write_text(_THINGS)
    script = f"""
        {KUBECTL} get thing one -o 'jsonpath={{.spec.size}}'
        {KUBECTL} --kubeconfig $(dirname $KUBECONFIG)/users/ana.conf auth can-i create pods
        exit 7
    """
    options = ("--apply", str(tmp_path), "--user", "ana=view")
    result = _run_kubeforge(*options, "--", "sh", "-c", script, home=tmp_path)
    assert (result.returncode, result.stdout) == (7, "3no\n"), result.stderr


def test_background_dev_cluster_runs_until_stopped(tmp_path: Path) -> None:
    started = _run_kubeforge("--background", home=tmp_path)
    assert started.returncode == 0, started.stderr
    kubeconfig = Path(started.stdout.partition("KUBECONFIG=")[2].splitlines()[0])
    assert "node-1" in Kubectl(kubeconfig)("get", "nodes")
    assert _run_kubeforge("--stop", home=tmp_path).returncode == 0
    assert not kubeconfig.exists()
    second_stop = _run_kubeforge("--stop", home=tmp_path)
    assert (second_stop.returncode, second_stop.stderr) == (
        10,
        "error: no cluster is running in the background\n",
    )


def test_background_dev_cluster_describes_itself_in_json(tmp_path: Path) -> None:
    assert _run_kubeforge("--background", "-o", "sarif", home=tmp_path).returncode == 64
    started = _run_kubeforge("--background", "-o", "json", home=tmp_path)
    cluster = json.loads(started.stdout)
    try:
        assert (started.returncode, started.stderr) == (0, "")
        assert cluster["server"].endswith(f":{cluster['port']}") and Path(f"/proc/{cluster['pid']}").exists()
        assert "node-1" in Kubectl(Path(cluster["kubeconfig"]))("get", "nodes")
    finally:
        assert _run_kubeforge("--stop", "--port", str(cluster["port"]), home=tmp_path).returncode == 0


def test_ctrl_c_removes_dev_cluster_files(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "kubeforge", "dev"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        lines = [process.stdout.readline() for _ in range(3)]
        kubeconfig = Path(lines[1].partition("KUBECONFIG=")[2].strip())
        assert kubeconfig.exists()
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0
    assert not kubeconfig.parent.exists()


def test_saved_snapshot_can_be_loaded_by_new_dev_cluster(start: Start, tmp_path: Path) -> None:
    file = tmp_path / "saved.db"
    running, kubectl = start(f"--save-to={file}")
    kubectl("create", "configmap", "kept", "--from-literal=a=b")
    kubectl("create", "deployment", "web", "--image=nginx")
    kubectl.wait("deployment/web", "condition=Available")
    before = kubectl("get", "pods", "-o", "jsonpath={.items[*].metadata.uid}")
    running.stop()
    _, kubectl = start(f"--restore-from={file}")
    assert kubectl("get", "configmap", "kept", "-o", "jsonpath={.data.a}") == "b"
    kubectl.wait("node/node-1", "condition=Ready")
    kubectl.wait("deployment/web", "condition=Available")
    assert kubectl("get", "pods", "-o", "jsonpath={.items[*].metadata.uid}") == before


class _Webhook(http.server.BaseHTTPRequestHandler):
    """A webhook that denies every request."""

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        response = {"uid": review["request"]["uid"], "allowed": False, "status": {"message": "not today"}}
        body = json.dumps({**review, "request": None, "response": response}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def webhook(tmp_path: Path) -> tuple[int, bytes]:
    """The port and CA of a webhook on this computer."""
    ca = credentials.CertificateAuthority(tmp_path / "pki")
    pair = ca.write_key_pair("hook", server=("hook.my-system.svc",))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.certificate, pair.key)
    server = http.server.HTTPServer(("127.0.0.1", 0), _Webhook)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    return server.server_port, ca.certificate_pem


def test_service_flag_routes_webhook_to_local_port(start: Start, webhook: tuple[int, bytes]) -> None:
    port, ca = webhook
    _, kubectl = start(f"--service=my-system/hook={port}")
    kubectl.apply(
        {
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "hook"},
            "webhooks": [
                {
                    "name": "hook.example.com",
                    "sideEffects": "None",
                    "admissionReviewVersions": ["v1"],
                    "clientConfig": {
                        "service": {"namespace": "my-system", "name": "hook"},
                        "caBundle": base64.b64encode(ca).decode(),
                    },
                    "rules": [
                        {
                            "apiGroups": [""],
                            "apiVersions": ["v1"],
                            "resources": ["secrets"],
                            "operations": ["CREATE"],
                        }
                    ],
                }
            ],
        }
    )
    assert "not today" in kubectl("create", "secret", "generic", "x", code=1)


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        (("--snapshot", "/nowhere/x.db"), "--save-to /nowhere/x.db: the directory does not exist"),
        (("--pods", "run=soon"), '--pods run=soon: run=soon: time: invalid duration "soon"'),
        (("--service", "hook=9443"), "--service hook=9443: expected namespace/name=[host:]port"),
        (("--node-taints", "a=b"), 'nodes: taint "a=b": expected key=value:Effect, with one of'),
        (("--apply", "/nowhere"), "cannot read /nowhere (--apply): No such file or directory"),
        (("--restore", __file__), "it is neither an etcd snapshot nor a SQLite datastore"),
    ],
)
def test_invalid_dev_options_give_one_line_error(
    options: tuple[str, str], problem: str, tmp_path: Path
) -> None:
    result = _run_kubeforge(*options, home=tmp_path)
    assert (result.returncode, result.stderr.count("\n")) == (10, 1)
    assert problem in result.stderr
