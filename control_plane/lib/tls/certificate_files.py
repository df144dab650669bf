"""Certificates as they lie in `/etc/kubernetes` and in the operator's copy of it: beside their key, or in a
kubeconfig.
"""

from __future__ import annotations

import base64
import datetime
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import yaml
from cryptography import x509

from control_plane.lib.tls import certificates

_END = b"-----END CERTIFICATE-----\n"


class Held(msgspec.Struct, frozen=True):
    """A certificate with its key; `path` is below the tree's top and names the certificate's file."""

    path: str
    pair: certificates.Pair

    @property
    def files(self) -> tuple[str, ...]:
        """What has it, in the order in which it is written."""
        return (
            (f"{self.path.removesuffix('.crt')}.key", self.path)
            if self.path.endswith(".crt")
            else (self.path,)
        )

    @property
    def certificate(self) -> x509.Certificate:
        return x509.load_pem_x509_certificate(self.pair.certificate)

    @property
    def chain(self) -> bytes:
        """The certificates that follow it, by which others believe it."""
        return self.pair.certificate.partition(_END)[2]

    def is_due(self, now: datetime.datetime, renew_before: datetime.timedelta) -> bool:
        """Does it end soon, or was its renewal broken off between key and certificate?"""
        fits = self.certificate.public_key() == certificates.load_key(self.pair.key).public_key()
        return not fits or self.certificate.not_valid_after_utc < now + renew_before


def held(tree: Path) -> Iterator[Held]:
    """Find all certificates but authorities'; kubeconfigs that name files or a token have none."""
    for path in sorted(tree.glob("pki/**/*.crt")):
        key = path.with_suffix(".key")
        if path.name.endswith("ca.crt") or not key.exists():
            continue
        yield Held(str(path.relative_to(tree)), certificates.Pair(path.read_bytes(), key.read_bytes()))
    for path in sorted(tree.glob("*.conf")):
        if pair := client_pair(path.read_text()):
            yield Held(path.name, pair)


def replaced(tree: Path, one: Held, new: certificates.Pair) -> dict[str, bytes]:
    """Return the files, in the order to write them, in which `new` has the place of a certificate."""
    if one.path.endswith(".crt"):
        return dict(zip(one.files, (new.key, new.certificate), strict=True))
    data = (tree / one.path).read_bytes()
    for old, own in ((one.pair.certificate, new.certificate), (one.pair.key, new.key)):
        data = data.replace(base64.b64encode(old), base64.b64encode(own))
    return {one.path: data}


def client_pair(text: str) -> certificates.Pair | None:
    """Return the client certificate and key inside a kubeconfig, or None when it has none."""
    try:
        document: Any = yaml.load(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        user = document["users"][0]["user"]
        return certificates.Pair(
            base64.b64decode(user["client-certificate-data"]), base64.b64decode(user["client-key-data"])
        )
    except (yaml.YAMLError, KeyError, IndexError, TypeError, ValueError):
        return None
