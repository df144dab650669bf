"""The controllers that approve, sign and clean up CertificateSigningRequests.

Two kinds of requests are approved in addition to upstream's:

- ``kubernetes.io/kubelet-serving`` certificates, if the node itself requests them and lists only its own
  names (see ``node_names``). Upstream leaves this to installers.
- Client certificates that a node renews for its services, such as kube-proxy, kube-network, node-storage and
  the gateway (see ``control_plane.node.certificate_renewal``).

Source: k8s.io/kubernetes/pkg/controller/certificates (approver, signer, cleaner).
"""

from __future__ import annotations

import base64
import datetime as dt
import logging

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID

from control_plane.api import certificate_names, v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object, format_time, metadata, name_of, parse_time
from control_plane.api.resources import (
    CERTIFICATE_SIGNING_REQUESTS,
    CONFIG_MAPS,
    NODES,
    SUBJECT_ACCESS_REVIEWS,
)
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.client.rest import Unavailable
from control_plane.component_base.flags import UsageError, read_file
from control_plane.controller_manager.access import serving_certificate_sans
from control_plane.controller_manager.context import ControllerContext
from control_plane.lib.tls import certificates

log = logging.getLogger(__name__)

CLIENT = "kubernetes.io/kube-apiserver-client"
KUBELET_CLIENT = "kubernetes.io/kube-apiserver-client-kubelet"
KUBELET_SERVING = "kubernetes.io/kubelet-serving"
LEGACY_UNKNOWN = "kubernetes.io/legacy-unknown"
SIGNERS = (CLIENT, KUBELET_CLIENT, KUBELET_SERVING, LEGACY_UNKNOWN)

_CLIENT_USAGES = (
    {"digital signature", "client auth"},
    {"key encipherment", "digital signature", "client auth"},
)
_SERVING_USAGES = (
    {"digital signature", "server auth"},
    {"key encipherment", "digital signature", "server auth"},
)
_SIGNED_NAMES = (x509.DNSName, x509.IPAddress, x509.RFC822Name, x509.UniformResourceIdentifier)
_BACKDATE = dt.timedelta(minutes=5)
_RETENTION_SECONDS = {"Approved": 3600.0, "Denied": 3600.0, "": 24 * 3600.0}

_EXTENDED = {
    "client auth": ExtendedKeyUsageOID.CLIENT_AUTH,
    "server auth": ExtendedKeyUsageOID.SERVER_AUTH,
    "code signing": ExtendedKeyUsageOID.CODE_SIGNING,
    "email protection": ExtendedKeyUsageOID.EMAIL_PROTECTION,
    "timestamping": ExtendedKeyUsageOID.TIME_STAMPING,
    "ocsp signing": ExtendedKeyUsageOID.OCSP_SIGNING,
}
_KEY_USAGE = {
    "digital signature": "digital_signature",
    "signing": "digital_signature",
    "content commitment": "content_commitment",
    "key encipherment": "key_encipherment",
    "data encipherment": "data_encipherment",
    "key agreement": "key_agreement",
}


def conditions_of(csr: Object) -> dict[str, Object]:
    return {item["type"]: item for item in (csr.get("status") or {}).get("conditions") or ()}


def is_approved(csr: Object) -> bool:
    found = conditions_of(csr)
    return "Approved" in found and "Denied" not in found


def parse_request(csr: Object) -> x509.CertificateSigningRequest:
    """Parses the PKCS#10 request in a CSR.

    Raises: ValueError if the request is malformed or its subject is ambiguous.
    """
    return certificate_names.parse_request(csr["spec"])


def _names(request: x509.CertificateSigningRequest) -> x509.SubjectAlternativeName | None:
    try:
        return request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return None


def _subject(request: x509.CertificateSigningRequest) -> tuple[str, list[str]]:
    identity = certificate_names.identity_of(request)
    return identity.common_name, list(identity.organizations)


def why_not_client(usages: set[str]) -> str:
    """Returns why these usages are invalid for a client certificate, or an empty string.

    Source: validAPIServerClientUsages.
    """
    invalid = sorted(usages - {"digital signature", "key encipherment", "client auth"})
    if invalid:
        return f"invalid usage for client certificate: {invalid[0]}"
    return "" if "client auth" in usages else "missing required usage for client certificate: client auth"


