"""Validation of certificates.k8s.io.

Source: kubernetes/kubernetes pkg/apis/certificates/validation/validation.go.
"""

import base64
import binascii
import re
from collections.abc import Callable
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from control_plane.api import certificate_names, errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors
from control_plane.lib.tls import signing_requests

# ---- certificate signing requests

USAGES = (
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
)


_TERMINAL_CONDITIONS: Final = ("Approved", "Denied", "Failed")
_STATUSES: Final = ("False", "True", "Unknown")
_MAX_DOMAIN_LENGTH: Final = 253
#: The combined length of a domain, a namespace, a name and their separators.
_MAX_SIGNER_LENGTH: Final = 571


def _csr_parse_error(text: str) -> str:
    try:
        pem = base64.b64decode(text or "")
    except (binascii.Error, ValueError) as error:
        return str(error)
    if b"-----BEGIN CERTIFICATE REQUEST-----" not in pem:
        return "PEM block type must be CERTIFICATE REQUEST"
    try:
        request = x509.load_pem_x509_csr(pem)
    except ValueError as error:
        return f"unable to parse certificate request: {error}"
    if signing_requests.has_valid_signature(request):
        return ""
    match request.public_key():
        case rsa.RSAPublicKey():
            return "crypto/rsa: verification error"
        case ec.EllipticCurvePublicKey():
            return "x509: ECDSA verification failure"
        case _:
            return "x509: Ed25519 verification failure"


def validate_signer_name(name: str, path: str, field_errors: FieldErrors) -> None:
    if not name:
        field_errors.append(errors.field_required(path))
        return
    if name.count("/") != 1:
        text = "must be a fully qualified domain and path of the form 'example.com/signer-name'"
        field_errors.append(errors.field_invalid(path, name, text))
        return
    host, _, signer_path = name.partition("/")
    if len(host) > _MAX_DOMAIN_LENGTH:
        field_errors.append(errors.field_too_long(path, _MAX_DOMAIN_LENGTH))
    _validate_signer_name_part(host, validation_names.is_dns1123_label, path, field_errors)
    if "." not in host:
        text = "should be a domain with at least two segments separated by dots"
        field_errors.append(errors.field_invalid(path, host, text))
    _validate_signer_name_part(signer_path, validation_names.is_dns1123_subdomain, path, field_errors)
    if len(name) > _MAX_SIGNER_LENGTH:
        field_errors.append(errors.field_too_long(path, _MAX_SIGNER_LENGTH))


def _validate_signer_name_part(
    text: str, check: Callable[[str], list[str]], path: str, field_errors: FieldErrors
) -> None:
    """Reports the first invalid label in one part of a signer name."""
    for segment in text.split("."):
        problems = check(segment)
        if problems:
            field_errors += [
                errors.field_invalid(path, text, f'validating label "{segment}": {problem}')
                for problem in problems
            ]
            return


