"""Validation of PodCertificateRequests and their status.

An issued certificate must match the requested key and the lifetime that the status reports.

Source: kubernetes/kubernetes pkg/apis/certificates/validation/validation.go.
"""

import base64
import binascii
from collections.abc import Iterator
from datetime import datetime, timedelta
from email.utils import parseaddr
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from control_plane.api import certificate_names, errors, meta, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import certificates, common, objectmeta
from control_plane.apiserver.registry.validation.common import FieldErrors
from control_plane.lib.tls import signing_requests

_MAX_REQUEST: Final = 10 * 1024
_MAX_CHAIN: Final = 100 * 1024
MIN_LIFETIME_SECONDS: Final = 3_600
_MAX_LIFETIME: Final = 91 * 86_400
_MAX_KUBERNETES_LIFETIME: Final = 86_400
_FINAL_CONDITIONS: Final = ("Issued", "Denied", "Failed")
_CURVES: Final = {"secp256r1", "secp384r1", "secp521r1"}
_SKEW: Final = timedelta(minutes=5)
_MARGIN: Final = timedelta(minutes=10)

_REQUEST_PATH: Final = "spec.stubPKCS10Request"
_CHAIN_PATH: Final = "status.certificateChain"
_LEAF: Final = "leaf certificate"
_TIME_FIELD_MESSAGES: Final = {
    "notBefore": "must be present and consistent with the issued certificate",
    "notAfter": "must be present and consistent with the issued certificate",
    "beginRefreshAt": "must be present and in the range [notbefore+10min, notafter-10min]",
}


def max_lifetime_seconds(signer: str) -> int:
    """Returns the maximum lifetime of a signer's certificates in seconds."""
    host = signer.partition("/")[0]
    is_kubernetes_signer = host == "kubernetes.io" or host.endswith(".kubernetes.io")
    return _MAX_KUBERNETES_LIFETIME if is_kubernetes_signer else _MAX_LIFETIME


def validate_user_annotations(annotations: Object | None, path: str, field_errors: FieldErrors) -> None:
    """Validates the annotations for the signer, whose keys need a domain prefix."""
    for key in annotations or {}:
        lower_key = key.lower()
        problems = validation_names.is_qualified_name(lower_key)
        if not problems and "/" not in lower_key:
            problems = ['must be a domain-prefixed key (such as "acme.io/foo")']
        field_errors += [errors.field_invalid(path, lower_key, problem) for problem in problems]
    if sum(len(text.encode()) for pair in (annotations or {}).items() for text in pair) > (
        objectmeta.TOTAL_ANNOTATION_SIZE_LIMIT
    ):
        field_errors.append(errors.field_too_long(path, objectmeta.TOTAL_ANNOTATION_SIZE_LIMIT))