def why_not_kubelet_client(request: x509.CertificateSigningRequest, usages: set[str]) -> str:
    """Returns why this is not a valid kubelet client request, or an empty string.

    Source: IsKubeletClientCSR.
    """
    common, organizations = _subject(request)
    if organizations != ["system:nodes"]:
        return 'subject organization is not "system:nodes"'
    if not common.startswith("system:node:"):
        return 'subject common name does not begin with "system:node:"'
    if _names(request) is not None and len(list(_names(request) or ())) > 0:
        return "subject alternative names are not allowed"
    return "" if usages in _CLIENT_USAGES else "usages did not match"


def why_not_kubelet_serving(request: x509.CertificateSigningRequest, usages: set[str]) -> str:
    """Returns why this is not a valid kubelet serving request, or an empty string.

    Source: IsKubeletServingCSR.
    """
    common, organizations = _subject(request)
    if organizations != ["system:nodes"]:
        return 'subject organization is not "system:nodes"'
    if not common.startswith("system:node:"):
        return 'subject common name does not begin with "system:node:"'
    names = _names(request)
    if names is None or not (
        names.get_values_for_type(x509.DNSName) or names.get_values_for_type(x509.IPAddress)
    ):
        return "at least one DNS name or IP address is needed"
    if names.get_values_for_type(x509.RFC822Name) or names.get_values_for_type(
        x509.UniformResourceIdentifier
    ):
        return "email and URI names are not allowed"
    return "" if usages in _SERVING_USAGES else "usages did not match"


def is_node_service_request(request: x509.CertificateSigningRequest, spec: Object) -> bool:
    """Returns whether a node is requesting the client identity of one of its own services."""
    node = str(spec.get("username") or "").removeprefix("system:node:")
    if spec.get("username") != f"system:node:{node}" or "system:nodes" not in (spec.get("groups") or ()):
        return False
    if len(request.extensions) or set(spec.get("usages") or ()) not in _CLIENT_USAGES:
        return False
    common, organizations = _subject(request)
    if len(request.subject) != 1 + len(organizations):
        return False
    if organizations:
        return any(
            common == f"system:{service}:{node}" and organizations == [f"system:{service}s"]
            for service in ("kube-network", "node-storage", "gateway", "log-shipper", "metrics-relay")
        )
    return common == "system:kube-proxy"


def _node_of(request: x509.CertificateSigningRequest) -> str:
    return _subject(request)[0].removeprefix("system:node:")


