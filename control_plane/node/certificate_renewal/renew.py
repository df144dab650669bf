"""Reissues the expiring certificates in `/etc/kubernetes` with the same names.

This machine's clock may be wrong. So a certificate that is signed here is valid whenever the one that it
replaces was: renewing at the wrong time then breaks nothing once the clock is right again.

If the machine's name was used before, the API rejects its node's certificates that are dated until
``revoked_until``, in POSIX seconds. None of those is signed under a clock that is earlier.
"""

import datetime
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from cryptography import x509

from control_plane.api import node_credentials
from control_plane.lib.files import atomic_write
from control_plane.lib.tls import certificate_files, certificates
from control_plane.node.kubelet.certificates import tls_bootstrap

CA_PATHS = ("pki/ca", "pki/etcd/ca", "pki/front-proxy-ca")
type RequestCertificate = Callable[[certificates.Subject, certificates.PrivateKey], Awaitable[bytes]]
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
    lifetime: datetime.timedelta | None = None,
    revoked_until: int = 0,
) -> list[str]:
    """Renews the certificates that are due and returns their paths. By default they keep their lifetime.

    Raises: CAKeyMissing; ValueError if the clock is wrong or a CA has expired; what ``request_certificate``
    raises.
    """
    cas, trusted = list(_load_local_cas(tree)), list(_load_trusted_certificates(tree))
    renewed_paths, problems = [], []
    for stored in certificate_files.find_certificates(tree):
        old = stored.certificate
        if not stored.needs_renewal(now, renew_before):
            continue
        issuer = next((ca for ca in trusted if certificates.is_issued_by(old, ca)), None)
        if issuer and not certificates.is_valid_at(issuer, now):
            problems.append(_describe_invalid_ca(issuer, now))
            continue
        if issuer and not stored.needs_renewal(now, min(renew_before, issuer.not_valid_after_utc - now)):
            continue  # It lasts as long as its CA.
        if _would_be_revoked(old, now, revoked_until):
            problems.append(
                f"this machine's clock says {now:%Y-%m-%d %H:%M}, before it joined; set the clock"
            )
            continue
        if signer := next((ca for ca in cas if ca.certificate == issuer), None):
            pair = _reissue(old, signer, now, lifetime)
            new_pair = certificates.Pair(pair.certificate + stored.chain, pair.key)
        elif stored.path.endswith(".conf"):
            key = certificates.generate_key(certificates.algorithm_of(old.public_key()))
            pem = await request_certificate(certificates.subject_of(old), key)
            if not certificates.is_valid_at(x509.load_pem_x509_certificate(pem), now):
                raise ValueError("this machine's clock differs from the control plane's; set both clocks")
            new_pair = certificates.Pair(pem, certificates.key_pem(key))
        else:
            raise CAKeyMissing(stored.path)
        for path, data in certificate_files.replacement_files(tree, stored, new_pair).items():
            _replace_file_atomically(tree / path, data)
        renewed_paths.append(stored.path)
    if problems:
        raise ValueError(problems[0])
    return renewed_paths


def rescue_kubelet_certificate(
    tree: Path, now: datetime.datetime, lifetime: datetime.timedelta | None = None, revoked_until: int = 0
) -> str:
    """Signs a client certificate for a kubelet that cannot request one, because its own is not valid.

    Returns its path, or an empty string if none was needed or this machine lacks the CA's key.
    """
    cas = [ca for ca in _load_local_cas(tree) if certificates.is_valid_at(ca.certificate, now)]
    if not cas or not (path := certificate_files.client_certificate_path(tree / "kubelet.conf")):
        return ""
    store = tls_bootstrap.client_cert_store(str(path.parent))
    if str(path) != store.current_path or store.validity() is None or store.is_usable(now):
        return ""
    old = x509.load_pem_x509_certificate(path.read_bytes())
    signer = next((ca for ca in cas if certificates.is_issued_by(old, ca.certificate)), None)
    if signer is None or _would_be_revoked(old, now, revoked_until):
        return ""
    pair = _reissue(old, signer, now, lifetime)
    return store.save(pair.certificate.decode(), pair.key.decode())


def _would_be_revoked(old: x509.Certificate, now: datetime.datetime, revoked_until: int) -> bool:
    subject = certificates.subject_of(old)
    is_of_node = bool(node_credentials.node_of(subject.common_name, [subject.organization]))
    return is_of_node and int(now.timestamp()) <= revoked_until


def _reissue(
    old: x509.Certificate,
    ca: certificates.CertificateAuthority,
    now: datetime.datetime,
    lifetime: datetime.timedelta | None,
) -> certificates.Pair:
    old_start, old_end = old.not_valid_before_utc + certificates.CLOCK_SKEW, old.not_valid_after_utc
    if lifetime is None:
        # The next renewal can only tell the lifetime from this certificate's own.
        start, end = now, now + (old_end - old_start)
    else:
        start, end = min(now, max(old_start, old_end - lifetime)), max(now + lifetime, old_end)
    algorithm = certificates.algorithm_of(old.public_key())
    return certificates.issue_key_pair(certificates.subject_of(old), ca, algorithm, end - start, start)


def _describe_invalid_ca(ca: x509.Certificate, now: datetime.datetime) -> str:
    return (
        f"the CA {ca.subject.rfc4514_string()} is valid from {ca.not_valid_before_utc:%Y-%m-%d} to "
        f"{ca.not_valid_after_utc:%Y-%m-%d}, but this machine's clock says {now:%Y-%m-%d}; "
        "set the clock, or if it is right, run: kubeforge up"
    )


def _load_trusted_certificates(tree: Path) -> Iterator[x509.Certificate]:
    for name in CA_PATHS:
        if (path := tree / f"{name}.crt").exists():
            yield from x509.load_pem_x509_certificates(path.read_bytes())


def _load_local_cas(tree: Path) -> Iterator[certificates.CertificateAuthority]:
    for name in CA_PATHS:
        certificate, key = tree / f"{name}.crt", tree / f"{name}.key"
        if certificate.exists() and key.exists():
            yield certificates.load_ca(certificates.Pair(certificate.read_bytes(), key.read_bytes()))


def _replace_file_atomically(path: Path, data: bytes) -> None:
    """Replaces a file atomically and keeps its owner and mode."""
    stat = path.stat()
    atomic_write.write(path, data, mode=stat.st_mode & 0o777, owner=(stat.st_uid, stat.st_gid))
