"""A kubelet joins with a bootstrap token and gets its certificates through CSRs."""

import base64
import json
import socket
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.component.kubelet.node_machine import NODE, Containerd, Node
from tests.support.waiting import eventually

_REQUESTS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
_USAGES = {
    "kubernetes.io/kube-apiserver-client-kubelet": ExtendedKeyUsageOID.CLIENT_AUTH,
    "kubernetes.io/kubelet-serving": ExtendedKeyUsageOID.SERVER_AUTH,
}


@pytest.fixture
def joining_node(launcher: Any, containerd: Containerd, tmp_path: Path) -> Iterator[Node]:
    server = launcher()
    new_node = Node(tmp_path, containerd, server)
    token = {
        "metadata": {"name": "bootstrap-token-abcdef"},
        "type": "bootstrap.kubernetes.io/token",
        "stringData": {
            "token-id": "abcdef",
            "token-secret": "0123456789abcdef",
            "usage-bootstrap-authentication": "true",
            "auth-extra-groups": "system:bootstrappers:kubeadm:default-node-token",
        },
    }
    assert server.admin.post("/api/v1/namespaces/kube-system/secrets", token).status == 201
    binding = {
        "metadata": {"name": "join"},
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io",
            "kind": "ClusterRole",
            "name": "system:node-bootstrapper",
        },
        "subjects": [
            {
                "kind": "Group",
                "name": "system:bootstrappers:kubeadm:default-node-token",
                "apiGroup": "rbac.authorization.k8s.io",
            }
        ],
    }
    assert server.admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).status == 201
    config = json.loads(server.kubeconfig().read_text())
    config["users"] = [{"name": config["users"][0]["name"], "user": {"token": "abcdef.0123456789abcdef"}}]
    (tmp_path / "bootstrap.conf").write_text(json.dumps(config))
    yield new_node
    new_node.close()
    server.stop()


def approve_and_sign_csr(node: Node, signer: str) -> x509.CertificateSigningRequest:
    """Approves and signs a signer's first pending CSR, as the controller manager would."""
    admin = node.server.admin

    def pending() -> dict[str, Any] | None:
        items = admin.get(_REQUESTS).json["items"]
        matching = [item for item in items if item["spec"]["signerName"] == signer]
        return next((item for item in matching if not item.get("status", {}).get("certificate")), None)

    csr_object = eventually(pending, f"a request for {signer}")
    path = f"{_REQUESTS}/{csr_object['metadata']['name']}"
    csr_object["status"] = {"conditions": [{"type": "Approved", "status": "True", "reason": "Test"}]}
    approved = admin.request("PUT", f"{path}/approval", csr_object).json
    request = x509.load_pem_x509_csr(base64.b64decode(csr_object["spec"]["request"]))
    pem = node.server.authority.sign(
        request.subject,
        request.public_key(),
        not_after=datetime.now(UTC) + timedelta(hours=1),
        usages=[_USAGES[signer]],
        extensions=[(extension.value, extension.critical) for extension in request.extensions],
    )
    approved["status"]["certificate"] = base64.b64encode(pem).decode()
    assert admin.request("PUT", f"{path}/status", approved).status == 200
    return request


def test_node_joins_by_bootstrap_token_and_serves_signed_certificate(joining_node: Node) -> None:
    for key in ("tlsCertFile", "tlsPrivateKeyFile"):
        del joining_node.config[key]
    joining_node.config.update(serverTLSBootstrap=True, rotateCertificates=True)
    kubeconfig = joining_node.folder / "kubelet.conf"
    joining_node.start(
        f"--kubeconfig={kubeconfig}", f"--bootstrap-kubeconfig={joining_node.folder / 'bootstrap.conf'}"
    )
    request = approve_and_sign_csr(joining_node, "kubernetes.io/kube-apiserver-client-kubelet")
    assert request.subject.rfc4514_string() == f"CN=system:node:{NODE},O=system:nodes"
    eventually(lambda: joining_node.object(f"/api/v1/nodes/{NODE}"), "the node registers")
    assert kubeconfig.stat().st_mode & 0o777 == 0o600
    assert "abcdef" not in kubeconfig.read_text()

    request = approve_and_sign_csr(joining_node, "kubernetes.io/kubelet-serving")
    names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [str(name) for name in names.get_values_for_type(x509.IPAddress)] == ["127.0.0.1"]
    client = joining_node.server.new_admin()
    client.port = joining_node.config["port"]

    def serves_signed_certificate() -> bool:
        # Only the signed certificate passes the client's check against the cluster's CA by address.
        try:
            return client.get("/healthz").status == 200
        except OSError:
            return False

    eventually(serves_signed_certificate, "the signed certificate is served")


def test_systemd_start_timeout_is_extended_until_csr_is_signed(
    joining_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(joining_node.folder / "notify"))
        systemd.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", str(joining_node.folder / "notify"))
        joining_node.start(
            f"--kubeconfig={joining_node.folder / 'kubelet.conf'}",
            f"--bootstrap-kubeconfig={joining_node.folder / 'bootstrap.conf'}",
        )
        assert systemd.recv(1000).startswith(b"EXTEND_TIMEOUT_USEC=")
        approve_and_sign_csr(joining_node, "kubernetes.io/kube-apiserver-client-kubelet")
        while (message := systemd.recv(1000)) != b"READY=1":
            assert message.startswith(b"EXTEND_TIMEOUT_USEC=")