class CsrApprover:
    """Approves nodes' CSRs. Kubelet client certificates require a SubjectAccessReview."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._controller: Controller[str] = Controller(
            "csrapproving", self.reconcile, workers=3, clock=context.clock
        )
        self._requests = context.informers.informer(CERTIFICATE_SIGNING_REQUESTS)
        self._requests.on_change(lambda obj: self._controller.enqueue(name_of(obj)))
        self._nodes: Informer[v1.Node] = context.informers.informer(NODES)

    async def run(self) -> None:
        await self._requests.wait_for_sync()
        await self._nodes.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        csr = self._requests.lister.get(name)
        if csr is None or (csr.get("status") or {}).get("certificate") or conditions_of(csr):
            return None
        try:
            request = parse_request(csr)
        except ValueError as error:
            log.warning("CSR %s cannot be parsed: %s", name, error)
            return None
        spec = csr["spec"]
        usages = set(spec.get("usages") or ())
        if spec["signerName"] == KUBELET_CLIENT and not why_not_kubelet_client(request, usages):
            own = _subject(request)[0] == spec.get("username")
            if own and await self._may(spec, "selfnodeclient"):
                await self._approve(
                    csr, "Auto approving self kubelet client certificate after SubjectAccessReview."
                )
            elif not serving_certificate_sans.may_join(
                spec.get("username") or "", _node_of(request), await self._record()
            ):
                log.warning("CSR %s: the token of %s is not for this node", name, spec.get("username"))
            elif await self._may(spec, "nodeclient"):
                await self._approve(
                    csr, "Auto approving kubelet client certificate after SubjectAccessReview."
                )
        elif spec["signerName"] == CLIENT and is_node_service_request(request, spec):
            await self._approve(csr, "Auto approving client certificate of a service of the node.")
        elif spec["signerName"] == KUBELET_SERVING and not why_not_kubelet_serving(request, usages):
            if await self._names_only_its_node(spec, request):
                await self._approve(
                    csr, "Auto approving kubelet serving certificate of the node's own addresses."
                )
            else:
                return 5.0 if spec.get("username") == _subject(request)[0] else None
        return None

    async def _may(self, spec: Object, subresource: str) -> bool:
        review = {
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SubjectAccessReview",
            "spec": {
                "user": spec.get("username"),
                "uid": spec.get("uid"),
                "groups": spec.get("groups"),
                "extra": spec.get("extra"),
                "resourceAttributes": {
                    "group": "certificates.k8s.io",
                    "resource": "certificatesigningrequests",
                    "verb": "create",
                    "subresource": subresource,
                    "version": "*",
                },
            },
        }
        answer = await self._client.create(SUBJECT_ACCESS_REVIEWS, review)
        return bool((answer.get("status") or {}).get("allowed"))

    async def _names_only_its_node(self, spec: Object, request: x509.CertificateSigningRequest) -> bool:
        """Returns whether the requester is the node and all requested SANs belong to that node."""
        common, _ = _subject(request)
        if spec.get("username") != common:
            return False
        node = self._nodes.lister.get(_node_of(request))
        if node is None:
            return False
        known = serving_certificate_sans.permitted(node, self._nodes.lister.list(), await self._record())
        names = _names(request)
        assert names is not None
        asked = {str(item) for item in names.get_values_for_type(x509.DNSName)}
        asked.update(str(item) for item in names.get_values_for_type(x509.IPAddress))
        return {serving_certificate_sans.canonical(item) for item in asked} <= known

    async def _record(self) -> serving_certificate_sans.Record:
        try:
            found = await self._client.get(CONFIG_MAPS, serving_certificate_sans.RECORD, "kube-system")
        except StatusError as error:
            # If the ConfigMap was never created, the permission to read it may be missing too.
            if error.code not in (403, 404):
                raise
            return serving_certificate_sans.Record()
        return serving_certificate_sans.read(found)

    async def _approve(self, csr: Object, message: str) -> None:
        now = format_time(self._clock.now())
        condition = {
            "type": "Approved",
            "status": "True",
            "reason": "AutoApproved",
            "message": message,
            "lastUpdateTime": now,
            "lastTransitionTime": now,
        }
        status = {**(csr.get("status") or {}), "conditions": [condition]}
        await self._client.update(
            CERTIFICATE_SIGNING_REQUESTS, {**csr, "status": status}, subresource="approval"
        )


class CsrSigner:
    """Signs approved CSRs for the built-in signers, with the cluster CA or a per-signer CA."""

    def __init__(self, context: ControllerContext) -> None:
        options = context.options
        self._client = context.client
        self._clock = context.clock
        self._duration = options.cluster_signing_duration
        general = options.cluster_signing_cert_file, options.cluster_signing_key_file
        files = {signer: options.signers.get(signer, general) for signer in SIGNERS}
        loaded = {pair: load_ca(*pair) for pair in set(files.values()) if pair[0]}
        #: The CA of each signer. Requests for a signer without a CA are left to an external signer.
        self._authorities = {signer: loaded[pair] for signer, pair in files.items() if pair in loaded}
        self._controller: Controller[str] = Controller(
            "csrsigning", self.reconcile, workers=3, clock=context.clock
        )
        self._requests = context.informers.informer(CERTIFICATE_SIGNING_REQUESTS)
        self._requests.on_change(lambda obj: self._controller.enqueue(name_of(obj)))

    async def run(self) -> None:
        await self._requests.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        csr = self._requests.lister.get(name)
        authority = self._authorities.get(csr["spec"]["signerName"]) if csr is not None else None
        if csr is None or authority is None or not is_approved(csr):
            return None
        status = csr.get("status") or {}
        if status.get("certificate") or "Failed" in conditions_of(csr):
            return None
        problem = self._problem(csr)
        if problem:
            await self._fail(csr, problem)
            return None
        signed = sign(csr, *authority, self._clock.now(), self._duration)
        status = {**status, "certificate": base64.b64encode(signed).decode()}
        await self._client.update_status(CERTIFICATE_SIGNING_REQUESTS, {**csr, "status": status})
        return None

    def _problem(self, csr: Object) -> str:
        spec = csr["spec"]
        usages = set(spec.get("usages") or ())
        try:
            request = parse_request(csr)
        except ValueError as error:
            return f"unable to parse csr: {error}"
        if not request.is_signature_valid:
            return "the request's signature is not valid"
        match spec["signerName"]:
            case "kubernetes.io/kube-apiserver-client-kubelet":
                return why_not_kubelet_client(request, usages)
            case "kubernetes.io/kubelet-serving":
                return why_not_kubelet_serving(request, usages)
            case "kubernetes.io/kube-apiserver-client":
                return why_not_client(usages)
        return ""

    async def _fail(self, csr: Object, problem: str) -> None:
        now = format_time(self._clock.now())
        condition = {
            "type": "Failed",
            "status": "True",
            "reason": "SignerValidationFailure",
            "message": problem,
            "lastUpdateTime": now,
            "lastTransitionTime": now,
        }
        status = csr.get("status") or {}
        status = {**status, "conditions": [*(status.get("conditions") or ()), condition]}
        await self._client.update_status(CERTIFICATE_SIGNING_REQUESTS, {**csr, "status": status})


class CsrCleaner:
    """Deletes old CSRs and those whose certificate has expired."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._requests = context.informers.informer(CERTIFICATE_SIGNING_REQUESTS)

    async def run(self) -> None:
        await self._requests.wait_for_sync()
        while True:
            for csr in self._requests.lister.list():
                if is_stale(csr, self._clock.now()):
                    try:
                        await self._client.delete(CERTIFICATE_SIGNING_REQUESTS, name_of(csr))
                    except (StatusError, Unavailable) as error:
                        if not is_not_found(error):
                            log.warning("CSR %s could not be deleted: %s", name_of(csr), error)
            await self._clock.sleep(3600.0)


