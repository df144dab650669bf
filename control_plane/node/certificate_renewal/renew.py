"""Reissues the expiring certificates in `/etc/kubernetes` with the same names and lifetime."""

from __future__ import annotations

import datetime
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from control_plane.lib.files import atomic_write
from control_plane.lib.tls import certificate_files, certificates

CA_PATHS = ("pki/ca", "pki/etcd/ca", "pki/front-proxy-ca")
RequestCertificate = Callable[[certificates.Subject, certificates.PrivateKey], Awaitable[bytes]]
"""Gets a client certificate signed remotely."""


class CAKeyMissing(Exception):
    """An expiring certificate cannot be signed here. ``kubeforge up`` on the admin host can renew it."""

    def __init__(self, path: str) -> None:
        super().__init__(f"{path} expires soon, and its CA's key is not on this machine")


async def renew_expiring_certificates(
    tree: Path,
    now: datetime.datetime,
    renew_before: datetime.timedelta,
    request_certificate: RequestCertificate,
) -> list[str]:
    """Renews the certificates that are due and returns their paths.

    Raises: CAKeyMissing, and what ``request_certificate`` raises.
    """
    cas = list(_load_local_cas(tree))
    renewed_paths = []
    for stored_certificate in certificate_files.find_certificates(tree):
        if not stored_certificate.needs_renewal(now, renew_before):
            continue
        old_certificate = stored_certificate.certificate
        subject, algorithm = (
            certificates.subject_of(old_certificate),
            certificates.algorithm_of(old_certificate.public_key()),
        )
        signer = next((ca for ca in cas if certificates.is_issued_by(old_certificate, ca.certificate)), None)
        if signer is not None:
            lifetime = (
                old_certificate.not_valid_after_utc
                - old_certificate.not_valid_before_utc
                - certificates.CLOCK_SKEW
            )
            issued_key_pair = certificates.issue_key_pair(subject, signer, algorithm, lifetime, now)
            new_pair = certificates.Pair(
                issued_key_pair.certificate + stored_certificate.chain, issued_key_pair.key
            )
        elif stored_certificate.path.endswith(".conf"):
            key = certificates.generate_key(algorithm)
            new_pair = certificates.Pair(await request_certificate(subject, key), certificates.key_pem(key))
        else:
            raise CAKeyMissing(stored_certificate.path)
        for path, data in certificate_files.replacement_files(tree, stored_certificate, new_pair).items():
            _replace_file_atomically(tree / path, data)
        renewed_paths.append(stored_certificate.path)
    return renewed_paths


def _load_local_cas(tree: Path) -> Iterator[certificates.CertificateAuthority]:
    for name in CA_PATHS:
        certificate, key = tree / f"{name}.crt", tree / f"{name}.key"
        if certificate.exists() and key.exists():
            yield certificates.load_ca(certificates.Pair(certificate.read_bytes(), key.read_bytes()))


def _replace_file_atomically(path: Path, data: bytes) -> None:
    """Replaces a file atomically and keeps its owner and mode."""
    stat = path.stat()
    atomic_write.write(path, data, mode=stat.st_mode & 0o777, owner=(stat.st_uid, stat.st_gid))
