"""Loads and validates a custom CA that is to replace one of the cluster's."""

from __future__ import annotations

import datetime
from pathlib import Path

from cryptography import x509

from control_plane.lib.tls import certificates
from kubeforge import errors


def read(
    certificate: Path, key: Path, now: datetime.datetime, renew_before: datetime.timedelta
) -> certificates.Authority:
    """Load a CA from its certificate and key files.

    Raises: errors.ConfigError if they are unreadable or the CA is unsuitable.
    """
    try:
        pair = certificates.Pair(certificate.read_bytes(), key.read_bytes())
        authority = certificates.load_authority(pair)
    except OSError as error:
        raise errors.ConfigError([f"{error.filename}: {error.strerror}"]) from error
    except (ValueError, TypeError) as error:
        raise errors.ConfigError(
            [f"{certificate} and {key} are not a valid CA: {error}"],
            hint="both must be PEM files, and the key (EC or RSA) must have no passphrase",
        ) from error
    if problem := _problem(authority.certificate, now, renew_before):
        raise errors.ConfigError(
            [f"{certificate} {problem}"], hint="create a self-signed CA for this cluster only"
        )
    return authority


def _problem(found: x509.Certificate, now: datetime.datetime, renew_before: datetime.timedelta) -> str:
    if not certificates.is_issued_by(found, found):
        issuer = found.issuer.rfc4514_string()
        return f"is signed by another CA ({issuer}), so all of that CA's users would be accepted"
    if not _may_sign(found):
        return "is not allowed to sign certificates"
    if found.not_valid_before_utc > now:
        return f"is not valid before {found.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
    if found.not_valid_after_utc <= now + renew_before:
        return f"expires on {found.not_valid_after_utc:%Y-%m-%d}, too soon to renew certificates in time"
    return ""


def _may_sign(found: x509.Certificate) -> bool:
    """Return whether the certificate may sign other certificates.

    Source: RFC 5280, sections 4.2.1.3 and 4.2.1.9.
    """
    try:
        if not found.extensions.get_extension_for_class(x509.BasicConstraints).value.ca:
            return False
    except x509.ExtensionNotFound:
        return False
    try:
        return found.extensions.get_extension_for_class(x509.KeyUsage).value.key_cert_sign
    except x509.ExtensionNotFound:
        return True
