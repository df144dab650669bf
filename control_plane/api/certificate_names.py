"""Builds and reads certificate subjects and signing requests with ``cryptography``'s types.

X.520 limits common names to 64 characters, which a kubelet's exceeds once the node name has 53. Upstream's
components, written in Go, accept longer ones, and so do ours.
"""

import base64
import re
from collections.abc import Mapping
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from control_plane.api import certificate_subjects

#: The last byte of the OID of an extension with no alternative names or no policies, in DER.
_EMPTY_EXTENSION = re.compile(rb"(?<=\x06\x03\x55\x1d)[\x11\x12\x20](?=(?:\x01\x01\xff)?\x04\x02\x30\x00)")
_UNASSIGNED_OIDS = {b"\x11": b"\x7d", b"\x12": b"\x7e", b"\x20": b"\x7f"}
_STAND_INS = {x509.ObjectIdentifier(f"2.5.29.{byte[0]}") for byte in _UNASSIGNED_OIDS.values()}


def build_subject(common_name: str, organization: str = "") -> x509.Name:
    attributes = [x509.NameAttribute(NameOID.COMMON_NAME, common_name, _validate=False)]
    if organization:
        attributes.insert(0, x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization))
    return x509.Name(attributes)


def identity_of(signed: x509.Certificate | x509.CertificateSigningRequest) -> certificate_subjects.Identity:
    """The user and groups in the subject. Raises: ValueError if it is ambiguous or malformed."""
    try:
        attributes = [(attribute.oid.dotted_string, attribute.value) for attribute in signed.subject]
    except (TypeError, KeyError) as error:
        raise ValueError(f"malformed subject: {error}") from error
    return certificate_subjects.parse_identity(attributes)


def extensions_of(signed: x509.Certificate | x509.CertificateSigningRequest) -> x509.Extensions:
    """Returns the extensions without empty lists of alternative names or policies, which Go accepts.

    ``cryptography`` rejects them, so it then reads a copy in which they have unassigned OIDs. A critical one
    remains, as an unknown extension.

    Raises: what ``signed.extensions`` raises for other errors.
    """
    try:
        return signed.extensions
    except ValueError:
        original = signed.public_bytes(Encoding.DER)
    der = _EMPTY_EXTENSION.sub(lambda match: _UNASSIGNED_OIDS[match[0]], original)
    load = x509.load_der_x509_certificate if isinstance(signed, x509.Certificate) else x509.load_der_x509_csr
    return x509.Extensions(
        item for item in load(der).extensions if item.critical or item.oid not in _STAND_INS
    )


def extension_value[T: x509.ExtensionType](
    signed: x509.Certificate | x509.CertificateSigningRequest, kind: type[T]
) -> T:
    """Returns one extension. Raises: x509.ExtensionNotFound, and what ``extensions_of`` raises."""
    return extensions_of(signed).get_extension_for_class(kind).value


def parse_csr(spec: Mapping[str, Any]) -> x509.CertificateSigningRequest:
    """Parses ``spec.request`` of a CertificateSigningRequest. ``identity_of`` accepts the result.

    Raises: ValueError if it is malformed or ambiguous.
    """
    pem = base64.b64decode(spec.get("request") or "")
    # PEM parsers differ in which blocks they skip, so an external approver could judge another one.
    if pem.count(b"-----BEGIN CERTIFICATE REQUEST") + pem.count(b"-----BEGIN NEW CERTIFICATE REQUEST") > 1:
        raise ValueError("expected 1 certificate request, but found multiple")
    try:
        request = x509.load_pem_x509_csr(pem)
        extensions_of(request)
    except (x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise ValueError(str(error)) from error
    identity_of(request)
    return request
