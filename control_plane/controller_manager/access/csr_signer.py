"""Signs approved CertificateSigningRequests, and decides the lifetime of their certificates.

Source: kubernetes pkg/controller/certificates/signer.
"""

import base64
import datetime as dt
import logging

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from control_plane.api import v1
from control_plane.api.meta import format_time, name_of
from control_plane.api.resources import (
    CERTIFICATE_SIGNING_REQUESTS,
)
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.component_base.flags import UsageError, read_file
from control_plane.controller_manager.access.csr_rules import (
    CLIENT,
    KUBELET_CLIENT,
    KUBELET_SERVING,
    client_usages_error,
    conditions_of,
    is_approved,
    kubelet_client_csr_error,
    kubelet_serving_csr_error,
    parse_request,
    requested_sans,
)
from control_plane.controller_manager.context import ControllerContext
from control_plane.lib.tls import certificates, signing_requests

log = logging.getLogger(__name__)

LEGACY_UNKNOWN = "kubernetes.io/legacy-unknown"
SIGNERS = (CLIENT, KUBELET_CLIENT, KUBELET_SERVING, LEGACY_UNKNOWN)
_SIGNED_NAMES = (x509.DNSName, x509.IPAddress, x509.RFC822Name, x509.UniformResourceIdentifier)
#: Other attributes are dropped, as by upstream. One of them would let the requester choose its own UID.
_SIGNED_ATTRIBUTES = (
    *(
        NameOID.COMMON_NAME,
        NameOID.ORGANIZATION_NAME,
        NameOID.ORGANIZATIONAL_UNIT_NAME,
        NameOID.SERIAL_NUMBER,
    ),
    *(NameOID.COUNTRY_NAME, NameOID.STATE_OR_PROVINCE_NAME, NameOID.LOCALITY_NAME),
    *(NameOID.STREET_ADDRESS, NameOID.POSTAL_CODE),
)
_BACKDATE = dt.timedelta(minutes=5)

#: From this lifetime on, the backdating is part of the lifetime.
_LONG_LIVED = dt.timedelta(hours=8)
_EXTENDED_KEY_USAGES = {
    "any": ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE,
    "client auth": ExtendedKeyUsageOID.CLIENT_AUTH,
    "server auth": ExtendedKeyUsageOID.SERVER_AUTH,
    "code signing": ExtendedKeyUsageOID.CODE_SIGNING,
    "email protection": ExtendedKeyUsageOID.EMAIL_PROTECTION,
    "s/mime": ExtendedKeyUsageOID.EMAIL_PROTECTION,
    "ipsec end system": x509.ObjectIdentifier("1.3.6.1.5.5.7.3.5"),
    "ipsec tunnel": x509.ObjectIdentifier("1.3.6.1.5.5.7.3.6"),
    "ipsec user": x509.ObjectIdentifier("1.3.6.1.5.5.7.3.7"),
    "timestamping": ExtendedKeyUsageOID.TIME_STAMPING,
    "ocsp signing": ExtendedKeyUsageOID.OCSP_SIGNING,
    "microsoft sgc": x509.ObjectIdentifier("1.3.6.1.4.1.311.10.3.3"),
    "netscape sgc": x509.ObjectIdentifier("2.16.840.1.113730.4.1"),
}


class _CaFiles:
    """A CA that is loaded again when its files change.

    Raises: UsageError if they cannot be used at first.
    """

    def __init__(self, certificate_file: str, key_file: str) -> None:
        self._files = certificate_file, key_file
        self._contents = _read_ca_files(*self._files)
        self._ca = load_ca(*self._files)

    def current(self) -> tuple[x509.Certificate, CertificateIssuerPrivateKeyTypes]:
        """Keeps the previous CA while the files are unusable, as when only one of them has been replaced."""
        try:
            contents = _read_ca_files(*self._files)
            if contents != self._contents:
                self._ca, self._contents = load_ca(*self._files), contents
        except UsageError as error:
            log.warning("signing with the previous CA: %s", error)
        return self._ca


def _read_ca_files(certificate_file: str, key_file: str) -> certificates.Pair:
    return certificates.Pair(
        read_file(certificate_file, "cluster-signing-cert-file"),
        read_file(key_file, "cluster-signing-key-file"),
    )


