"""The commonly used kubectl commands against a running server: their output and their effects."""

import json
import subprocess
from collections.abc import Callable
from typing import Any

import pytest

from tests.component.apiserver.running_server import RunningServer, find_kubectl
from tests.support import certs

type Run = Callable[..., str]

DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, labels: {app: web}}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - {name: web, image: "example.com/web:1", ports: [{containerPort: 80}]}
"""
CONFIG = "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {0}, labels: {{part: x}}}}\ndata: {{a: b}}\n"


@pytest.fixture
def run(apiserver: RunningServer, namespace: str) -> Run:
    def kubectl(*arguments: str, stdin: str = "", check: bool = True) -> str:
        return apiserver.kubectl("-n", namespace, *arguments, stdin=stdin, check=check)

    return kubectl


def read(run: Run, kind: str, name: str) -> dict[str, Any]:
    stored: dict[str, Any] = json.loads(run("get", kind, name, "-o", "json"))
    return stored


def test_kubectl_explain_shows_nested_fields_and_recursive_tree(run: Run) -> None:
    assert "FIELD: livenessProbe <Probe>" in run("explain", "pod.spec.containers.livenessProbe")
    tree = run("explain", "deployment.spec.strategy", "--recursive")
    assert "rollingUpdate\t<RollingUpdateDeployment>" in tree and "maxSurge\t<IntOrString>" in tree
    assert "VERSION:    v1\n" in run("explain", "hpa", "--api-version=autoscaling/v1")


def test_kubectl_server_dry_run_shows_defaults_and_stores_nothing(run: Run) -> None:
    printed = json.loads(run("create", "-f", "-", "--dry-run=server", "-o", "json", stdin=DEPLOYMENT))
    assert printed["spec"]["strategy"]["type"] == "RollingUpdate" and printed["metadata"]["uid"]
    assert "NotFound" in run("get", "deployment", "web", check=False)


def test_kubectl_force_replaces_and_prune_deletes_omitted_objects(run: Run) -> None:
    run("apply", "-f", "-", stdin=DEPLOYMENT)
    before = read(run, "deployment", "web")["metadata"]["uid"]
    assert "replaced" in run("replace", "--force", "-f", "-", stdin=DEPLOYMENT)
    assert read(run, "deployment", "web")["metadata"]["uid"] != before
    manifests = CONFIG.format("one") + "---\n" + CONFIG.format("two")
    run("apply", "-f", "-", stdin=manifests)
    pruned = run(
        "apply",
        "-f",
        "-",
        "--prune",
        "-l",
        "part=x",
        "--prune-allowlist=core/v1/ConfigMap",
        stdin=CONFIG.format("one"),
    )
    assert "configmap/two pruned" in pruned and "configmap/one unchanged" in pruned


def test_kubectl_scale_expose_and_rollout_work(apiserver: RunningServer, namespace: str, run: Run) -> None:
    run("apply", "-f", "-", stdin=DEPLOYMENT)
    run("autoscale", "deployment", "web", "--min=1", "--max=3", "--cpu-percent=50")
    assert run("get", "hpa", "--no-headers").split()[:4] == ["web", "Deployment/web", "cpu:", "<unknown>/50%"]
    old = json.loads(run("get", "horizontalpodautoscalers.v1.autoscaling", "web", "-o", "json"))
    assert old["spec"]["targetCPUUtilizationPercentage"] == 50
    run("expose", "deployment", "web", "--port=80", "--target-port=8080")
    service = read(run, "service", "web")["spec"]
    assert service["ports"] == [{"port": 80, "protocol": "TCP", "targetPort": 8080}]
    run("scale", "deployment", "web", "--replicas=4", "--current-replicas=1")
    assert "Expected replicas to be 1, was 4" in run(
        "scale", "deployment", "web", "--replicas=5", "--current-replicas=1", check=False
    )
    run("rollout", "restart", "deployment/web")
    template = read(run, "deployment", "web")["spec"]["template"]
    assert "kubectl.kubernetes.io/restartedAt" in template["metadata"]["annotations"]
    run("rollout", "pause", "deployment/web")
    assert read(run, "deployment", "web")["spec"]["paused"] is True
    run("rollout", "resume", "deployment/web")
    for change in (("env", "A=B"), ("resources", "--limits=cpu=1"), ("image", "web=example.com/web:2")):
        run("set", change[0], "deployment/web", change[1])
    container = read(run, "deployment", "web")["spec"]["template"]["spec"]["containers"][0]
    assert container["env"] == [{"name": "A", "value": "B"}] and container["image"] == "example.com/web:2"
    generation = read(run, "deployment", "web")["metadata"]["generation"]
    status = {
        "observedGeneration": generation,
        "replicas": 4,
        "updatedReplicas": 4,
        "readyReplicas": 4,
        "availableReplicas": 4,
    }
    path = f"/apis/apps/v1/namespaces/{namespace}/deployments/web/status"
    assert apiserver.admin.merge_patch(path, {"status": status}).status == 200
    assert "successfully rolled out" in run("rollout", "status", "deployment/web", "--timeout=10s")


def test_kubectl_rollout_history_and_undo_use_replica_sets(
    apiserver: RunningServer, namespace: str, run: Run
) -> None:
    run("apply", "-f", "-", stdin=DEPLOYMENT)
    owner = read(run, "deployment", "web")
    for revision, image in ((1, "example.com/web:0"), (2, "example.com/web:1")):
        template = json.loads(json.dumps(owner["spec"]["template"]))
        template["metadata"]["labels"]["pod-template-hash"] = str(revision)
        template["spec"]["containers"][0]["image"] = image
        reference = {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "name": "web",
            "controller": True,
            "uid": owner["metadata"]["uid"],
        }
        created = apiserver.admin.post(
            f"/apis/apps/v1/namespaces/{namespace}/replicasets",
            {
                "metadata": {
                    "name": f"web-{revision}",
                    "labels": template["metadata"]["labels"],
                    "ownerReferences": [reference],
                    "annotations": {"deployment.kubernetes.io/revision": str(revision)},
                },
                "spec": {
                    "replicas": 0,
                    "selector": {"matchLabels": template["metadata"]["labels"]},
                    "template": template,
                },
            },
        )
        assert created.status == 201, created.json
    history = run("rollout", "history", "deployment/web").splitlines()
    assert [line.split() for line in history[1:4]] == [
        ["REVISION", "CHANGE-CAUSE"],
        ["1", "<none>"],
        ["2", "<none>"],
    ]
    assert "rolled back" in run("rollout", "undo", "deployment/web", "--to-revision=1")
    container = read(run, "deployment", "web")["spec"]["template"]["spec"]["containers"][0]
    assert container["image"] == "example.com/web:0"


def test_kubectl_run_wait_and_debug_work_on_pods(run: Run, namespace: str) -> None:
    run("run", "p", "--image=example.com/p:1", "--labels=app=p", "--env=A=B")
    run("debug", "p", "--image=example.com/tools:1", "--profile=general", "-c", "tools", "--", "sh")
    added = read(run, "pod", "p")["spec"]["ephemeralContainers"]
    assert [item["name"] for item in added] == ["tools"]
    run("debug", "p", "--image=example.com/tools:1", "--profile=general", "--copy-to=copy", "--", "sh")
    assert len(read(run, "pod", "copy")["spec"]["containers"]) == 2
    status = json.dumps({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}})
    run("patch", "pod", "p", "--subresource=status", "--type=merge", "-p", status)
    assert "condition met" in run("wait", "--for=condition=Ready", "pod/p", "--timeout=10s")
    assert "condition met" in run("wait", "--for=jsonpath={.status.phase}=Running", "pod/p", "--timeout=10s")
    run("delete", "pod", "p", "--wait=true", "--timeout=10s")
    assert run("wait", "--for=delete", "pod/p", "--timeout=10s") == ""


def test_pod_resize_changes_only_cpu_and_memory(run: Run) -> None:
    container = {"name": "c", "image": "i", "resources": {"requests": {"cpu": "100m"}}}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": [container]}}
    run("create", "-f", "-", stdin=json.dumps(pod))

    def resize(resources: object, check: bool = True, **extra: object) -> str:
        changed = [{"name": "c", "resources": resources, **extra}]
        body = json.dumps({"spec": {"containers": changed}})
        return run("patch", "pod", "p", "--subresource=resize", "-p", body, check=check)

    assert "patched" in resize({"requests": {"cpu": "200m"}}, image="other")
    stored = read(run, "pod", "p")
    assert stored["spec"]["containers"][0]["resources"] == {"requests": {"cpu": "200m"}}
    assert stored["spec"]["containers"][0]["image"] == "i" and stored["metadata"]["generation"] == 2
    assert "only cpu and memory resources are mutable" in resize(
        {"limits": {"ephemeral-storage": "1Gi"}}, False
    )
    guaranteed = {"requests": {"cpu": "200m", "memory": "1Gi"}, "limits": {"cpu": "200m", "memory": "1Gi"}}
    assert "Pod QOS Class may not change as a result of resizing" in resize(guaranteed, False)
    rejected = run(
        "patch", "pod", "p", "-p", '{"spec":{"containers":[{"name":"c","resources":null}]}}', check=False
    )
    assert "pod updates may not change fields other than" in rejected


def test_pod_resize_beyond_node_capacity_is_rejected(
    apiserver: RunningServer, namespace: str, run: Run
) -> None:
    node = {
        "metadata": {"name": f"n-{namespace}", "labels": {"kubernetes.io/os": "linux"}},
        "status": {"allocatable": {"cpu": "1", "memory": "1Gi"}},
    }
    assert apiserver.admin.post("/api/v1/nodes", node).status == 201
    container = {"name": "c", "image": "i", "resources": {"requests": {"cpu": "100m"}}}
    spec = {"nodeName": f"n-{namespace}", "containers": [container]}
    run(
        "create",
        "-f",
        "-",
        stdin=json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec}),
    )
    body = '{"spec":{"containers":[{"name":"c","resources":{"requests":{"cpu":"2"}}}]}}'
    assert "node didn't have enough allocatable resources: cpu, requested: 2000, allocatable: 1000" in run(
        "patch", "pod", "p", "--subresource=resize", "-p", body, check=False
    )
    larger = {"spec": {"containers": [{**container, "resources": {"requests": {"cpu": "2"}}}]}}
    response = apiserver.admin.merge_patch(f"/api/v1/namespaces/{namespace}/pods/p/resize", larger)
    assert response.json["details"]["causes"] == [{"reason": "NodeCapacity"}]


def test_kubectl_taints_cordons_and_drains_node_respecting_pdb(
    apiserver: RunningServer, namespace: str, run: Run
) -> None:
    name = f"node-{namespace}"
    assert apiserver.admin.post("/api/v1/nodes", {"metadata": {"name": name}}).status == 201
    run("taint", "node", name, "k=v:NoExecute")
    assert {"key": "k", "value": "v", "effect": "NoExecute"} in read(run, "node", name)["spec"]["taints"]
    run("taint", "node", name, "k-")
    run(
        "run",
        "p",
        "--image=example.com/p:1",
        "--labels=app=p",
        "--overrides",
        json.dumps({"spec": {"nodeName": name, "terminationGracePeriodSeconds": 0}}),
    )
    status = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
    path = f"/api/v1/namespaces/{namespace}/pods/p"
    assert apiserver.admin.merge_patch(f"{path}/status", status).status == 200
    run("create", "pdb", "b", "--selector=app=p", "--min-available=1")
    pdb_path = f"/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets/b/status"
    pdb_status = {
        "observedGeneration": 1,
        "disruptionsAllowed": 0,
        "currentHealthy": 1,
        "desiredHealthy": 1,
        "expectedPods": 1,
    }
    assert apiserver.admin.merge_patch(pdb_path, {"status": pdb_status}).status == 200
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}}
    rejected = apiserver.admin.post(f"{path}/eviction", eviction)
    assert rejected.status == 429
    assert rejected.json["details"]["causes"][0]["message"] == (
        "The disruption budget b needs 1 healthy pods and has 1 currently"
    )
    assert apiserver.admin.merge_patch(pdb_path, {"status": {"disruptionsAllowed": 1}}).status == 200
    assert "drained (server dry run)" in run("drain", name, "--force", "--dry-run=server")
    assert read(run, "pod", "p")["metadata"].get("deletionTimestamp") is None
    assert f"node/{name} drained" in run("drain", name, "--force", "--timeout=20s")
    assert "NotFound" in run("get", "pod", "p", check=False)
    assert read(run, "pdb", "b")["status"]["disruptionsAllowed"] == 0
    run("uncordon", name)
    assert "unschedulable" not in read(run, "node", name)["spec"]


def test_approved_csr_cannot_be_denied(run: Run, namespace: str) -> None:
    spec = {
        "request": certs.base64_pem(certs.signing_request("jane")),
        "signerName": "example.com/signer",
        "usages": ["client auth"],
    }
    name = f"csr-{namespace}"
    run(
        "create",
        "-f",
        "-",
        stdin=json.dumps(
            {
                "apiVersion": "certificates.k8s.io/v1",
                "kind": "CertificateSigningRequest",
                "metadata": {"name": name},
                "spec": spec,
            }
        ),
    )
    assert "Pending" in run("get", "csr", name)
    assert "approved" in run("certificate", "approve", name)
    stored = read(run, "csr", name)
    assert stored["spec"]["username"] == "kubernetes-admin"
    assert stored["status"]["conditions"][0]["reason"] == "KubectlApprove"
    assert "already Approved" in run("certificate", "deny", name, check=False) or "mutually exclusive" in run(
        "certificate", "deny", name, check=False
    )


def test_kubectl_auth_whoami_and_can_i_work(run: Run, namespace: str) -> None:
    assert "Username" in run("auth", "whoami") and "system:masters" in run("auth", "whoami")
    assert "*.*" in run("auth", "can-i", "--list")
    role = {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "Role",
        "metadata": {"name": "r", "namespace": namespace},
        "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}],
    }
    assert "role.rbac.authorization.k8s.io/r reconciled" in run(
        "auth", "reconcile", "-f", "-", stdin=json.dumps(role)
    )
    assert run("create", "token", "default", "--duration=10m").count(".") == 2
    assert run("auth", "can-i", "get", "pods", "--as=joe", check=False).startswith("no")


def test_events_are_shown_in_core_and_events_api_groups(
    apiserver: RunningServer, namespace: str, run: Run
) -> None:
    involved = {"kind": "Pod", "namespace": namespace, "name": "p", "apiVersion": "v1"}
    event = {
        "metadata": {"name": "e"},
        "involvedObject": involved,
        "reason": "Odd",
        "message": "it did",
        "type": "Warning",
        "lastTimestamp": "2026-01-01T00:00:00Z",
        "count": 2,
    }
    assert apiserver.admin.post(f"/api/v1/namespaces/{namespace}/events", event).status == 201
    assert "it did" in run("events", "--for", "pod/p", "--types=Warning")
    modern = json.loads(run("get", "events.v1.events.k8s.io", "e", "-o", "json"))
    assert modern["note"] == "it did" and modern["deprecatedCount"] == 2


def test_kubectl_watch_prints_event_type_per_object(
    apiserver: RunningServer, namespace: str, run: Run
) -> None:
    run("create", "configmap", "a")
    command = ["get", "configmaps", "--watch", "--output-watch-events", "--no-headers"]
    binary = find_kubectl()
    assert binary is not None
    watch = subprocess.Popen(
        [binary, "--kubeconfig", str(apiserver.kubeconfig()), "-n", namespace, *command],
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert watch.stdout is not None
        assert watch.stdout.readline().split()[:2] == ["ADDED", "a"]
        run("label", "configmap", "a", "x=y")
        assert watch.stdout.readline().split()[:2] == ["MODIFIED", "a"]
        run("delete", "configmap", "a")
        assert watch.stdout.readline().split()[:2] == ["DELETED", "a"]
    finally:
        watch.kill()
        watch.wait()
        if watch.stdout is not None:
            watch.stdout.close()


def test_kubectl_cluster_info_and_componentstatuses_work(run: Run) -> None:
    assert "control plane" in run("cluster-info")
    assert "etcd-0" in run("get", "componentstatuses")
    names = run("api-resources", "--verbs=list", "-o", "name", "--categories=all").split()
    # Custom resources that other tests have defined may be there too.
    assert {name for name in names if not name.endswith("example.com")} == {
        "pods",
        "replicationcontrollers",
        "services",
        "daemonsets.apps",
        "deployments.apps",
        "replicasets.apps",
        "statefulsets.apps",
        "horizontalpodautoscalers.autoscaling",
        "cronjobs.batch",
        "jobs.batch",
    }
    assert "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice" in run(
        "get", "endpoints"
    )


@pytest.mark.parametrize(
    ("level", "created", "said"),
    [
        pytest.param("strict", False, 'strict decoding error: unknown field "dat"', id="strict"),
        pytest.param("warn", True, 'Warning: unknown field "dat"', id="warn"),
        pytest.param("ignore", True, "configmap/c created", id="ignore"),
    ],
)
def test_kubectl_validate_flag_rejects_warns_or_ignores_unknown_fields(
    run: Run, level: str, created: bool, said: str
) -> None:
    manifest = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\ndat: {a: b}\n"
    output = run("create", f"--validate={level}", "-f", "-", stdin=manifest, check=False)
    assert said in output
    assert ("configmap/c created" in output) is created


def test_kubectl_apply_warns_about_duplicate_env_var(run: Run) -> None:
    container = {"name": "c", "image": "i", "env": [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]}
    template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [container]}}
    workload = {"selector": {"matchLabels": {"a": "b"}}, "template": template}
    manifest = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": workload}
    hides = 'Warning: spec.template.spec.containers[0].env[1]: hides previous definition of "A", which may'
    assert hides in run("apply", "-f", "-", stdin=json.dumps(manifest))
    assert "Warning" not in run("label", "deployment", "d", "x=y")
    manifest["metadata"]["annotations"] = {}
    template["spec"]["nodeSelector"] = {"beta.kubernetes.io/os": "linux"}
    assert "nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14" in run(
        "apply", "-f", "-", stdin=json.dumps(manifest)
    )


def test_kubectl_explains_applies_and_scales_custom_resources(run: Run, namespace: str) -> None:
    group = f"{namespace}.example.com"
    schema = {
        "type": "object",
        "properties": {
            "spec": {
                "type": "object",
                "description": "What is wanted.",
                "properties": {
                    "size": {"type": "integer", "description": "How many there are.", "minimum": 1},
                    "replicas": {"type": "integer"},
                },
            },
            "status": {"type": "object", "properties": {"replicas": {"type": "integer"}}},
        },
    }
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": schema},
        "subresources": {"status": {}, "scale": scale},
        "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}],
    }
    names = {"plural": "gadgets", "singular": "gadget", "kind": "Gadget", "shortNames": ["gd"]}
    crd_object = {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"gadgets.{group}"},
        "spec": {"group": group, "scope": "Namespaced", "names": names, "versions": [version]},
    }
    run("apply", "-f", "-", stdin=json.dumps(crd_object))
    run("wait", "--for=condition=Established", f"crd/gadgets.{group}", "--timeout=20s")
    assert "How many there are." in run("explain", f"gadgets.{group}.spec.size".replace(f".{group}", ""))
    gadget = {
        "apiVersion": f"{group}/v1",
        "kind": "Gadget",
        "metadata": {"name": "g"},
        "spec": {"size": 3, "replicas": 1},
    }
    assert "created" in run("apply", "-f", "-", stdin=json.dumps(gadget))
    assert run("get", f"gadgets.{group}", "--no-headers").split()[:2] == ["g", "3"]
    assert "scaled" in run("scale", f"gadgets.{group}/g", "--replicas=2")
    gadget["spec"] = {"size": 0}
    rejected = run("apply", "-f", "-", stdin=json.dumps(gadget), check=False)
    assert "spec.size in body should be greater than or equal to 1" in rejected
    run("delete", "crd", f"gadgets.{group}", "--timeout=20s")
    assert "the server doesn't have a resource type" in run("get", f"gadgets.{group}", check=False)


def test_explain_lists_the_values_of_an_enumeration(apiserver: RunningServer) -> None:
    explanation = apiserver.kubectl("explain", "pod.spec.restartPolicy")
    assert explanation.split("ENUM:")[1].split()[:3] == ["Always", "Never", "OnFailure"]
    definitions = apiserver.admin.get("/openapi/v2").json["definitions"]
    modes = definitions["io.k8s.api.core.v1.PersistentVolumeClaimSpec"]["properties"]["accessModes"]
    assert "ReadWriteOncePod" in modes["items"]["enum"] and "enum" not in modes
