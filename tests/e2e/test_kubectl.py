"""kubectl commands, as users type them."""

import base64
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tests.e2e.cluster import (
    IMAGE,
    Cluster,
    container,
    eventually,
    idle_pod,
    kubectl_path,
    pod,
    run,
    service,
    web_deployment,
)

NAMESPACE = "verbs"


class Kubectl:
    """kubectl in the module's namespace; returns what it prints."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def __call__(self, *options: str, text: str | None = None, expect: int = 0) -> str:
        result = self.cluster.try_kubectl("-n", NAMESPACE, *options, text=text, expect=expect, seconds=90)
        return result.stdout + result.stderr

    def wait_for_rollout(self, name: str) -> str:
        return self("rollout", "status", f"deployment/{name}", "--timeout=60s")


@pytest.fixture(scope="module")
def kubectl(cluster: Cluster) -> Iterator[Kubectl]:
    """With a Deployment "web" and a pod "shell" in the namespace."""
    cluster.kubectl("create", "namespace", NAMESPACE)
    call = Kubectl(cluster)
    cluster.apply(
        web_deployment("web", 3),
        service("web"),
        idle_pod("shell", labels={"role": "shell"}),
        namespace=NAMESPACE,
    )
    call.wait_for_rollout("web")
    call("wait", "--for=condition=Ready", "pod/shell", "--timeout=60s")
    yield call
    cluster.kubectl("delete", "namespace", NAMESPACE, "--wait=false")


def test_kubectl_rollout_restart_undo_pause_and_status_work(kubectl: Kubectl) -> None:
    kubectl("rollout", "restart", "deployment/web")
    assert "successfully rolled out" in kubectl.wait_for_rollout("web")
    kubectl("set", "image", "deployment/web", "main=localhost/kubeforge/missing:1")
    kubectl("rollout", "status", "deployment/web", "--timeout=1s", expect=1)
    assert "3" in kubectl("rollout", "history", "deployment/web")
    kubectl("rollout", "undo", "deployment/web")
    kubectl.wait_for_rollout("web")
    assert IMAGE in kubectl("get", "deployment", "web", "-o", "wide")
    kubectl("rollout", "pause", "deployment/web")
    kubectl("set", "env", "deployment/web", "A=1")
    assert "env" not in kubectl("get", "rs", "-o", "yaml")
    kubectl("rollout", "resume", "deployment/web")
    kubectl.wait_for_rollout("web")


def test_kubectl_scale_and_wait_reach_replica_count(kubectl: Kubectl) -> None:
    for count in ("5", "2", "3"):
        kubectl("scale", "deployment/web", f"--replicas={count}")
        kubectl(
            "wait", f"--for=jsonpath={{.status.readyReplicas}}={count}", "deployment/web", "--timeout=60s"
        )


def test_kubectl_logs_supports_follow_tail_and_timestamps(kubectl: Kubectl) -> None:
    script = "for n in 1 2 3; do echo line $n; sleep 0.3; done"
    kubectl.cluster.apply(
        pod("ticker", container("sh", "-c", script), restartPolicy="Never"), namespace=NAMESPACE
    )
    eventually(
        lambda: kubectl.cluster.try_kubectl("-n", NAMESPACE, "logs", "ticker").returncode == 0,
        what="logs of the started container",
    )
    assert kubectl("logs", "-f", "ticker") == "line 1\nline 2\nline 3\n"
    assert kubectl("logs", "--tail=1", "ticker") == "line 3\n"
    assert kubectl("logs", "--timestamps", "ticker").splitlines()[0].endswith("Z line 1")


def test_kubectl_exec_passes_streams_tty_and_exit_code(kubectl: Kubectl) -> None:
    assert kubectl("exec", "-i", "shell", "--", "cat", text="over there\n") == "over there\n"
    assert "command terminated with exit code 7" in kubectl(
        "exec", "shell", "--", "sh", "-c", "exit 7", expect=7
    )
    command = [kubectl_path(), "-n", NAMESPACE, "exec", "-it", "shell", "--", "tty"]
    terminal = run(
        "script",
        "-qec",
        " ".join(command),
        "/dev/null",
        environment={"KUBECONFIG": str(kubectl.cluster.kubeconfig)},
    )
    assert "/dev/pts/0" in terminal.stdout


def test_kubectl_cp_copies_files_both_ways(kubectl: Kubectl, tmp_path: Path) -> None:
    source, downloaded = tmp_path / "source", tmp_path / "back"
    source.write_bytes(bytes(range(256)) * 4096)
    kubectl("cp", str(source), "shell:/tmp/file")
    kubectl("cp", "shell:/tmp/file", str(downloaded))
    assert downloaded.read_bytes() == source.read_bytes()


def test_kubectl_port_forward_reaches_service(kubectl: Kubectl) -> None:
    command = [kubectl_path(), "-n", NAMESPACE, "port-forward", "service/web", ":80"]
    environment = {"KUBECONFIG": str(kubectl.cluster.kubeconfig)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as forward:
        try:
            assert forward.stdout is not None
            line = forward.stdout.readline()
            assert line.startswith("Forwarding from 127.0.0.1:")
            port = line.split(":")[1].split(" ")[0]
            for _ in range(3):
                with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=5) as response:
                    assert response.read().decode().startswith("web-")
        finally:
            forward.terminate()


def test_kubectl_run_attach_and_debug_work(kubectl: Kubectl) -> None:
    output = kubectl(
        "run", "once", "--rm", "-i", f"--image={IMAGE}", "--restart=Never", "--", "cat", text="typed\n"
    )
    assert "typed" in output and 'pod "once" deleted' in output
    kubectl(
        "run", "answer", f"--image={IMAGE}", "--restart=Never", "-i", "--attach=false", "--", "head", "-n1"
    )
    kubectl("wait", "--for=condition=Ready", "pod/answer", "--timeout=60s")
    assert "hello" in kubectl("attach", "-i", "answer", text="hello\n")
    kubectl("wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/answer", "--timeout=60s")
    kubectl("debug", "shell", f"--image={IMAGE}", "--target=main", "-c", "lens", "--", "ps")
    finished = "--for=jsonpath={.status.ephemeralContainerStatuses[0].state.terminated.exitCode}=0"
    kubectl("wait", finished, "pod/shell", "--timeout=60s")
    assert "sleep infinity" in kubectl("logs", "shell", "-c", "lens")


def test_kubectl_apply_diff_and_edit_work(kubectl: Kubectl, tmp_path: Path) -> None:
    before = kubectl("get", "deployment", "web", "-o", "yaml")
    changed = tmp_path / "web.yml"
    changed.write_text(before.replace("replicas: 3", "replicas: 4", 1))
    assert "+  replicas: 4" in kubectl("diff", "-f", str(changed), expect=1)
    kubectl("apply", "-f", str(changed))
    kubectl("diff", "-f", str(changed))
    environment = {
        "KUBECONFIG": str(kubectl.cluster.kubeconfig),
        "EDITOR": "sed -i s/replicas:.4/replicas:\\ 3/",
    }
    run(kubectl_path(), "-n", NAMESPACE, "edit", "deployment/web", environment=environment)
    kubectl.wait_for_rollout("web")
    assert kubectl("get", "deployment", "web", "-o", "jsonpath={.spec.replicas}") == "3"


def test_kubectl_patch_supports_strategic_merge_and_json(kubectl: Kubectl) -> None:
    strategic = (
        '{"spec":{"template":{"spec":{"containers":[{"name":"main","env":[{"name":"B","value":"2"}]}]}}}}'
    )
    kubectl("patch", "deployment", "web", "-p", strategic)
    kubectl("patch", "deployment", "web", "--type=merge", "-p", '{"metadata":{"labels":{"x":"y"}}}')
    kubectl(
        "patch",
        "deployment",
        "web",
        "--type=json",
        "-p",
        '[{"op":"replace","path":"/spec/replicas","value":2}]',
    )
    kubectl.wait_for_rollout("web")
    deployment = kubectl.cluster.get("deployment", "web", namespace=NAMESPACE)
    main = deployment["spec"]["template"]["spec"]["containers"][0]
    assert main["image"] == IMAGE and {"name": "B", "value": "2"} in main["env"]
    assert deployment["metadata"]["labels"]["x"] == "y" and deployment["spec"]["replicas"] == 2
    kubectl("scale", "deployment/web", "--replicas=3")


def test_kubectl_adds_and_removes_labels_annotations_and_taints(kubectl: Kubectl) -> None:
    kubectl("label", "pod", "shell", "a=b")
    assert "shell" in kubectl("get", "pods", "-l", "a=b", "-o", "name")
    kubectl("label", "pod", "shell", "a-")
    assert "No resources found" in kubectl("get", "pods", "-l", "a=b")
    kubectl("annotate", "pod", "shell", "note=hello")
    assert "note: hello" in kubectl("describe", "pod", "shell")
    kubectl("taint", "node", "w1", "test=on:NoSchedule")
    assert "test=on:NoSchedule" in kubectl("describe", "node", "w1")
    kubectl("taint", "node", "w1", "test-")


def test_kubectl_delete_honors_cascade_option(kubectl: Kubectl) -> None:
    def count(kind: str) -> int:
        return len(kubectl("get", kind, "-l", "app=extra", "-o", "name").split())

    kubectl.cluster.apply(web_deployment("extra", 2), namespace=NAMESPACE)
    kubectl.wait_for_rollout("extra")
    kubectl("delete", "deployment", "extra", "--cascade=orphan")
    assert (count("rs"), count("pods")) == (1, 2)
    kubectl.cluster.apply(web_deployment("extra", 2), namespace=NAMESPACE)
    kubectl.wait_for_rollout("extra")
    assert (count("rs"), count("pods")) == (1, 2)  # adopted
    kubectl("delete", "deployment", "extra", "--cascade=foreground", "--timeout=60s")
    assert (count("rs"), count("pods")) == (0, 0)
    kubectl.cluster.apply(web_deployment("extra", 1), namespace=NAMESPACE)
    kubectl.wait_for_rollout("extra")
    kubectl("delete", "deployment", "extra")
    eventually(
        lambda: (count("rs"), count("pods")), lambda counts: counts == (0, 0), what="background deletion"
    )


def test_kubectl_replace_force_recreates_object(kubectl: Kubectl, tmp_path: Path) -> None:
    old = kubectl("get", "service", "web", "-o", "jsonpath={.metadata.uid}")
    manifest = tmp_path / "service.yml"
    manifest.write_text(kubectl("get", "service", "web", "-o", "yaml"))
    kubectl("replace", "--force", "-f", str(manifest))
    assert kubectl("get", "service", "web", "-o", "jsonpath={.metadata.uid}") not in ("", old)


def test_kubectl_get_prints_sorts_selects_and_watches(kubectl: Kubectl) -> None:
    wide_lines = kubectl("get", "pods", "-o", "wide").splitlines()
    assert wide_lines[0].split()[:7] == ["NAME", "READY", "STATUS", "RESTARTS", "AGE", "IP", "NODE"]
    printed = kubectl("get", "pods", "--sort-by=.metadata.name", "-o", "jsonpath={.items[*].metadata.name}")
    assert printed.split() == sorted(printed.split()) and "shell" in printed
    node = kubectl("get", "pod", "shell", "-o", "jsonpath={.spec.nodeName}")
    assert "shell" in kubectl("get", "pods", f"--field-selector=spec.nodeName={node}", "-o", "name")
    command = [kubectl_path(), "-n", NAMESPACE, "get", "configmaps", "-w", "--output-watch-events"]
    environment = {"KUBECONFIG": str(kubectl.cluster.kubeconfig)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as watch:
        try:
            assert watch.stdout is not None
            assert watch.stdout.readline().split()[:2] == ["EVENT", "NAME"]
            kubectl("create", "configmap", "seen")
            kubectl("delete", "configmap", "seen")
            lines = (line.split() for line in iter(watch.stdout.readline, ""))
            events = (event for event, name, *_ in lines if name == "seen")
            assert (next(events), next(events)) == ("ADDED", "DELETED")
        finally:
            watch.terminate()


def test_kubectl_explain_api_resources_and_cluster_info_work(kubectl: Kubectl) -> None:
    assert "RollingUpdate" in kubectl("explain", "deployment.spec.strategy.type")
    assert "deployments" in kubectl("api-resources", "--api-group=apps")
    assert "apps/v1" in kubectl("api-versions").split()
    assert "v1.37.3+kubeforge" in kubectl("version")
    assert "Kubernetes control plane" in kubectl("cluster-info")
    assert "readyz check passed" in kubectl("get", "--raw", "/readyz?verbose")


def test_kubectl_auth_can_i_and_create_token_work(kubectl: Kubectl) -> None:
    assert kubectl("auth", "can-i", "create", "pods") == "yes\n"
    account = f"--as=system:serviceaccount:{NAMESPACE}:default"
    assert kubectl("auth", "can-i", "create", "pods", account, expect=1) == "no\n"
    assert "kubernetes-admin" in kubectl("auth", "whoami")
    token = kubectl("create", "token", "default", "--duration=10m").strip()
    assert token.count(".") == 2


def test_approved_csr_gives_working_user_certificate(
    cluster: Cluster, kubectl: Kubectl, tmp_path: Path
) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name(
        [
            x509.NameAttribute(NameOID.COMMON_NAME, "jane"),
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, "dev"),
        ]
    )
    request = x509.CertificateSigningRequestBuilder().subject_name(subject).sign(key, hashes.SHA256())
    cluster.apply(
        {
            "apiVersion": "certificates.k8s.io/v1",
            "kind": "CertificateSigningRequest",
            "metadata": {"name": "jane"},
            "spec": {
                "signerName": "kubernetes.io/kube-apiserver-client",
                "usages": ["client auth"],
                "request": base64.b64encode(request.public_bytes(serialization.Encoding.PEM)).decode(),
            },
        },
        namespace="default",
    )
    assert "Pending" in kubectl("get", "csr", "jane")
    kubectl("certificate", "approve", "jane")
    kubectl("wait", "--for=jsonpath={.status.certificate}", "csr/jane", "--timeout=30s")
    certificate, private = tmp_path / "jane.crt", tmp_path / "jane.key"
    certificate.write_bytes(
        base64.b64decode(kubectl("get", "csr", "jane", "-o", "jsonpath={.status.certificate}"))
    )
    private.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
    )
    settings = cluster.client_settings
    ca = tmp_path / "ca.crt"
    ca.write_bytes(base64.b64decode(settings["certificate-authority-data"]))
    jane = (
        kubectl_path(),
        f"--server={settings['server']}",
        f"--certificate-authority={ca}",
        f"--client-certificate={certificate}",
        f"--client-key={private}",
        f"--namespace={NAMESPACE}",
    )
    nobody = {"KUBECONFIG": "/dev/null"}
    assert "Forbidden" in run(*jane, "get", "pods", environment=nobody, expect=1).stderr
    kubectl("create", "rolebinding", "jane", "--clusterrole=view", "--user=jane")
    eventually(
        lambda: run(*jane, "get", "pods", environment=nobody, expect=None).returncode == 0,
        what="the new binding",
    )
    assert "Forbidden" in run(*jane, "get", "secrets", environment=nobody, expect=1).stderr
    assert "Forbidden" in run(*jane, "delete", "pod", "shell", environment=nobody, expect=1).stderr
    kubectl("delete", "csr", "jane")


def test_kubectl_drain_evicts_pods_within_pdb(cluster: Cluster, kubectl: Kubectl) -> None:
    cluster.apply(
        {
            "apiVersion": "policy/v1",
            "kind": "PodDisruptionBudget",
            "metadata": {"name": "web"},
            "spec": {"minAvailable": 2, "selector": {"matchLabels": {"app": "web"}}},
        },
        namespace=NAMESPACE,
    )
    kubectl("wait", "--for=jsonpath={.status.disruptionsAllowed}=1", "pdb/web", "--timeout=60s")
    try:
        drain_output = kubectl(
            "drain", "w1", "--ignore-daemonsets", "--delete-emptydir-data", "--force", "--timeout=80s"
        )
        assert "node/w1 drained" in drain_output
        assert "SchedulingDisabled" in kubectl("get", "node", "w1")
        pods = cluster.get("pods", "-l", "app=web", namespace=NAMESPACE)["items"]
        assert {pod["spec"]["nodeName"] for pod in pods} == {"w2"}
    finally:
        kubectl("uncordon", "w1")
    kubectl.wait_for_rollout("web")
    kubectl("delete", "pdb", "web")


def test_kubectl_top_shows_node_and_pod_usage(cluster: Cluster, namespace: str) -> None:
    cluster.apply(idle_pod("measured"), namespace=namespace)
    eventually(
        lambda: cluster.try_kubectl("-n", namespace, "top", "pod", "measured", "--no-headers").stdout.split(),
        lambda fields: bool(fields) and fields[0] == "measured",
        what="the pod's metrics",
    )
    nodes = [line.split() for line in cluster.kubectl("top", "nodes", "--no-headers").splitlines()]
    assert {name for name, *_ in nodes} == {"cp1", "cp2", "cp3", "w1", "w2"}
    assert all(int(memory.removesuffix("Mi")) > 0 for _, _, _, memory, _ in nodes)
