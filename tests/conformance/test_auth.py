"""Identities, tokens and certificates. Source: test/e2e/auth."""

import base64
import json
from typing import Any

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature

from tests.conformance.api import ApiError, Object
from tests.conformance.conftest import Namespace
from tests.conformance.hooks import self_signed_certificate
from tests.e2e.cluster import container, eventually, idle_pod, names, pod
from tests.support import certs

MOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"


def _service_account(name: str, **fields: Any) -> Object:
    return {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}, **fields}


def _request_token(namespace: Namespace, account: str = "default", **spec: Any) -> str:
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec}
    url = namespace.path("v1", "serviceaccounts", account, "token")
    return str(namespace.api.create(url, request)["status"]["token"])


@pytest.mark.conformance("[sig-auth] ServiceAccounts should run through the lifecycle of a ServiceAccount")
@pytest.mark.conformance("[sig-auth] ServiceAccounts should update a ServiceAccount")
def test_service_account_lifecycle_from_creation_to_deletion(namespace: Namespace) -> None:
    account = _service_account("alive")
    account["metadata"]["labels"] = {"of": namespace.name}
    accounts, selector = namespace.path("v1", "serviceaccounts"), f"of={namespace.name}"
    since = namespace.api.get(accounts)["metadata"]["resourceVersion"]
    with namespace.api.watch(accounts, resourceVersion=since, labelSelector=selector) as watch:
        namespace.create(account)
        watch.event("ADDED", "alive")
        patched = namespace.api.patch(namespace.path_of(account), {"automountServiceAccountToken": False})
        assert patched["automountServiceAccountToken"] is False

        def edit(obj: Object) -> None:
            obj["automountServiceAccountToken"] = True

        assert (
            namespace.api.update_with_retry(namespace.path_of(account), edit)["automountServiceAccountToken"]
            is True
        )
        items = namespace.api.get("/api/v1/serviceaccounts", labelSelector=selector)["items"]
        assert names(items) == ["alive"]
        namespace.api.delete(accounts, labelSelector=selector)
        watch.event("DELETED", "alive")


@pytest.mark.conformance(
    "[sig-auth] ServiceAccounts should guarantee kube-root-ca.crt exist in any namespace"
)
def test_kube_root_ca_configmap_is_restored(namespace: Namespace) -> None:
    url = namespace.path("v1", "configmaps", "kube-root-ca.crt")

    def data() -> Any:
        response = namespace.api.request("GET", url)
        return response.json["data"] if response.status == 200 else None

    first = eventually(data, what="the ConfigMap")
    assert "BEGIN CERTIFICATE" in first["ca.crt"]
    namespace.api.delete(url)
    eventually(lambda: data() == first, what="the ConfigMap again")
    namespace.api.patch(url, {"data": {"ca.crt": ""}})
    eventually(lambda: data() == first, what="its content again")


@pytest.mark.conformance("[sig-auth] ServiceAccounts should mount an API token into pods")
@pytest.mark.conformance("[sig-auth] ServiceAccounts should mount projected service account token")
def test_mounted_and_projected_service_account_tokens_authenticate(namespace: Namespace) -> None:
    """Checks the automatically mounted token, and a projected token with an audience."""
    namespace.create(_service_account("mounted"))
    projection = {
        "serviceAccountToken": {"path": "token", "audience": "elsewhere", "expirationSeconds": 3600}
    }
    script = (
        f"cat {MOUNT}/token; echo; cat /asked/token; echo; cat {MOUNT}/namespace; echo; cat {MOUNT}/ca.crt"
    )
    mounts = [{"name": "asked", "mountPath": "/asked"}]
    reader = pod("reader", container("sh", "-c", script, volumeMounts=mounts), serviceAccountName="mounted")
    reader["spec"] |= {
        "restartPolicy": "Never",
        "volumes": [{"name": "asked", "projected": {"sources": [projection]}}],
    }
    token, audience_token, pod_namespace, *ca_lines = namespace.output(reader).splitlines()
    assert pod_namespace == namespace.name
    root = namespace.api.get(namespace.path("v1", "configmaps", "kube-root-ca.crt"))["data"]["ca.crt"]
    assert ca_lines == root.splitlines()
    for candidate, audiences in ((token, None), (audience_token, ["elsewhere"])):
        status = _review_token(namespace, candidate, audiences)
        assert status["authenticated"] is True
        assert status["user"]["username"] == f"system:serviceaccount:{namespace.name}:mounted"
        assert status["user"]["extra"]["authentication.kubernetes.io/pod-name"] == ["reader"]


