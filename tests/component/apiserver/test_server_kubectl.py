"""kubectl against the real server: a client that we did not write, and that creates in protobuf."""

import json

from tests.component.apiserver.running_server import RunningServer

MANIFEST = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: web
        image: example.com/web:1
        env: [{name: A, value: "1"}]
        resources: {requests: {cpu: 100m}}
"""


def test_kubectl_create_subcommands_work_over_protobuf(apiserver: RunningServer, namespace: str) -> None:
    def run(*arguments: str) -> str:
        return apiserver.kubectl("-n", namespace, *arguments)

    run("create", "configmap", "c", "--from-literal=a=1")
    run("create", "secret", "generic", "s", "--from-literal=password=x")
    run("create", "deployment", "d", "--image=example.com/d:1", "--replicas=2", "--port=80")
    run("create", "job", "j", "--image=example.com/j:1", "--", "sh", "-c", "true")
    run("create", "quota", "q", "--hard=pods=3,requests.cpu=1500m")
    run("create", "role", "r", "--verb=get", "--resource=pods")
    run("create", "service", "nodeport", "n", "--tcp=80:8080")
    run("create", "ingress", "i", "--rule=a.example/x=n:80")
    run("create", "poddisruptionbudget", "b", "--selector=app=d", "--min-available=50%")
    assert json.loads(run("get", "secret", "s", "-o", "json"))["data"] == {"password": "eA=="}
    deployment = json.loads(run("get", "deployment", "d", "-o", "json"))
    assert deployment["spec"]["replicas"] == 2
    assert deployment["spec"]["template"]["spec"]["containers"][0]["ports"] == [
        {"containerPort": 80, "protocol": "TCP"}
    ]
    assert json.loads(run("get", "quota", "q", "-o", "json"))["spec"]["hard"] == {
        "pods": "3",
        "requests.cpu": "1500m",
    }
    assert json.loads(run("get", "pdb", "b", "-o", "json"))["spec"]["minAvailable"] == "50%"
    assert run("create", "token", "default").count(".") == 2
    assert "yes" in run("auth", "can-i", "create", "pods")


def test_kubectl_apply_diff_edit_and_delete_work_on_manifest(
    apiserver: RunningServer, namespace: str
) -> None:
    def run(*arguments: str, stdin: str = "", check: bool = True) -> str:
        return apiserver.kubectl("-n", namespace, *arguments, stdin=stdin, check=check)

    assert "created" in run("apply", "-f", "-", stdin=MANIFEST)
    assert "unchanged" in run("apply", "-f", "-", stdin=MANIFEST)
    changed = MANIFEST.replace("web:1", "web:2")
    assert "+        image: example.com/web:2" in run("diff", "-f", "-", stdin=changed, check=False)
    assert "configured" in run("apply", "-f", "-", stdin=changed)
    assert "scaled" in run("scale", "deployment", "web", "--replicas=3")
    assert "labeled" in run("label", "deployment", "web", "tier=front")
    assert "image updated" in run("set", "image", "deployment/web", "web=example.com/web:3")
    table = run("get", "deployments", "-L", "tier")
    assert table.split("\n")[0].split() == ["NAME", "READY", "UP-TO-DATE", "AVAILABLE", "AGE", "TIER"]
    assert "0/3" in table and "front" in table
    assert "example.com/web:3" in run("describe", "deployment", "web")
    assert 'deployment.apps "web" deleted' in run("delete", "-f", "-", stdin=MANIFEST)


def test_kubectl_validates_lists_with_protobuf_openapi_document(
    apiserver: RunningServer, namespace: str
) -> None:
    def apply(data: object) -> str:
        item = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}, "data": data}
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": [item]})
        return apiserver.kubectl("-n", namespace, "apply", "-f", "-", stdin=text, check=False)

    assert "configmap/c created" in apply({"a": "b"})
    assert "configmap/c configured" in apply({"a": "c"})
    assert "invalid type for io.k8s.api.core.v1.ConfigMap.data" in apply(["a"])


def test_kubectl_create_reports_all_errors_of_invalid_manifest(
    apiserver: RunningServer, namespace: str
) -> None:
    def create_error(manifest: str) -> str:
        return apiserver.kubectl("-n", namespace, "create", "-f", "-", stdin=manifest, check=False)

    assert 'strict decoding error: unknown field "spec.replica"' in create_error(
        MANIFEST.replace("replicas:", "replica:")
    )
    invalid = create_error(MANIFEST.replace("replicas: 1", "replicas: -1"))
    assert "spec.replicas: Invalid value: -1: must be greater than or equal to 0" in invalid


def test_kubectl_explain_api_resources_and_version_work(apiserver: RunningServer) -> None:
    assert "FIELD: replicas <integer>" in apiserver.kubectl("explain", "deployment.spec.replicas")
    resources = apiserver.kubectl("api-resources", "--api-group=apps", "--no-headers")
    assert {line.split()[0] for line in resources.splitlines()} == {
        "controllerrevisions",
        "daemonsets",
        "deployments",
        "replicasets",
        "statefulsets",
    }
    assert "networking.k8s.io/v1" in apiserver.kubectl("api-versions")
    assert "v1.37.3+kubeforge" in apiserver.kubectl("version")
