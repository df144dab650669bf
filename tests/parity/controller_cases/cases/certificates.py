"""Approval and signing of CSRs, bootstrap tokens, and the trust bundle of the API server."""

import base64
import copy
import ipaddress
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from control_plane.api.meta import format_time
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from control_plane.lib.tls import certificates
from tests.parity.controller_cases.case import field
from tests.parity.controller_cases.suite import Suite

#: The condition, its age in hours, and the hours until the certificate expires if there is one.
_OLD_REQUESTS = {
    "pending": (None, 0, None),
    "denied": ("Denied", 2, None),
    "just-denied": ("Denied", 0, None),
    "failed": ("Failed", 2, None),
    "just-failed": ("Failed", 0, None),
    "issued": ("Approved", 2, 1),
    "just-issued": ("Approved", 0, 1),
    "expired": ("Approved", 0, -1),
    "unissued": ("Approved", 25, None),
    "waiting": ("Approved", 23, None),
}


async def _create_old_requests(case):
    """The cleaner runs when it starts, and then only once an hour."""
    now, day = datetime.now(UTC), timedelta(days=1)
    for name, (condition, age, validity) in _OLD_REQUESTS.items():
        case.namespace = f"old-{name}"
        await _create_csr(case, "unknown", "CN=a", _CLIENT)
        if condition:
            await _decide(case, condition, lastUpdateTime=format_time(now - timedelta(hours=age)))
        if validity:
            issued = certificates.create_ca("a", "ecdsa-p256", day, now - day + timedelta(hours=validity))
            await case.set_status(_KIND, case.namespace, certificate=_encode(issued.pair.certificate))


SUITE = Suite(
    "csrsigning,csrapproving,csrcleaner,bootstrapsigner,tokencleaner,"
    "kube-apiserver-serving-clustertrustbundle-publisher-controller",
    flags={
        "cluster-signing-cert-file": "{ca}",
        "cluster-signing-key-file": "{ca_key}",
        "root-ca-file": "{ca}",
    },
    # Upstream's cleaner does not wait for its cache.
    upstream_flags={"controller-start-interval": "3s"},
    setup=_create_old_requests,
)
_KIND = "CertificateSigningRequest"
_CLIENT, _SERVING = ["digital signature", "client auth"], ["digital signature", "server auth"]
_NODE = "CN=system:node:a,O=system:nodes"
_DNS, _EMAIL = x509.DNSName("a.example.com"), x509.RFC822Name("a@example.com")
_IP, _URI = x509.IPAddress(ipaddress.ip_address("192.0.2.1")), x509.UniformResourceIdentifier("spiffe://a/b")
_KUBELET, _USER = "kube-apiserver-client-kubelet", "kube-apiserver-client"


async def _create_csr(case, signer, subject, usages, sans=(), **spec):
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name.from_rfc4514_string(subject))
    if sans:
        builder = builder.add_extension(x509.SubjectAlternativeName(sans), critical=False)
    pem = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(
        serialization.Encoding.PEM
    )
    spec |= {"signerName": f"kubernetes.io/{signer}", "usages": usages, "request": _encode(pem)}
    await case.create(_KIND, case.namespace, spec=spec)


def _encode(data):
    return base64.b64encode(data).decode()


async def _decide(case, decision, **fields):
    conditions = [{"type": decision, "status": "True", **fields}]
    await case.patch(_KIND, case.namespace, "approval", status={"conditions": conditions})


async def _note_result(case):
    await case.settle()
    status = await case.get(_KIND, case.namespace, "status")
    conditions = status.get("conditions", ())
    case.note("conditions", [[item.get(key) for key in ("type", "reason", "message")] for item in conditions])
    if "certificate" not in status:
        return
    certificate = x509.load_pem_x509_certificate(base64.b64decode(status["certificate"]))
    case.note("subject", sorted(attribute.rfc4514_string() for attribute in certificate.subject))
    case.note("lifetime", str(certificate.not_valid_after_utc - certificate.not_valid_before_utc))
    for extension in certificate.extensions:
        value = extension.value
        if isinstance(value, x509.ExtendedKeyUsage | x509.SubjectAlternativeName):
            value = sorted(map(str, value))
        elif isinstance(value, x509.AuthorityKeyIdentifier):
            value = "(identifier)"
        case.note(type(extension.value).__name__, [extension.critical, str(value)])


@SUITE.table(
    {
        "user": (_USER, "CN=a,O=b,O=c,OU=d,C=DE,L=e,ST=f", _CLIENT, [_DNS, _EMAIL, _IP, _URI]),
        "unknown-attributes": (_USER, "CN=a,DC=b,UID=c,1.3.6.1.4.1.57683.2=d,2.5.4.5=e", _CLIENT),
        "empty-subject": (_USER, "", _CLIENT, [_URI]),
        "only-client-auth": (_USER, "CN=a", ["client auth"]),
        "no-client-auth": (_USER, "CN=a", ["digital signature"]),
        "other-usages": (_USER, "CN=a", ["client auth", "server auth", "cert sign"]),
        "serving": ("kubelet-serving", _NODE, [*_SERVING, "key encipherment"], [_DNS, _IP]),
        "serving-without-san": ("kubelet-serving", _NODE, _SERVING),
        "serving-with-email": ("kubelet-serving", _NODE, _SERVING, [_DNS, _EMAIL]),
        "serving-with-client-auth": ("kubelet-serving", _NODE, _CLIENT, [_DNS]),
        "serving-for-user": ("kubelet-serving", "CN=a,O=system:nodes", _SERVING, [_IP]),
        "kubelet-in-other-group": (_KUBELET, f"{_NODE},O=system:masters", _CLIENT),
        "kubelet-with-san": (_KUBELET, _NODE, _CLIENT, [_IP]),
        "kubelet-with-server-auth": (_KUBELET, _NODE, _SERVING),
        "unknown-signer": ("unknown", "CN=a", _CLIENT),
    }
)
async def approved_request(case, row):
    await _create_csr(case, *row, expirationSeconds=3600)
    await _decide(case, "Approved")
    await _note_result(case)