def _review_token(namespace: Namespace, token: str, audiences: list[str] | None = None) -> Object:
    spec = {"token": token, **({"audiences": audiences} if audiences else {})}
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec}
    status: Object = namespace.api.make(review)["status"]
    return status


@pytest.mark.conformance(
    "[sig-auth] ServiceAccounts should create a serviceAccountToken and ensure a successful TokenReview"
)
def test_token_request_token_passes_token_review(namespace: Namespace) -> None:
    status = _review_token(namespace, _request_token(namespace))
    assert status["authenticated"] is True
    assert "error" not in status


@pytest.mark.conformance("[sig-auth] ServiceAccounts should allow opting out of API token automount")
def test_token_is_automounted_unless_pod_or_service_account_opts_out(namespace: Namespace) -> None:
    choices = {"default": {}, "yes": {"automountServiceAccountToken": True}}
    choices["no"] = {"automountServiceAccountToken": False}
    mounted = {}
    for account, automount in choices.items():
        namespace.create(_service_account(f"says-{account}", **automount))
    for account in choices:
        for of_pod, automount in choices.items():
            body = idle_pod(f"{account}-{of_pod}", serviceAccountName=f"says-{account}", **automount)
            created = namespace.api.create(namespace.path("v1", "pods"), body, dryRun="All")
            paths = [item["mountPath"] for item in created["spec"]["containers"][0].get("volumeMounts", [])]
            mounted[account, of_pod] = MOUNT in paths
    assert mounted == {
        (account, of_pod): of_pod == "yes" or (of_pod == "default" and account != "no")
        for account in choices
        for of_pod in choices
    }


def _base64url_decode(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))


def _verify_signature(key: Object, signature: bytes, signed: bytes) -> None:
    """Raises: InvalidSignature."""
    number = {
        name: int.from_bytes(_base64url_decode(key[name])) for name in ("n", "e", "x", "y") if name in key
    }
    if key["kty"] == "RSA":
        public = rsa.RSAPublicNumbers(number["e"], number["n"]).public_key()
        public.verify(signature, signed, padding.PKCS1v15(), hashes.SHA256())
        return
    half = len(signature) // 2
    der_signature = encode_dss_signature(
        *(int.from_bytes(part) for part in (signature[:half], signature[half:]))
    )
    curve, algorithm = {
        "P-256": (ec.SECP256R1(), hashes.SHA256()),
        "P-384": (ec.SECP384R1(), hashes.SHA384()),
    }[key["crv"]]
    ec.EllipticCurvePublicNumbers(number["x"], number["y"], curve).public_key().verify(
        der_signature, signed, ec.ECDSA(algorithm)
    )


@pytest.mark.conformance(
    "[sig-auth] ServiceAccounts ServiceAccountIssuerDiscovery should support OIDC discovery of service "
    "account issuer"
)
def test_service_account_token_is_verifiable_through_oidc_discovery(namespace: Namespace) -> None:
    token = _request_token(namespace)
    api = namespace.api.with_token(token)
    head, claims, signature = token.split(".")
    header, body = json.loads(_base64url_decode(head)), json.loads(_base64url_decode(claims))
    discovery = api.get("/.well-known/openid-configuration")
    assert discovery["issuer"] == body["iss"]
    assert header["alg"] in discovery["id_token_signing_alg_values_supported"]
    keys = {key["kid"]: key for key in api.get("/openid/v1/jwks")["keys"]}
    _verify_signature(keys[header["kid"]], _base64url_decode(signature), f"{head}.{claims}".encode())
    api.close()