class CsrSigner:
    """Signs approved CSRs for the built-in signers, with the cluster CA or a per-signer CA."""

    def __init__(self, context: ControllerContext) -> None:
        options = context.options
        self._client = context.client
        self._clock = context.clock
        self._signing_duration = options.cluster_signing_duration
        default_files = options.cluster_signing_cert_file, options.cluster_signing_key_file
        files = {signer: options.signers.get(signer, default_files) for signer in SIGNERS}
        cas_by_files = {pair: _CaFiles(*pair) for pair in set(files.values()) if pair[0]}
        #: The CA of each signer. Requests for a signer without a CA are left to an external signer.
        self._cas_by_signer = {
            signer: cas_by_files[pair] for signer, pair in files.items() if pair in cas_by_files
        }
        self._controller: Controller[str] = Controller(
            "csrsigning", self.reconcile, workers=3, clock=context.clock
        )
        self._csr_informer: Informer[v1.CertificateSigningRequest] = context.informers.informer(
            CERTIFICATE_SIGNING_REQUESTS
        )
        self._csr_informer.on_change(lambda obj: self._controller.enqueue(name_of(obj)))

    async def run(self) -> None:
        await self._csr_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        csr = self._csr_informer.lister.get(name)
        ca = self._cas_by_signer.get(csr["spec"]["signerName"]) if csr is not None else None
        if csr is None or ca is None or not is_approved(csr):
            return None
        status = csr.get("status") or {}
        if status.get("certificate") or "Failed" in conditions_of(csr):
            return None
        problem = self._validation_error(csr)
        if problem:
            await self._mark_csr_failed(csr, problem)
            return None
        signed_csr = sign_csr(csr, *ca.current(), self._clock.now(), self._signing_duration)
        status = {**status, "certificate": base64.b64encode(signed_csr).decode()}
        await self._client.update_status(CERTIFICATE_SIGNING_REQUESTS, {**csr, "status": status})
        return None

    def _validation_error(self, csr: v1.CertificateSigningRequest) -> str:
        spec = csr["spec"]
        usages = set(spec.get("usages") or ())
        try:
            request = parse_request(csr)
        except ValueError as error:
            return f"unable to parse csr: {error}"
        if not signing_requests.has_valid_signature(request):
            return "the request's signature is not valid"
        match spec["signerName"]:
            case "kubernetes.io/kube-apiserver-client-kubelet":
                return kubelet_client_csr_error(request, usages)
            case "kubernetes.io/kubelet-serving":
                return kubelet_serving_csr_error(request, usages)
            case "kubernetes.io/kube-apiserver-client":
                return client_usages_error(spec.get("usages") or ())
        return ""

    async def _mark_csr_failed(self, csr: v1.CertificateSigningRequest, problem: str) -> None:
        now = format_time(self._clock.now())
        condition: v1.CertificateSigningRequestCondition = {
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
    pair = _read_ca_files(certificate_file, key_file)
    try:
        loaded_ca = certificates.load_ca(pair)
    except (ValueError, TypeError) as error:
        raise UsageError(f"cannot use {certificate_file} and {key_file} for signing: {error}") from error
    return loaded_ca.certificate, loaded_ca.key


def sign_csr(
    csr: v1.CertificateSigningRequest,
    ca: x509.Certificate,
    key: CertificateIssuerPrivateKeyTypes,
    now: dt.datetime,
    duration: float,
) -> bytes:
    """Issues a PEM certificate for an approved CSR. It never outlives the CA.

    Raises: ValueError if the CA has expired.

    Source: pkg/controller/certificates/authority/policies.go.
    """
    request = parse_request(csr)
    if now >= ca.not_valid_after_utc:
        raise ValueError(f"the signer has expired: NotAfter={ca.not_valid_after_utc}")
    expiration_seconds = csr["spec"].get("expirationSeconds")
    lifetime = dt.timedelta(
        seconds=duration if expiration_seconds is None else min(max(600, expiration_seconds), duration)
    )
    if lifetime >= _LONG_LIVED:
        lifetime -= _BACKDATE
    usages = set(csr["spec"].get("usages") or ())
    subject = _signed_subject(request.subject)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(ca.subject)
        .public_key(request.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATE)
        .not_valid_after(min(now + lifetime, ca.not_valid_after_utc))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(certificates.authority_key_identifier(ca), critical=False)
    )
    if usages - _EXTENDED_KEY_USAGES.keys():
        builder = builder.add_extension(_key_usage(usages), critical=True)
    extended_usages = list(
        dict.fromkeys(
            _EXTENDED_KEY_USAGES[usage] for usage in sorted(usages) if usage in _EXTENDED_KEY_USAGES
        )
    )
    if extended_usages:
        builder = builder.add_extension(x509.ExtendedKeyUsage(extended_usages), critical=False)
    # Only the kinds of names that approvers look at, as upstream does.
    names = [name for name in requested_sans(request) or () if isinstance(name, _SIGNED_NAMES)]
    if names:
        # RFC 5280 requires the extension to be critical if it holds the only names.
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=len(subject) == 0)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def _signed_subject(requested: x509.Name) -> x509.Name:
    groups = ([item for item in group if item.oid in _SIGNED_ATTRIBUTES] for group in requested.rdns)
    return x509.Name([x509.RelativeDistinguishedName(group) for group in groups if group])


def _key_usage(usages: set[str]) -> x509.KeyUsage:
    """RFC 5280 gives "encipher only" and "decipher only" a meaning only together with key agreement."""
    key_agreement = "key agreement" in usages
    return x509.KeyUsage(
        digital_signature=not usages.isdisjoint(("digital signature", "signing")),
        content_commitment="content commitment" in usages,
        key_encipherment="key encipherment" in usages,
        data_encipherment="data encipherment" in usages,
        key_agreement=key_agreement,
        key_cert_sign="cert sign" in usages,
        crl_sign="crl sign" in usages,
        encipher_only=key_agreement and "encipher only" in usages,
        decipher_only=key_agreement and "decipher only" in usages,
    )
