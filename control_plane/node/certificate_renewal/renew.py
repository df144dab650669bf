"""Reissues the expiring certificates in `/etc/kubernetes` with the same names and lifetime."""

from __future__ import annotations

import datetime
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from control_plane.lib.files import atomic_write
from control_plane.lib.tls import certificate_files, certificates

AUTHORITIES = ("pki/ca", "pki/etcd/ca", "pki/front-proxy-ca")
Ask = Callable[[certificates.Subject, certificates.PrivateKey], Awaitable[bytes]]
"""Gets a client certificate signed remotely."""


class CAKeyMissing(Exception):
    """An expiring certificate cannot be signed here. ``kubeforge up`` on the admin host can renew it."""

    def __init__(self, path: str) -> None:
        super().__init__(f"{path} expires soon, and its CA's key is not on this machine")


async def renew(tree: Path, now: datetime.datetime, renew_before: datetime.timedelta, ask: Ask) -> list[str]:
    """Renews the certificates that are due and returns their paths.

    Raises: CAKeyMissing, and what ``ask`` raises.
    """
    authorities = list(_authorities(tree))
    done = []
    for one in certificate_files.find_certificates(tree):
        if not one.is_due(now, renew_before):
            continue
        old = one.certificate
        subject, algorithm = certificates.subject_of(old), certificates.algorithm_of(old.public_key())
        signer = next((ca for ca in authorities if certificates.is_issued_by(old, ca.certificate)), None)
        if signer is not None:
            lifetime = old.not_valid_after_utc - old.not_valid_before_utc - certificates.CLOCK_SKEW
            made = certificates.issue(subject, signer, algorithm, lifetime, now)
            new = certificates.Pair(made.certificate + one.chain, made.key)
        elif one.path.endswith(".conf"):
            key = certificates.make_key(algorithm)
            new = certificates.Pair(await ask(subject, key), certificates.key_pem(key))
        else:
            raise CAKeyMissing(one.path)
        for path, data in certificate_files.replaced(tree, one, new).items():
            _replace(tree / path, data)
        done.append(one.path)
    return done


def _authorities(tree: Path) -> Iterator[certificates.Authority]:
    for name in AUTHORITIES:
        certificate, key = tree / f"{name}.crt", tree / f"{name}.key"
        if certificate.exists() and key.exists():
            yield certificates.load_authority(certificates.Pair(certificate.read_bytes(), key.read_bytes()))


def _replace(path: Path, data: bytes) -> None:
    """Replaces a file atomically and keeps its owner and mode."""
    found = path.stat()
    atomic_write.write(path, data, mode=found.st_mode & 0o777, owner=(found.st_uid, found.st_gid))