@SUITE.table({"shortest": 600, "short": 8 * 3600 - 1, "long": 8 * 3600})
async def kubelet_client_request_is_approved(case, seconds):
    await _create_csr(case, _KUBELET, _NODE, _CLIENT, expirationSeconds=seconds)
    await _note_result(case)


@SUITE.case
async def denied_request_is_not_signed(case):
    await _create_csr(case, _USER, "CN=a", _CLIENT)
    await _decide(case, "Denied")
    await _note_result(case)


_TOKENS = {
    "valid0": {},
    "future": {"expiration": b"2100-01-01T00:00:00.5+02:00"},
    "past00": {"expiration": b"2020-01-01T00:00:00Z"},
    "date00": {"expiration": b"2100-01-01"},
    "nozone": {"expiration": b"2100-01-01T00:00:00"},
    "binary": {"expiration": b"\xff"},
    "nosign": {"usage-bootstrap-signing": b"True"},
    "nokey0": {"token-secret": b""},
    "other0": {"token-id": b"other1"},
    "too-long": {},
}


@SUITE.case
async def cluster_info_is_signed_with_valid_tokens_and_expired_ones_are_deleted(case):
    system, public = copy.copy(case), copy.copy(case)
    system.namespace, public.namespace = "kube-system", "kube-public"
    await public.create("ConfigMap", "cluster-info", data={"kubeconfig": "ü", "jws-kubeconfig-gone00": "x"})
    for name, fields in _TOKENS.items():
        data = {"token-id": name.encode(), "token-secret": b"0" * 16, "usage-bootstrap-signing": b"true"}
        encoded = {key: _encode(value) for key, value in (data | fields).items()}
        await system.create(
            "Secret", f"bootstrap-token-{name}", type="bootstrap.kubernetes.io/token", data=encoded
        )
    await public.wait_for("ConfigMap", "cluster-info", "data.jws-kubeconfig-future")
    await system.wait_for_deletion("Secret", "bootstrap-token-past00")
    await case.settle()
    case.note("data", field(await public.get("ConfigMap", "cluster-info"), "data"))
    case.note("tokens", [name for name in _TOKENS if await system.get("Secret", f"bootstrap-token-{name}")])


@SUITE.case
async def signer_of_the_api_server_has_exactly_one_trust_bundle(case):
    signer, ca = "kubernetes.io/kube-apiserver-serving", case.cluster.server.pki.ca_file.read_text()
    prefix = signer.replace("/", ":")
    await case.create("ClusterTrustBundle", f"{prefix}:old", spec={"signerName": signer, "trustBundle": ca})
    await case.wait_for_deletion("ClusterTrustBundle", f"{prefix}:old")
    bundles = (await case.client.list(case.cluster.resources["ClusterTrustBundle"])).items
    case.note(
        "bundles", [[len(item["metadata"]["name"]), item["spec"]["trustBundle"] == ca] for item in bundles]
    )


@SUITE.table({"default": {}, "longer": {"expirationSeconds": 2 * 365 * 86400}})
async def certificate_does_not_outlive_its_ca(case, spec):
    await _create_csr(case, _USER, "CN=a", _CLIENT, **spec)
    await _decide(case, "Approved")
    csr = await case.wait_for(_KIND, case.namespace, "status.certificate")
    pems = base64.b64decode(csr["status"]["certificate"]), case.cluster.server.pki.ca_file.read_bytes()
    issued, ca = (x509.load_pem_x509_certificate(pem).not_valid_after_utc for pem in pems)
    case.note("expires before the CA by", str(ca - issued))
    await case.delete(_KIND, case.namespace)


@SUITE.table({"none": None, "own": "selfnodeclient", "any": "nodeclient"})
async def kubelet_client_request_needs_a_permission(case, subresource):
    user, plural = f"system:node:{case.namespace}", "certificatesigningrequests"
    resources = [plural, f"{plural}/{subresource}"] if subresource else [plural]
    rule = {"apiGroups": ["certificates.k8s.io"], "resources": resources, "verbs": ["create"]}
    await case.create("ClusterRole", case.namespace, rules=[rule])
    role, subject = {"kind": "ClusterRole", "name": case.namespace}, {"kind": "User", "name": user}
    await case.create("ClusterRoleBinding", case.namespace, roleRef=role, subjects=[subject])
    requester = copy.copy(case)
    kubeconfig = load_kubeconfig(str(case.cluster.server.kubeconfig(user, "requesters")))
    async with Client(kubeconfig) as requester.client:
        await _create_csr(requester, _KUBELET, f"CN={user},O=system:nodes", _CLIENT, expirationSeconds=600)
    await case.settle()
    case.note("approval", await case.get(_KIND, case.namespace, "status.conditions.0.message"))


@SUITE.case
async def old_requests_are_deleted(case):
    names = [f"old-{name}" for name in _OLD_REQUESTS]
    await case.wait_for_deletion(_KIND, "old-denied")
    await case.settle()
    case.note("left", [name for name in names if await case.get(_KIND, name)])