def validate_pod_certificate_request(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    signer = spec.get("signerName") or ""
    certificates.validate_signer_name(signer, "spec.signerName", field_errors)
    validate_user_annotations(
        spec.get("unverifiedUserAnnotations"), "spec.unverifiedUserAnnotations", field_errors
    )
    for field_prefix in ("pod", "serviceAccount", "node"):
        name, uid = spec.get(f"{field_prefix}Name") or "", spec.get(f"{field_prefix}UID") or ""
        common.validate_dns_subdomain(name, f"spec.{field_prefix}Name", field_errors)
        if not uid:
            field_errors.append(errors.field_invalid(f"spec.{field_prefix}UID", uid, "must not be empty"))
        elif len(uid) > 128:
            field_errors.append(errors.field_too_long(f"spec.{field_prefix}UID", 128))
    seconds, path = spec.get("maxExpirationSeconds"), "spec.maxExpirationSeconds"
    if seconds is None:
        field_errors.append(errors.field_required(path, "must be set"))
        return field_errors
    if not MIN_LIFETIME_SECONDS <= seconds <= max_lifetime_seconds(signer):
        text = f"must be in the range [{MIN_LIFETIME_SECONDS}, {max_lifetime_seconds(signer)}]"
        field_errors.append(errors.field_invalid(path, seconds, text))
    field_errors += _validate_stub_csr(spec.get("stubPKCS10Request") or "")
    return field_errors


def _validate_stub_csr(encoded_csr: str) -> Iterator[FieldError]:
    """Validates the stub CSR, which only proves possession of the key."""
    if len(encoded_csr) * 3 // 4 > _MAX_REQUEST:
        yield errors.field_too_long(_REQUEST_PATH, _MAX_REQUEST)
        return
    try:
        csr = _parse_csr(encoded_csr)
        key = csr.public_key()
    except ValueError, binascii.Error:
        yield errors.field_invalid_hidden(_REQUEST_PATH, "must be a valid PKCS#10 CSR")
        return
    except UnsupportedAlgorithm:
        key = None
    match key:
        case ed25519.Ed25519PublicKey():
            pass
        case ec.EllipticCurvePublicKey():
            if key.curve.name not in _CURVES:
                text = "elliptic public keys must use curve P256, P384, or P521"
                yield errors.field_invalid(_REQUEST_PATH, f"curve {key.curve.name}", text)
                return
        case rsa.RSAPublicKey():
            if key.key_size not in (3072, 4096):
                text = "RSA keys must have modulus size 3072 or 4096"
                yield errors.field_invalid(_REQUEST_PATH, f"{key.key_size}-bit modulus", text)
                return
        case _:
            text = "unknown public key type; supported types are Ed25519, ECDSA, and RSA"
            yield errors.field_invalid_hidden(_REQUEST_PATH, text)
            return
    if not signing_requests.has_valid_signature(csr):
        yield errors.field_invalid_hidden(_REQUEST_PATH, "invalid signature")


def _parse_csr(encoded_csr: str) -> x509.CertificateSigningRequest:
    return x509.load_der_x509_csr(base64.b64decode(encoded_csr, validate=True))


def validate_request_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    type_name = "certificates.PodCertificateRequestSpec"
    common.validate_immutable(new.get("spec"), old.get("spec"), "spec", field_errors, type_name)
    return field_errors


# ---- status


def validate_status_update(new: Object, old: Object, now: datetime) -> list[FieldError]:
    """Validates a status update. Issued, Denied and Failed are final."""
    field_errors: FieldErrors = []
    status, old_status = new.get("status") or {}, old.get("status") or {}
    conditions = status.get("conditions") or []
    _validate_conditions(conditions, field_errors)
    if field_errors:
        return field_errors
    if old_status.get("conditions"):
        if status != old_status:
            text = "immutable after PodCertificateRequest is issued, denied, or failed"
            field_errors.append(errors.field_invalid_hidden("status", text))
    elif not conditions:
        if _without_empty_fields(status) != _without_empty_fields(old_status):
            text = 'status is immutable unless transitioning to "Issued", "Denied", or "Failed"'
            field_errors.append(errors.field_invalid_hidden("status", text))
    elif conditions[0]["type"] == "Issued":
        field_errors += _validate_issued_certificate(status, old.get("spec") or {}, now)
    elif set(_without_empty_fields(status)) != {"conditions"}:
        text = "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
        field_errors.append(errors.field_invalid_hidden("status", text))
    return field_errors


def _without_empty_fields(status: Object) -> Object:
    return {key: value for key, value in status.items() if value}


def _validate_conditions(conditions: list[Object], field_errors: FieldErrors) -> None:
    for index, item in enumerate(conditions):
        # Upstream also has a dot before the bracket.
        item_path, condition_type, value = (
            f"status.conditions.[{index}]",
            item.get("type"),
            item.get("status"),
        )
        if condition_type not in _FINAL_CONDITIONS:
            field_errors.append(
                errors.field_not_supported(f"{item_path}.type", condition_type, _FINAL_CONDITIONS)
            )
            continue
        if index:
            text = 'There may be at most one condition with type "Issued", "Denied", or "Failed"'
            field_errors.append(errors.field_invalid(f"{item_path}.type", condition_type, text))
        if value != "True":
            field_errors.append(errors.field_not_supported(f"{item_path}.status", value, ("True",)))
        for field in ("lastTransitionTime", "reason"):
            if not item.get(field):
                field_errors.append(
                    errors.field_required(f"status.conditions[{index}].{field}", "must be set")
                )


def _validate_issued_certificate(status: Object, spec: Object, now: datetime) -> Iterator[FieldError]:
    chain = status.get("certificateChain") or ""
    if len(chain.encode()) > _MAX_CHAIN:
        yield errors.field_too_long(_CHAIN_PATH, _MAX_CHAIN)
        return
    if "-----BEGIN" not in chain:
        text = "issued certificate chain must contain at least one certificate"
        yield errors.field_invalid(_CHAIN_PATH, chain, text)
        return
    try:
        leaf = x509.load_pem_x509_certificates(chain.encode())[0]
        names = _validate_subject_alt_names(leaf)
    except ValueError:
        text = "issued certificate chain must consist entirely of valid X.509 CERTIFICATE PEM blocks"
        yield errors.field_invalid(_CHAIN_PATH, chain, text)
        return
    yield from names
    if _public_key_der(leaf) != _public_key_der(_parse_csr(spec["stubPKCS10Request"])):
        text = "leaf certificate was not issued to the requested public key"
        yield errors.field_invalid(_CHAIN_PATH, chain, text)
        return
    missing_keys = [key for key in _TIME_FIELD_MESSAGES if not status.get(key)]
    yield from (errors.field_required(f"status.{key}", _TIME_FIELD_MESSAGES[key]) for key in missing_keys)
    if not missing_keys:
        yield from _validate_certificate_times(status, leaf, spec["maxExpirationSeconds"], now)


def _public_key_der(cert_or_csr: x509.Certificate | x509.CertificateSigningRequest) -> bytes:
    return cert_or_csr.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _validate_subject_alt_names(leaf: x509.Certificate) -> list[FieldError]:
    """Validates the certificate's subject alternative names.

    Raises: ValueError if they cannot be parsed.
    """
    try:
        names = certificate_names.extension_value(leaf, x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return []
    field_errors: FieldErrors = []
    for name in names.get_values_for_type(x509.DNSName):
        if not name:
            field_errors.append(
                errors.field_invalid(_CHAIN_PATH, name, f"{_LEAF} should not contain empty DNSName")
            )
        if ".." in name:
            field_errors.append(
                errors.field_invalid(_CHAIN_PATH, name, f"{_LEAF}'s DNSName should not contain '..'")
            )
        if name.strip(".") != name:
            text = f"{_LEAF}'s DNSName should not start or end with '.'"
            field_errors.append(errors.field_invalid(_CHAIN_PATH, name, text))
    for address in names.get_values_for_type(x509.RFC822Name):
        if "@" not in parseaddr(address)[1]:
            text = f"{_LEAF} should not contain invalid EmailAddress"
            field_errors.append(errors.field_invalid(_CHAIN_PATH, address, text))
    return field_errors


def _validate_certificate_times(
    status: Object, leaf: x509.Certificate, max_seconds: int, now: datetime
) -> Iterator[FieldError]:
    not_before, end = leaf.not_valid_before_utc, leaf.not_valid_after_utc
    lifetime_seconds = int((end - not_before).total_seconds())
    refresh_at = meta.parse_time(status["beginRefreshAt"])
    rules = (
        (
            "notBefore",
            meta.parse_time(status["notBefore"]) == not_before,
            f"must be set to the NotBefore time encoded in the {_LEAF}",
        ),
        (
            "notBefore",
            abs(not_before - now) < _SKEW,
            "must be set to within 5 minutes of kube-apiserver's current time",
        ),
        (
            "notAfter",
            meta.parse_time(status["notAfter"]) == end,
            f"must be set to the NotAfter time encoded in the {_LEAF}",
        ),
        ("certificateChain", lifetime_seconds >= MIN_LIFETIME_SECONDS, f"{_LEAF} lifetime must be >= 1 hour"),
        (
            "certificateChain",
            lifetime_seconds <= max_seconds,
            f"{_LEAF} lifetime must be <= spec.maxExpirationSeconds ({max_seconds})",
        ),
        (
            "beginRefreshAt",
            refresh_at >= not_before + _MARGIN,
            "must be at least 10 minutes after status.notBefore",
        ),
        ("beginRefreshAt", refresh_at <= end - _MARGIN, "must be at least 10 minutes before status.notAfter"),
    )
    for field, is_valid, text in rules:
        if not is_valid:
            bad_value = f"{lifetime_seconds}s" if field == "certificateChain" else status[field]
            yield errors.field_invalid(f"status.{field}", bad_value, text)
            return