@pytest.mark.conformance("[sig-auth] SubjectReview should support SubjectReview API operations")
def test_subject_access_review_matches_actual_authorization(namespace: Namespace) -> None:
    user = f"system:serviceaccount:{namespace.name}:default"
    attributes = {"verb": "list", "resource": "configmaps", "namespace": namespace.name, "version": "v1"}
    review = {
        "apiVersion": "authorization.k8s.io/v1",
        "spec": {"user": user, "resourceAttributes": attributes},
    }
    maps = namespace.path("v1", "configmaps")

    def access_results() -> tuple[int, bool, bool]:
        status = namespace.api.request("GET", maps, headers={"Impersonate-User": user}).status
        cluster_review = namespace.api.make({**review, "kind": "SubjectAccessReview"})
        local_review = namespace.create({**review, "kind": "LocalSubjectAccessReview", "metadata": {}})
        return status, cluster_review["status"]["allowed"], local_review["status"]["allowed"]

    assert access_results() == (403, False, False)
    namespace.kubectl("create", "rolebinding", "view", "--clusterrole=view", f"--user={user}")
    eventually(access_results, lambda actual: actual == (200, True, True), what="all three allow it")


# -- certificates


def _certificate_request(form: serialization.Encoding) -> str:
    """A certificate request, in base64."""
    return base64.b64encode(certs.signing_request("e2e").public_bytes(form)).decode()


@pytest.mark.conformance("[sig-auth] Certificates API should support CSR API operations")
def test_csr_api_supports_approval_and_status_updates(namespace: Namespace) -> None:
    api, labels = namespace.api, {"of": namespace.name}
    body = {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": namespace.name, "labels": labels},
        "spec": {
            "request": _certificate_request(serialization.Encoding.PEM),
            "signerName": "example.com/e2e",
            "usages": ["digital signature", "key encipherment", "server auth"],
            "expirationSeconds": 3600,
        },
    }
    api.make(body)
    url, collection = api.path_of(body), api.path_of({key: body[key] for key in ("apiVersion", "kind")})
    selector = f"of={namespace.name}"
    assert names(api.get(collection, labelSelector=selector)["items"]) == [namespace.name]
    since = api.get(url)["metadata"]["resourceVersion"]
    with api.watch(collection, resourceVersion=since, labelSelector=selector) as watch:
        assert api.patch(url, {"metadata": {"annotations": {"patched": "yes"}}})["spec"]["username"]
        assert watch.event("MODIFIED", namespace.name)["metadata"]["annotations"] == {"patched": "yes"}

        def approve(obj: Object) -> None:
            condition = {"type": "Approved", "status": "True", "reason": "E2E", "message": "by update"}
            obj["status"]["conditions"] = [condition]

        approved = api.update_with_retry(f"{url}/approval", approve)
        assert [item["type"] for item in approved["status"]["conditions"]] == ["Approved"]
        assert api.get(f"{url}/approval")["metadata"]["name"] == namespace.name
        issued = base64.b64encode(self_signed_certificate("e2e")[0]).decode()
        assert (
            api.patch(f"{url}/status", {"status": {"certificate": issued}})["status"]["certificate"] == issued
        )
        with pytest.raises(ApiError):
            api.patch(f"{url}/approval", {"status": {"conditions": []}})
        api.delete(collection, labelSelector=selector)
        watch.event("DELETED", namespace.name)


@pytest.mark.conformance(
    "[sig-auth] PodCertificateRequest API should support PodCertificateRequest API operations"
)
def test_pod_certificate_request_api_supports_create_patch_and_status(namespace: Namespace) -> None:
    uid = "12345678-1234-1234-1234-12345678901"
    body = {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "PodCertificateRequest",
        "metadata": {"name": "requested"},
        "spec": {
            "signerName": "example.com/e2e",
            "podName": "test-pod",
            "podUID": f"{uid}2",
            "serviceAccountName": "default",
            "serviceAccountUID": f"{uid}3",
            "nodeName": "test-node",
            "nodeUID": f"{uid}4",
            "maxExpirationSeconds": 86400,
            "stubPKCS10Request": _certificate_request(serialization.Encoding.DER),
        },
    }
    created = namespace.create(body)
    patched = namespace.api.patch(namespace.path_of(body), {"metadata": {"labels": {"patched": "yes"}}})
    assert (patched["metadata"]["labels"], patched["spec"]) == ({"patched": "yes"}, created["spec"])
    denied = {
        "type": "Denied",
        "status": "True",
        "reason": "E2E",
        "message": "by patch",
        "lastTransitionTime": created["metadata"]["creationTimestamp"],
    }
    status = namespace.api.patch(namespace.path_of(body, "status"), {"status": {"conditions": [denied]}})[
        "status"
    ]
    assert [item["type"] for item in status["conditions"]] == ["Denied"]
    namespace.api.delete(namespace.path_of(body))
    namespace.wait_for_deletion(namespace.path_of(body))