def is_stale(csr: Object, now: dt.datetime) -> bool:
    """Returns whether a CSR has outlived its retention period or its certificate.

    Source: pkg/controller/certificates/cleaner.
    """
    issued = (csr.get("status") or {}).get("certificate")
    if issued:
        try:
            certificate = x509.load_pem_x509_certificate(base64.b64decode(issued))
        except ValueError:
            return False
        if certificate.not_valid_after_utc < now:
            return True
    found = conditions_of(csr)
    state = "Denied" if "Denied" in found else "Approved" if "Approved" in found else ""
    if state == "Approved" and not issued and "Failed" not in found:
        state = ""
    since = str(
        (found.get(state) or {}).get("lastUpdateTime") or metadata(csr).get("creationTimestamp") or ""
    )
    return bool(since) and (now - parse_time(since)).total_seconds() > _RETENTION_SECONDS[state]


def load_ca(
    certificate_file: str, key_file: str
) -> tuple[x509.Certificate, CertificateIssuerPrivateKeyTypes]:
    """Loads a signing CA. If the file has several certificates, the one for the key is used.

    Raises: UsageError naming the files that cannot be used.
    """
    pair = certificates.Pair(
        read_file(certificate_file, "cluster-signing-cert-file"),
        read_file(key_file, "cluster-signing-key-file"),
    )
    try:
        authority = certificates.load_authority(pair)
    except (ValueError, TypeError) as error:
        raise UsageError(f"cannot use {certificate_file} and {key_file} for signing: {error}") from error
    return authority.certificate, authority.key


def sign(
    csr: Object,
    ca: x509.Certificate,
    key: CertificateIssuerPrivateKeyTypes,
    now: dt.datetime,
    duration: float,
) -> bytes:
    """Issues a PEM certificate for an approved CSR. It never outlives the CA.

    Source: pkg/controller/certificates/authority/policies.go.
    """
    request = parse_request(csr)
    asked = csr["spec"].get("expirationSeconds")
    lifetime = duration if asked is None else max(600.0, min(float(asked), duration))
    usages = set(csr["spec"].get("usages") or ())
    before = min(now + dt.timedelta(seconds=lifetime), ca.not_valid_after_utc)
    builder = (
        x509.CertificateBuilder()
        .subject_name(request.subject)
        .issuer_name(ca.subject)
        .public_key(request.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATE)
        .not_valid_after(before)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(usages), critical=True)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.public_key()),  # type: ignore[arg-type]
            critical=False,
        )
    )
    extended = [_EXTENDED[usage] for usage in sorted(usages) if usage in _EXTENDED]
    if extended:
        builder = builder.add_extension(x509.ExtendedKeyUsage(extended), critical=False)
    # Only the kinds of names that approvers look at, as upstream does.
    names = [name for name in _names(request) or () if isinstance(name, _SIGNED_NAMES)]
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def _key_usage(usages: set[str]) -> x509.KeyUsage:
    wanted = {_KEY_USAGE[usage] for usage in usages if usage in _KEY_USAGE}
    return x509.KeyUsage(
        digital_signature="digital_signature" in wanted,
        content_commitment="content_commitment" in wanted,
        key_encipherment="key_encipherment" in wanted,
        data_encipherment="data_encipherment" in wanted,
        key_agreement="key_agreement" in wanted,
        key_cert_sign=False,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
