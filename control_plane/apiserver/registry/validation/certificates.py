"""Validation of certificates.k8s.io.

Source: kubernetes/kubernetes pkg/apis/certificates/validation/validation.go.
"""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Callable
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found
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


_FINAL: Final = ("Approved", "Denied", "Failed")
_STATUSES: Final = ("False", "True", "Unknown")
_MAX_DOMAIN_LENGTH: Final = 253
#: The combined length of a domain, a namespace, a name and their separators.
_MAX_SIGNER_LENGTH: Final = 571


def _request_problem(text: str) -> str:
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


def signer_name(name: str, path: str, found: Found) -> None:
    if not name:
        found.append(errors.field_required(path))
        return
    if name.count("/") != 1:
        text = "must be a fully qualified domain and path of the form 'example.com/signer-name'"
        found.append(errors.field_invalid(path, name, text))
        return
    host, _, rest = name.partition("/")
    if len(host) > _MAX_DOMAIN_LENGTH:
        found.append(errors.field_too_long(path, _MAX_DOMAIN_LENGTH))
    _signer_part(host, validation_names.is_dns1123_label, path, found)
    if "." not in host:
        text = "should be a domain with at least two segments separated by dots"
        found.append(errors.field_invalid(path, host, text))
    _signer_part(rest, validation_names.is_dns1123_subdomain, path, found)
    if len(name) > _MAX_SIGNER_LENGTH:
        found.append(errors.field_too_long(path, _MAX_SIGNER_LENGTH))


def _signer_part(text: str, check: Callable[[str], list[str]], path: str, found: Found) -> None:
    """Reports the first invalid label in one part of a signer name."""
    for part in text.split("."):
        problems = check(part)
        if problems:
            found += [
                errors.field_invalid(path, text, f'validating label "{part}": {problem}')
                for problem in problems
            ]
            return


