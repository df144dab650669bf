"""Signs approved CertificateSigningRequests, and decides the lifetime of their certificates.

Source: kubernetes pkg/controller/certificates/signer.
"""

from __future__ import annotations

import base64
import datetime as dt

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID

from control_plane.api.meta import Object, format_time, name_of
from control_plane.api.resources import (
    CERTIFICATE_SIGNING_REQUESTS,
)
from control_plane.client.controller import Controller
from control_plane.component_base.flags import UsageError, read_file
from control_plane.controller_manager.access.csr_rules import (
    CLIENT,
    KUBELET_CLIENT,
    KUBELET_SERVING,
    conditions_of,
    is_approved,
    parse_request,
    requested_sans,
    why_not_client,
    why_not_kubelet_client,
    why_not_kubelet_serving,
)
from control_plane.controller_manager.context import ControllerContext
from control_plane.lib.tls import certificates

LEGACY_UNKNOWN = "kubernetes.io/legacy-unknown"
SIGNERS = (CLIENT, KUBELET_CLIENT, KUBELET_SERVING, LEGACY_UNKNOWN)
_SIGNED_NAMES = (x509.DNSName, x509.IPAddress, x509.RFC822Name, x509.UniformResourceIdentifier)
_BACKDATE = dt.timedelta(minutes=5)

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
    names = [name for name in requested_sans(request) or () if isinstance(name, _SIGNED_NAMES)]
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