def validate_csr(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    problem = _csr_parse_error(spec.get("request") or "")
    if problem:
        field_errors.append(errors.field_invalid("spec.request", spec.get("request"), problem))
    usages = spec.get("usages") or ()
    if not usages:
        field_errors.append(errors.field_required("spec.usages"))
    for index, usage in enumerate(usages):
        common.validate_optional_enum(usage, USAGES, f"spec.usages[{index}]", field_errors)
    seen: set[str] = set()
    for index, usage in enumerate(usages):
        if usage in seen:
            field_errors.append(errors.field_duplicate(f"spec.usages[{index}]", usage))
        seen.add(usage)
    name = spec.get("signerName") or ""
    if name == "kubernetes.io/legacy-unknown":
        text = "the legacy signerName is not allowed via this API version"
        field_errors.append(errors.field_invalid("spec.signerName", name, text))
    else:
        validate_signer_name(name, "spec.signerName", field_errors)
    seconds = spec.get("expirationSeconds")
    if seconds is not None and seconds < 600:
        text = "may not specify a duration less than 600 seconds (10 minutes)"
        field_errors.append(errors.field_invalid("spec.expirationSeconds", seconds, text))
    return field_errors


def validate_csr_update(new: Object, old: Object) -> list[FieldError]:
    return validate_csr_status_update(new, old, approval=False)


def validate_csr_status_update(new: Object, old: Object, *, approval: bool) -> list[FieldError]:
    """Validates a CSR's conditions and certificate. Only ``approval`` can add Approved or Denied."""
    field_errors = common.newly_introduced_errors(_validate_conditions, new, old)
    status, old_status = new.get("status") or {}, old.get("status") or {}
    certificate, old_certificate = status.get("certificate") or "", old_status.get("certificate") or ""
    problem = _certificate_parse_error(certificate) if certificate not in ("", old_certificate) else ""
    if problem:
        field_errors.append(errors.field_invalid("status.certificate", "<certificate data>", problem))
    path = "status.conditions"
    for condition_type in _TERMINAL_CONDITIONS:
        new_conditions, old_conditions = (
            [item for item in csr_status.get("conditions") or () if item.get("type") == condition_type]
            for csr_status in (status, old_status)
        )
        if len(new_conditions) < len(old_conditions):
            field_errors.append(
                errors.field_forbidden(path, f'updates may not remove a condition of type "{condition_type}"')
            )
        elif not approval and condition_type != "Failed" and new_conditions != old_conditions:
            action = "add" if len(new_conditions) > len(old_conditions) else "modify"
            text = f'updates may not {action} a condition of type "{condition_type}"'
            field_errors.append(errors.field_forbidden(path, text))
    if certificate != old_certificate and (approval or old_certificate):
        text = "set certificate content" if approval else "modify existing certificate content"
        field_errors.append(errors.field_forbidden("status.certificate", f"updates may not {text}"))
    return field_errors


def _validate_conditions(obj: Object) -> FieldErrors:
    field_errors: FieldErrors = []
    path = "status.conditions"
    seen: set[str] = set()
    for index, item in enumerate((obj.get("status") or {}).get("conditions") or ()):
        condition_type = item.get("type") or ""
        if not condition_type:
            field_errors.append(errors.field_required(f"{path}[{index}].type"))
        choices = ("True",) if condition_type in _TERMINAL_CONDITIONS else _STATUSES
        common.validate_required_enum(item.get("status"), choices, f"{path}[{index}].status", field_errors)
        if {"Approved": "Denied", "Denied": "Approved"}.get(condition_type) in seen:
            text = "Approved and Denied conditions are mutually exclusive"
            field_errors.append(errors.field_invalid(path, condition_type, text))
        if condition_type in seen:
            field_errors.append(errors.field_duplicate(f"{path}[{index}].type", condition_type))
        seen.add(condition_type)
    return field_errors


def _certificate_parse_error(encoded_pem: str) -> str:
    """Returns the error in base64-encoded PEM certificates, or an empty string."""
    try:
        text = base64.b64decode(encoded_pem).decode(errors="replace")
    except (binascii.Error, ValueError) as error:
        return str(error)
    blocks = list(_BLOCK.finditer(text))
    for block in blocks:
        if block[1] != "CERTIFICATE":
            return f'only CERTIFICATE PEM blocks are allowed, found "{block[1]}"'
        if ":" in block[2]:
            return "no PEM block headers are permitted"
        try:
            x509.load_pem_x509_certificate(block[0].encode())
        except ValueError as error:
            return f"x509: malformed certificate: {error}"
    return "" if blocks else "must contain at least one CERTIFICATE PEM block"


# ---- trust bundles

_MAX_BUNDLE: Final = 1 << 20
_VALUE_OMITTED: Final = "<value omitted>"
_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----\n([^-]*(?:-[^-]+){0,32})-----END \1-----")


def validate_trust_bundle(obj: Object) -> list[FieldError]:
    field_errors = _validate_trust_bundle_names(obj)
    _validate_trust_bundle_pem(
        (obj.get("spec") or {}).get("trustBundle") or "", "spec.trustBundle", field_errors
    )
    return field_errors


def _validate_trust_bundle_names(obj: Object) -> FieldErrors:
    field_errors: FieldErrors = []
    name = (obj.get("metadata") or {}).get("name") or ""
    signer = (obj.get("spec") or {}).get("signerName") or ""
    prefix = signer.replace("/", ":") + ":" if signer else ""
    if not signer and ":" in name:
        problems = ['ClusterTrustBundle without signer name must not have ":" in its name']
    elif not name.startswith(prefix):
        problems = [f"ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"]
    else:
        problems = validation_names.is_dns1123_subdomain(name.removeprefix(prefix))
    field_errors += [errors.field_invalid("metadata.name", name, problem) for problem in problems]
    if signer:
        validate_signer_name(signer, "spec.signerName", field_errors)
    return field_errors


def _validate_trust_bundle_pem(text: str, path: str, field_errors: FieldErrors) -> None:
    if len(text.encode()) > _MAX_BUNDLE:
        field_errors.append(errors.field_too_long(path, _MAX_BUNDLE))
        return
    anchors: dict[bytes, list[int]] = {}
    problems = []
    for index, block in enumerate(_BLOCK.finditer(text)):
        anchor = _parse_trust_anchor(block)
        if isinstance(anchor, str):
            problems.append(f"entry {index} {anchor}")
        else:
            anchors.setdefault(anchor, []).append(index)
    if not problems and not anchors:
        problems.append("at least one trust anchor must be provided")
    elif not problems:
        duplicate_indexes = (" ".join(map(str, indices)) for indices in anchors.values() if len(indices) > 1)
        problems += [f"duplicate trust anchor (indices [{indices}])" for indices in duplicate_indexes]
    field_errors += [errors.field_invalid(path, _VALUE_OMITTED, problem) for problem in problems]


def _parse_trust_anchor(block: re.Match[str]) -> bytes | str:
    """Returns a trust anchor's certificate, or an error message."""
    if block[1] != "CERTIFICATE":
        return f"has bad block type: {block[1]}"
    if ":" in block[2]:
        return "has PEM block headers"
    try:
        certificate = x509.load_pem_x509_certificate(block[0].encode())
        constraints = certificate_names.extension_value(certificate, x509.BasicConstraints)
    except x509.ExtensionNotFound:
        return "does not have the CA bit set"
    except ValueError:
        return "does not parse as X.509"
    return certificate.public_bytes(Encoding.DER) if constraints.ca else "does not have the CA bit set"


def validate_trust_bundle_update(new: Object, old: Object) -> list[FieldError]:
    """Validates an update. An unchanged bundle is not parsed again, as the parser may now be stricter."""
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    is_unchanged = spec.get("trustBundle") == old_spec.get("trustBundle")
    field_errors = _validate_trust_bundle_names(new) if is_unchanged else validate_trust_bundle(new)
    common.validate_immutable(
        spec.get("signerName"), old_spec.get("signerName"), "spec.signerName", field_errors
    )
    return field_errors