def signing_request(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    problem = _request_problem(spec.get("request") or "")
    if problem:
        found.append(errors.field_invalid("spec.request", spec.get("request"), problem))
    usages = spec.get("usages") or ()
    if not usages:
        found.append(errors.field_required("spec.usages"))
    for index, usage in enumerate(usages):
        common.optional_one_of(usage, USAGES, f"spec.usages[{index}]", found)
    seen: set[str] = set()
    for index, usage in enumerate(usages):
        if usage in seen:
            found.append(errors.field_duplicate(f"spec.usages[{index}]", usage))
        seen.add(usage)
    name = spec.get("signerName") or ""
    if name == "kubernetes.io/legacy-unknown":
        text = "the legacy signerName is not allowed via this API version"
        found.append(errors.field_invalid("spec.signerName", name, text))
    else:
        signer_name(name, "spec.signerName", found)
    seconds = spec.get("expirationSeconds")
    if seconds is not None and seconds < 600:
        text = "may not specify a duration less than 600 seconds (10 minutes)"
        found.append(errors.field_invalid("spec.expirationSeconds", seconds, text))
    return found


def signing_request_update(new: Object, old: Object) -> list[FieldError]:
    return signing_request_conditions(new, old, approval=False)


def signing_request_conditions(new: Object, old: Object, *, approval: bool) -> list[FieldError]:
    """Validates a CSR's conditions and certificate. Only ``approval`` can add Approved or Denied."""
    found = common.only_new(_conditions, new, old)
    status, old_status = new.get("status") or {}, old.get("status") or {}
    certificate, old_certificate = status.get("certificate") or "", old_status.get("certificate") or ""
    problem = _certificate_problem(certificate) if certificate not in ("", old_certificate) else ""
    if problem:
        found.append(errors.field_invalid("status.certificate", "<certificate data>", problem))
    path = "status.conditions"
    for kind in _FINAL:
        after, before = (
            [item for item in held.get("conditions") or () if item.get("type") == kind]
            for held in (status, old_status)
        )
        if len(after) < len(before):
            found.append(errors.field_forbidden(path, f'updates may not remove a condition of type "{kind}"'))
        elif not approval and kind != "Failed" and after != before:
            action = "add" if len(after) > len(before) else "modify"
            text = f'updates may not {action} a condition of type "{kind}"'
            found.append(errors.field_forbidden(path, text))
    if certificate != old_certificate and (approval or old_certificate):
        text = "set certificate content" if approval else "modify existing certificate content"
        found.append(errors.field_forbidden("status.certificate", f"updates may not {text}"))
    return found


def _conditions(obj: Object) -> Found:
    found: Found = []
    path = "status.conditions"
    seen: set[str] = set()
    for index, item in enumerate((obj.get("status") or {}).get("conditions") or ()):
        kind = item.get("type") or ""
        if not kind:
            found.append(errors.field_required(f"{path}[{index}].type"))
        choices = ("True",) if kind in _FINAL else _STATUSES
        common.one_of(item.get("status"), choices, f"{path}[{index}].status", found)
        if {"Approved": "Denied", "Denied": "Approved"}.get(kind) in seen:
            text = "Approved and Denied conditions are mutually exclusive"
            found.append(errors.field_invalid(path, kind, text))
        if kind in seen:
            found.append(errors.field_duplicate(f"{path}[{index}].type", kind))
        seen.add(kind)
    return found


def _certificate_problem(encoded: str) -> str:
    """Returns the error in base64-encoded PEM certificates, or an empty string."""
    try:
        text = base64.b64decode(encoded).decode(errors="replace")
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


def trust_bundle(obj: Object) -> list[FieldError]:
    found = _bundle_names(obj)
    _bundle((obj.get("spec") or {}).get("trustBundle") or "", "spec.trustBundle", found)
    return found


def _bundle_names(obj: Object) -> Found:
    found: Found = []
    name = (obj.get("metadata") or {}).get("name") or ""
    signer = (obj.get("spec") or {}).get("signerName") or ""
    prefix = signer.replace("/", ":") + ":" if signer else ""
    if not signer and ":" in name:
        problems = ['ClusterTrustBundle without signer name must not have ":" in its name']
    elif not name.startswith(prefix):
        problems = [f"ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"]
    else:
        problems = validation_names.is_dns1123_subdomain(name.removeprefix(prefix))
    found += [errors.field_invalid("metadata.name", name, problem) for problem in problems]
    if signer:
        signer_name(signer, "spec.signerName", found)
    return found


def _bundle(text: str, path: str, found: Found) -> None:
    if len(text.encode()) > _MAX_BUNDLE:
        found.append(errors.field_too_long(path, _MAX_BUNDLE))
        return
    anchors: dict[bytes, list[int]] = {}
    problems = []
    for index, block in enumerate(_BLOCK.finditer(text)):
        anchor = _anchor(block)
        if isinstance(anchor, str):
            problems.append(f"entry {index} {anchor}")
        else:
            anchors.setdefault(anchor, []).append(index)
    if not problems and not anchors:
        problems.append("at least one trust anchor must be provided")
    elif not problems:
        repeated = (" ".join(map(str, indices)) for indices in anchors.values() if len(indices) > 1)
        problems += [f"duplicate trust anchor (indices [{indices}])" for indices in repeated]
    found += [errors.field_invalid(path, _VALUE_OMITTED, problem) for problem in problems]


def _anchor(block: re.Match[str]) -> bytes | str:
    """Returns a trust anchor's certificate, or an error message."""
    if block[1] != "CERTIFICATE":
        return f"has bad block type: {block[1]}"
    if ":" in block[2]:
        return "has PEM block headers"
    try:
        certificate = x509.load_pem_x509_certificate(block[0].encode())
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        return "does not have the CA bit set"
    except ValueError:
        return "does not parse as X.509"
    return certificate.public_bytes(Encoding.DER) if constraints.ca else "does not have the CA bit set"


def trust_bundle_update(new: Object, old: Object) -> list[FieldError]:
    """Validates an update. An unchanged bundle is not parsed again, as the parser may now be stricter."""
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    same = spec.get("trustBundle") == old_spec.get("trustBundle")
    found = _bundle_names(new) if same else trust_bundle(new)
    common.immutable(spec.get("signerName"), old_spec.get("signerName"), "spec.signerName", found)
    return found
