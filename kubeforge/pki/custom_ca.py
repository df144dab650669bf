"""Loads and validates a custom CA that is to replace one of the cluster's."""

import datetime
from pathlib import Path

from cryptography import x509

from control_plane.api import certificate_names
from control_plane.lib.tls import certificates
from kubeforge import errors


def read(
    certificate: Path, key: Path, now: datetime.datetime, renew_before: datetime.timedelta
) -> certificates.CertificateAuthority:
    """Load a CA from its certificate and key files.

    Raises: errors.ConfigError if they are unreadable or the CA is unsuitable.
    """
    try:
        pair = certificates.Pair(certificate.read_bytes(), key.read_bytes())
        ca = certificates.load_ca(pair)
    except OSError as error:
        raise errors.ConfigError([f"{error.filename}: {error.strerror}"]) from error
    except (ValueError, TypeError) as error:
        raise errors.ConfigError(
            [f"{certificate} and {key} are not a valid CA: {error}"],
            hint="both must be PEM files, and the key (EC or RSA) must have no passphrase",
        ) from error
    if problem := _find_ca_problem(ca.certificate, now, renew_before):
        raise errors.ConfigError(
            [f"{certificate} {problem}"], hint="create a self-signed CA for this cluster only"
        )
    return ca


def _find_ca_problem(
    certificate: x509.Certificate, now: datetime.datetime, renew_before: datetime.timedelta
) -> str:
    if not certificates.is_issued_by(certificate, certificate):
        issuer = certificate.issuer.rfc4514_string()
        return f"is signed by another CA ({issuer}), so all of that CA's users would be accepted"
    if not _can_sign_certificates(certificate):
        return "is not allowed to sign certificates"
    if certificate.not_valid_before_utc > now:
        return f"is not valid before {certificate.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
    if certificate.not_valid_after_utc <= now + renew_before:
        return (
            f"expires on {certificate.not_valid_after_utc:%Y-%m-%d}, too soon to renew certificates in time"
        )
    return ""


def _can_sign_certificates(certificate: x509.Certificate) -> bool:
    """Return whether the certificate may sign other certificates.

    Source: RFC 5280, sections 4.2.1.3 and 4.2.1.9.
    """
    try:
        if not certificate_names.extension_value(certificate, x509.BasicConstraints).ca:
            return False
    except x509.ExtensionNotFound:
        return False
    try:
        return certificate_names.extension_value(certificate, x509.KeyUsage).key_cert_sign
    except x509.ExtensionNotFound:
        return True
