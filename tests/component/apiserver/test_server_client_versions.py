"""Old and new releases of kubectl and helm against one server.

Discovery, OpenAPI, streaming and encodings changed over the years, and each client uses those it supports. CI
has the oldest and the newest release. Versions that `scripts/fetch_clients.py` has downloaded also run.
"""

import json
import os
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.component.apiserver.running_server import RunningServer

BINARIES = Path(__file__).parents[3] / ".cache" / "bin"
type Run = Callable[..., str]

DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: "example.com/web:1"}]}
"""
CONFIG = "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {0}}}\ndata: {{a: b}}\n"


def client_binary_names(program: str, *required: str) -> list[str]:
    installed = {path.name for path in BINARIES.glob(f"{program}-[0-9]*")}
    names = installed | {f"{program}-{version}" for version in required}
    return sorted(names, key=lambda name: [int(part) for part in name.rpartition("-")[2].split(".")])


@pytest.fixture
def client(request: pytest.FixtureRequest) -> Path:
    binary: Path = BINARIES / request.param
    if not binary.exists():
        pytest.skip(f"{binary.name} is not there: scripts/fetch_clients.py")
    return binary


@pytest.fixture
def run(client: Path, apiserver: RunningServer, namespace: str, tmp_path: Path) -> Run:
    """Runs the client in the test's namespace with its own HOME. Returns stdout, then stderr."""

    def call(*arguments: str, stdin: str = "", expect: int = 0) -> str:
        result = subprocess.run(
            [client, "--kubeconfig", apiserver.kubeconfig(), "-n", namespace, *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=120,
            env={**os.environ, "HOME": str(tmp_path), "KUBECTL_APPLYSET": "true"},
        )
        output = result.stdout + result.stderr
        assert result.returncode == expect, f"{client.name} {' '.join(arguments)}: {output}"
        return output

    return call


kubectls = pytest.mark.parametrize("client", client_binary_names("kubectl", "1.27", "1.37"), indirect=True)
helms = pytest.mark.parametrize("client", client_binary_names("helm", "3.12", "4.3"), indirect=True)


@kubectls
def test_each_kubectl_version_applies_explains_and_prunes(run: Run) -> None:
    run("create", "quota", "typed", "--hard=pods=3")
    assert "created" in run("apply", "-f", "-", stdin=DEPLOYMENT)
    newer = DEPLOYMENT.replace("web:1", "web:2")
    assert "+      - image: example.com/web:2" in run("diff", "-f", "-", stdin=newer, expect=1)
    assert "serverside-applied" in run("apply", "--server-side", "-f", "-", stdin=newer)
    assert "scaled" in run("scale", "deployment/web", "--replicas=3")
    printed = json.loads(run("get", "deployment", "web", "--subresource=scale", "-o", "json"))
    assert (printed["kind"], printed["spec"]["replicas"]) == ("Scale", 3)
    conflict = run("apply", "--server-side", "-f", "-", stdin=newer, expect=1)
    assert 'with subresource "scale" using apps/v1: .spec.replicas' in conflict
    applied = ("apply", "--prune", "--applyset=set", "-f", "-")
    run(*applied, stdin=CONFIG.format("one") + CONFIG.format("two"))
    assert "configmap/two pruned" in run(*applied, stdin=CONFIG.format("one"))
    for arguments in ((), ("--output=plaintext-openapiv2",)):
        assert "maxSurge" in run("explain", "deployment.spec.strategy.rollingUpdate", *arguments)
    assert "example.com/web:2" in run("describe", "deployment", "web")
    assert "condition met" in run("wait", "--for=jsonpath={.spec.replicas}=3", "deployment/web")
    assert "deployments.apps" in run("api-resources", "-o", "name")
    assert 'unknown field "dat"' in run(
        "create", "-f", "-", stdin=CONFIG.format("c").replace("data", "dat"), expect=1
    )


@kubectls
def test_each_kubectl_version_execs_and_port_forwards(
    client: Path, apiserver: RunningServer, namespace: str, scheduled: str, run: Run
) -> None:
    assert run("exec", "-i", "p", "--", "cat", stdin="hello\n").startswith("HELLO\n")
    assert run("exec", "p", "--", "fail", expect=3).startswith("no input\n")
    assert run("logs", "p") == "first\nsecond\n"
    arguments = ["--kubeconfig", apiserver.kubeconfig(), "-n", namespace, "port-forward", "p", ":80"]
    with subprocess.Popen([client, *arguments], stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            port = int(process.stdout.readline().split("127.0.0.1:")[1].split(" ")[0])
            with socket.create_connection(("127.0.0.1", port), timeout=20) as connection:
                connection.sendall(b"ping")
                connection.shutdown(socket.SHUT_WR)
                assert connection.recv(16) == b"ping"
        finally:
            process.terminate()


def write_chart(directory: Path, group: str) -> Path:
    """Writes a chart with a CRD, a custom resource, a hook and a ConfigMap that queries the cluster."""
    schema = "{openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}"
    files = {
        "Chart.yaml": "apiVersion: v2\nname: chart\nversion: 1.0.0\n",
        "values.yaml": "data: {kept: a, gone: b}\n",
        "crds/things.yaml": f"""
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {{name: things.{group}}}
spec:
  group: {group}
  scope: Namespaced
  names: {{plural: things, singular: thing, kind: Thing}}
  versions: [{{name: v1, served: true, storage: true, schema: {schema}}}]
""",
        "templates/all.yaml": f"""
apiVersion: {group}/v1
kind: Thing
metadata: {{name: thing}}
---
apiVersion: v1
kind: ConfigMap
metadata: {{name: hook, annotations: {{helm.sh/hook: "pre-install,post-delete"}}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {{name: config}}
data:
  found: {{{{ dig "metadata" "name" "nothing" (lookup "v1" "Namespace" "" "kube-system") }}}}
  ingress: {{{{ .Capabilities.APIVersions.Has "networking.k8s.io/v1/Ingress" | quote }}}}
{{{{ toYaml .Values.data | indent 2 }}}}
""",
    }
    for name, text in files.items():
        path = directory / "chart" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return directory / "chart"


@helms
def test_each_helm_version_installs_upgrades_and_rolls_back(
    client: Path, apiserver: RunningServer, namespace: str, run: Run, tmp_path: Path
) -> None:
    chart = str(write_chart(tmp_path, f"{namespace}.example.com"))
    config = f"/api/v1/namespaces/{namespace}/configmaps/config"
    run("install", "r", chart, "--wait", "--timeout=60s")
    expected_data = {"found": "kube-system", "ingress": "true"}
    assert apiserver.admin.get(config).json["data"] == {**expected_data, "kept": "a", "gone": "b"}
    assert apiserver.admin.merge_patch(config, {"data": {"foreign": "c"}}).status == 200
    changed = ("upgrade", "r", chart, "--set=data.gone=null,data.kept=x")
    if client.name != "helm-3.12":  # whose dry run knows no server
        assert "found: kube-system" in run(*changed, "--dry-run=server")
    run(*changed)
    assert apiserver.admin.get(config).json["data"] == {**expected_data, "kept": "x", "foreign": "c"}
    run("rollback", "r", "1")
    assert apiserver.admin.get(config).json["data"] == {
        **expected_data,
        "kept": "a",
        "gone": "b",
        "foreign": "c",
    }
    history = json.loads(run("history", "r", "-o", "json"))
    assert [item["status"] for item in history] == ["superseded", "superseded", "deployed"]
    secrets = f"/api/v1/namespaces/{namespace}/secrets?fieldSelector=type%3Dhelm.sh/release.v1"
    assert len(apiserver.admin.get(secrets).json["items"]) == 3
    run("uninstall", "r")
    assert apiserver.admin.get(config).status == 404
    assert apiserver.admin.get(secrets).json["items"] == []
    assert run("list", "-q") == ""
