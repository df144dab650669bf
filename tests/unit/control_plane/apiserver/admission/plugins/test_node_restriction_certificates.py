"""A kubelet may request certificates only for pods on its own node."""

from contextlib import nullcontext
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.authorization.bootstrap_policy.tables import cluster_role, policy_rule
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.admission.chain_server import Server

N1 = UserInfo("system:node:n1", groups=("system:nodes",))
GOOD = {
    "signerName": "example.com/signer",
    "nodeName": "n1",
    "nodeUID": "node-uid",
    "podName": "p",
    "podUID": "pod-uid",
    "serviceAccountName": "default",
    "serviceAccountUID": "u",
}


def request(**spec: str) -> dict[str, Any]:
    return {"metadata": {"name": "r", "namespace": "shop"}, "spec": {**GOOD, **spec}}


@pytest.fixture
def running(server: Server) -> Server:
    server.store.put("minions", {"metadata": {"name": "n1", "uid": "node-uid"}})
    for name, node in (("p", "n1"), ("elsewhere", "n2")):
        metadata = {"name": name, "namespace": "shop", "uid": "pod-uid"}
        volume = {
            "name": "v",
            "projected": {"sources": [{"podCertificate": {"signerName": GOOD["signerName"]}}]},
        }
        spec = {"nodeName": node, "serviceAccountName": "default", "volumes": [volume]}
        server.store.put("pods", {"metadata": metadata, "spec": spec})
    return server


async def test_node_can_request_certificates_for_its_own_pods(running: Server) -> None:
    await running.send("CREATE", "podcertificaterequests", request(), group="certificates.k8s.io", user=N1)


@pytest.mark.parametrize(
    ("spec", "code", "message"),
    [
        pytest.param({"nodeName": "n2"}, 403, 'which is not the requesting node "n1"', id="another node"),
        pytest.param({"podName": "none"}, 500, 'pod "none" not found', id="no such pod"),
        pytest.param({"podName": "elsewhere"}, 403, 'is not running on node "n1"', id="pod of another node"),
        pytest.param({"podUID": "x"}, 500, 'differs from running pod "pod-uid"', id="an earlier pod"),
        pytest.param({"serviceAccountName": "admin"}, 403, "contains serviceAccountName", id="account"),
        pytest.param({"serviceAccountUID": "x"}, 500, 'names service account UID "x"', id="account UID"),
        pytest.param({"nodeUID": "x"}, 500, 'names node UID "x"', id="an earlier node"),
    ],
)
async def test_node_pod_certificate_request_for_mismatched_pod_is_rejected(
    running: Server, spec: dict[str, str], code: int, message: str
) -> None:
    with pytest.raises(StatusError, match=message) as caught:
        await running.send(
            "CREATE", "podcertificaterequests", request(**spec), group="certificates.k8s.io", user=N1
        )
    assert caught.value.code == code


@pytest.mark.parametrize("allowed", [True, False])
async def test_issuing_pod_certificate_requires_sign_permission(server: Server, allowed: bool) -> None:
    signers = policy_rule(
        "sign", "certificates.k8s.io", "signers", "a.example/s" if allowed else "b.example/s"
    )
    server.store.put("clusterroles", cluster_role("signer", (signers,)))
    subject = {"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "jane"}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "signer"}
    server.store.put(
        "clusterrolebindings", {"metadata": {"name": "b"}, "subjects": [subject], "roleRef": role}
    )
    old = {"metadata": {"name": "r", "namespace": "shop"}, "spec": {"signerName": "a.example/s"}}

    async def update_status(**status: str) -> None:
        new = {**old, "status": status}
        resource = "podcertificaterequests/status"
        await server.send("UPDATE", resource, new, old, group="certificates.k8s.io", user=UserInfo("jane"))

    with nullcontext() if allowed else pytest.raises(StatusError, match='not permitted to "sign"'):
        await update_status(certificateChain="PEM")
