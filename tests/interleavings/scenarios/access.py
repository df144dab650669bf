"""Scenarios of the controllers for accounts, certificates and policies."""

import base64

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tests.interleavings.scenarios.manifests import manifest
from tests.interleavings.user import User, scenario
from tests.support import certs

_CSR = "CertificateSigningRequest"
_APPROVER = "certificatesigningrequest-approving-controller"
_SIGNER = "certificatesigningrequest-signing-controller"
_LONG_AGO = "2020-01-01T00:00:00Z"


@scenario("serviceaccount-controller", "root-ca-certificate-publisher-controller")
async def namespace_defaults(user: User):
    await user.create(manifest("Namespace", "new"))
    await user.wait()
    await user.delete("ServiceAccount/default")
    await user.change("ConfigMap/kube-root-ca.crt", data={"ca.crt": "wrong"})
    user.expect_count("ServiceAccount", 1)
    user.expect("ConfigMap", "data ca.crt", lambda found: len(found) == 1 and "CERTIFICATE" in found[0])


def _token_secret(name: str = "token", account: str = "robot") -> dict:
    annotations = {"kubernetes.io/service-account.name": account}
    return manifest("Secret", name, {"annotations": annotations}, type="kubernetes.io/service-account-token")


@scenario("serviceaccount-token-controller", irreplaceable="ServiceAccount|Namespace")
async def token_secret(user: User):
    await user.create(manifest("ServiceAccount", "robot"), _token_secret())
    await user.wait()
    await user.create(manifest("ServiceAccount", "later"), _token_secret("later", "later"))
    await user.delete("ServiceAccount/robot")
    user.expect_gone("Secret/token")
    user.expect("Secret/later", "data.token", bool)


@scenario(
    "legacy-serviceaccount-token-cleaner-controller",
    flags={"legacy-service-account-token-clean-up-period": "2s"},
    irreplaceable=".",
)
async def unused_legacy_token(user: User):
    await user.change(
        "ConfigMap/kube-apiserver-legacy-service-account-token-tracking", data={"since": "2020-01-01"}
    )
    await user.create(manifest("ServiceAccount", "robot", secrets=[{"name": "token"}]), _token_secret())
    await user.wait()
    user.restart()
    user.expect("Secret/token", "metadata labels kubernetes.io/legacy-token-invalid-since", "2030-01-01")


def _bootstrap_token(**data) -> dict:
    data = {
        "token-id": "abcdef",
        "token-secret": "0123456789abcdef",
        "usage-bootstrap-signing": "true",
        **data,
    }
    metadata = {"namespace": "kube-system"}
    return manifest(
        "Secret", "bootstrap-token-abcdef", metadata, type="bootstrap.kubernetes.io/token", stringData=data
    )


@scenario("bootstrap-signer-controller", "token-cleaner-controller")
async def bootstrap_token(user: User):
    await user.create(
        manifest("ConfigMap", "cluster-info", {"namespace": "kube-public"}, data={"kubeconfig": "x"}),
        _bootstrap_token(expiration="2030-01-01T00:00:10Z"),
    )
    user.expect_gone("Secret/bootstrap-token-abcdef")
    user.expect("ConfigMap/cluster-info", "data", {"kubeconfig": "x"})


def _node_csr() -> dict:
    request = certs.signing_request(x509.Name.from_rfc4514_string("CN=system:node:a,O=system:nodes"))
    spec = {
        "request": certs.base64_pem(request),
        "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
        "usages": ["digital signature", "client auth"],
    }
    return manifest(_CSR, "a", spec=spec)


@scenario(_APPROVER, _SIGNER)
async def node_certificate(user: User):
    await user.create(_node_csr())
    user.expect(f"{_CSR}/a", "status.certificate", bool)


@scenario("certificatesigningrequest-cleaner-controller", irreplaceable=".")
async def old_csr(user: User):
    await user.create(_node_csr())
    denied = {"type": "Denied", "status": "True", "lastUpdateTime": _LONG_AGO}
    await user.change(f"{_CSR}/a", "approval", status={"conditions": [denied]})
    user.restart()
    user.expect_gone(f"{_CSR}/a")


@scenario("podcertificaterequest-cleaner-controller", irreplaceable=".")
async def old_pod_certificate_request(user: User):
    stub = certs.signing_request(x509.Name([])).public_bytes(Encoding.DER)
    spec = {"signerName": "example.test/pods", "stubPKCS10Request": base64.b64encode(stub).decode()}
    for role in ("pod", "serviceAccount", "node"):
        spec |= {f"{role}Name": "a", f"{role}UID": "a"}
    await user.create(manifest("PodCertificateRequest", "r", spec=spec))
    await user.wait(900)
    user.restart()
    user.expect_gone("PodCertificateRequest/r")


@scenario("kube-apiserver-serving-clustertrustbundle-publisher-controller")
async def serving_trust_bundle(user: User):
    (published,) = user.objects("ClusterTrustBundle")
    name = published["metadata"]["name"]
    await user.delete(f"ClusterTrustBundle/{name}")
    await user.wait()
    await user.create(manifest("ClusterTrustBundle", f"{name}-old", spec=published["spec"]))
    user.expect("ClusterTrustBundle", "metadata.name", [name])


@scenario("clusterrole-aggregation-controller")
async def cluster_role_aggregation(user: User):
    """The API server aggregates too, so the controller only writes when it is the faster one."""
    labels, rules = {"part-of": "all"}, [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]
    await user.create(
        manifest("ClusterRole", "all", aggregationRule={"clusterRoleSelectors": [{"matchLabels": labels}]}),
        manifest("ClusterRole", "part", {"labels": labels}, rules=rules),
    )
    user.expect("ClusterRole/all", "rules", rules)


@scenario("validatingadmissionpolicy-status-controller")
async def admission_policy_status(user: User):
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    spec = {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.nothing == 1"}],
    }
    await user.create(manifest("ValidatingAdmissionPolicy", "p", spec=spec))
    await user.wait()
    await user.change("ValidatingAdmissionPolicy/p", spec={"validations": [{"expression": "true"}]})
    user.expect("ValidatingAdmissionPolicy/p", "status.typeChecking.expressionWarnings", None)
