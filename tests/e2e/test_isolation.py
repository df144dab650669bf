"""The permissions of ServiceAccounts, kubelets and unknown clients."""

import base64
import http.client
import json
import ssl
from pathlib import Path

import pytest
from cryptography import x509

from tests.e2e.cluster import Cluster, eventually, idle_pod, kubectl_path, run
from tests.support import certs

API = ("10.81.0.10", 6443)
_TOKEN = "/var/run/secrets/kubernetes.io/serviceaccount/token"


@pytest.fixture(scope="module")
def authority(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("authority") / "ca.crt"
    path.write_bytes(base64.b64decode(cluster.client_settings["certificate-authority-data"]))
    return path


class UserKubectl:
    """kubectl with nothing but the given credentials."""

    def __init__(self, authority: Path, *credentials: str) -> None:
        self._command = (
            kubectl_path(),
            f"--server=https://{API[0]}:{API[1]}",
            f"--certificate-authority={authority}",
            *credentials,
        )

    def __call__(self, *options: str, expect: int | None = 0) -> str:
        result = run(*self._command, *options, expect=expect, environment={"KUBECONFIG": "/dev/null"})
        return result.stdout + result.stderr


def request(context: ssl.SSLContext, path: str, token: str = "", *, patch: object = None) -> tuple[int, str]:
    """GET, or PATCH with a merge patch."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    body = None if patch is None else json.dumps(patch)
    if body is not None:
        headers["Content-Type"] = "application/merge-patch+json"
    connection = http.client.HTTPSConnection(*API, context=context, timeout=10)
    try:
        connection.request("GET" if body is None else "PATCH", path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def test_pod_token_authenticates_but_cannot_read_other_secrets(
    cluster: Cluster, authority: Path, namespace: str
) -> None:
    cluster.apply(idle_pod("talker"), namespace=namespace)
    cluster.wait("pod/talker", condition="condition=Ready", namespace=namespace)
    token = cluster.kubectl("-n", namespace, "exec", "talker", "--", "cat", _TOKEN)
    pod_itself = UserKubectl(authority, f"--token={token}")
    assert f"system:serviceaccount:{namespace}:default" in pod_itself("auth", "whoami")
    cluster.kubectl(
        "-n",
        namespace,
        "create",
        "rolebinding",
        "own",
        "--clusterrole=admin",
        f"--serviceaccount={namespace}:default",
    )
    eventually(
        lambda: "Forbidden" not in pod_itself("-n", namespace, "get", "secrets", expect=None),
        what="the pod's own rights",
    )
    assert "Forbidden" in pod_itself("-n", "kube-system", "get", "secrets", expect=1)
    assert "Forbidden" in pod_itself("get", "nodes", expect=1)
    cluster.kubectl("-n", namespace, "delete", "pod", "talker")
    eventually(
        lambda: pod_itself("auth", "whoami", expect=None),
        lambda text: "Unauthorized" in text or "logged in" in text,
        what="the end of the deleted pod's token",
    )


def test_kubelet_can_access_only_its_own_node_and_pods(
    cluster: Cluster, authority: Path, namespace: str, tmp_path: Path
) -> None:
    cluster.kubectl("-n", namespace, "create", "secret", "generic", "hidden", "--from-literal=a=b")
    cluster.apply(idle_pod("here", nodeName="w1"), idle_pod("there", nodeName="w2"), namespace=namespace)
    cluster.wait("pod/here", "pod/there", condition="condition=Ready", namespace=namespace)
    credential = tmp_path / "kubelet.pem"
    credential.write_text(cluster.on("w1", "cat", "/var/lib/kubelet/pki/kubelet-client-current.pem"))
    kubelet = UserKubectl(authority, f"--client-certificate={credential}", f"--client-key={credential}")
    assert "system:node:w1" in kubelet("auth", "whoami")
    kubelet("get", "node", "w1")
    kubelet("-n", namespace, "get", "pod", "here")
    assert "Forbidden" in kubelet("get", "node", "w2", expect=1)
    assert "Forbidden" in kubelet("-n", namespace, "get", "pod", "there", expect=1)
    assert "Forbidden" in kubelet("-n", namespace, "get", "secret", "hidden", expect=1)
    assert "can only delete pods with spec.nodeName set to itself" in kubelet(
        "-n", namespace, "delete", "pod", "there", expect=1
    )
    as_kubelet = ssl.create_default_context(cafile=str(authority))
    as_kubelet.load_cert_chain(credential)
    status, body = request(as_kubelet, "/api/v1/nodes/w2", patch={"spec": {"unschedulable": True}})
    assert status == 403 and 'is not allowed to modify node \\"w2\\"' in body, body
    taints = {"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}}
    status, body = request(as_kubelet, "/api/v1/nodes/w1", patch=taints)
    assert status == 403 and "is not allowed to modify taints" in body, body
    kubelet("-n", namespace, "delete", "pod", "here")


def test_unauthenticated_clients_reach_only_health_and_version(
    cluster: Cluster, authority: Path, tmp_path: Path
) -> None:
    verified_context = ssl.create_default_context(cafile=str(authority))
    status, body = request(verified_context, "/api/v1/secrets")
    assert status == 403 and 'User \\"system:anonymous\\" cannot list resource' in body
    status, body = request(verified_context, "/api/v1/secrets", token="made.up.token")
    assert status == 401 and json.loads(body)["reason"] == "Unauthorized"
    forged = forged_certificate(tmp_path)
    verified_context.load_cert_chain(forged)
    try:
        status, _ = request(verified_context, "/api/v1/secrets")
    except ssl.SSLError, ConnectionError:
        status = 401
    assert status == 401
    for path in ("/healthz", "/livez", "/readyz", "/version"):
        assert request(ssl.create_default_context(cafile=str(authority)), path)[0] == 200


def test_plain_http_is_rejected(cluster: Cluster) -> None:
    connection = http.client.HTTPConnection(*API, timeout=10)
    try:
        connection.request("GET", "/api")
        response = connection.getresponse()
        assert response.status == 400
        assert response.read().decode().strip() == "Client sent an HTTP request to an HTTPS server."
    finally:
        connection.close()


def test_etcd_and_kubelet_reject_clients_without_certificate(cluster: Cluster) -> None:
    for machine, port in (("cp1", 2379), ("cp1", 2380)):
        with pytest.raises((ssl.SSLError, ConnectionError)):
            unverified_context = ssl._create_unverified_context()
            connection = http.client.HTTPSConnection(
                cluster.addresses[machine], port, context=unverified_context, timeout=10
            )
            try:
                connection.request("GET", "/version")
                connection.getresponse()
            finally:
                connection.close()
    unverified_context = ssl._create_unverified_context()
    connection = http.client.HTTPSConnection(
        cluster.addresses["w1"], 10250, context=unverified_context, timeout=10
    )
    try:
        connection.request("GET", "/pods")
        assert connection.getresponse().status == 401
    finally:
        connection.close()


def forged_certificate(directory: Path) -> Path:
    """A self-signed certificate that claims membership in system:masters."""
    key, path = certs.new_key(), directory / "forged.pem"
    name = x509.Name.from_rfc4514_string("CN=root,O=system:masters")
    path.write_bytes(certs.pem(certs.certificate(name, key), key))
    return path
