"""Finds and replaces the certificates in `/etc/kubernetes` or its copy on the admin host."""

import base64
import datetime
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import yaml
from cryptography import x509

from control_plane.api import yaml_merges
from control_plane.lib.tls import certificates

_END = b"-----END CERTIFICATE-----\n"


class StoredCertificate(msgspec.Struct, frozen=True):
    """A key pair in PEM files or a kubeconfig. `path` is the certificate's file, relative to the tree."""

    path: str
    pair: certificates.Pair

    @property
    def files(self) -> tuple[str, ...]:
        """The files that hold the pair, in write order."""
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
        """The intermediate certificates after the leaf."""
        return self.pair.certificate.partition(_END)[2]

    def needs_renewal(self, now: datetime.datetime, renew_before: datetime.timedelta) -> bool:
        """Whether it expires soon or is not valid yet, or an interrupted renewal left another key."""
        key_matches = self.certificate.public_key() == certificates.load_key(self.pair.key).public_key()
        start, end = self.certificate.not_valid_before_utc, self.certificate.not_valid_after_utc
        return not key_matches or now < start or end < now + renew_before


def find_certificates(tree: Path) -> Iterator[StoredCertificate]:
    """Yields the leaf certificates that have a key file, and those embedded in kubeconfigs."""
    for path in sorted(tree.glob("pki/**/*.crt")):
        key = path.with_suffix(".key")
        if path.name.endswith("ca.crt") or not key.exists():
            continue
        yield StoredCertificate(
            str(path.relative_to(tree)), certificates.Pair(path.read_bytes(), key.read_bytes())
        )
    for path in sorted(tree.glob("*.conf")):
        if pair := client_pair_from_kubeconfig(path.read_text()):
            yield StoredCertificate(path.name, pair)


def replacement_files(tree: Path, stored: StoredCertificate, new: certificates.Pair) -> dict[str, bytes]:
    """Returns the file contents that replace a certificate with `new`, in write order."""
    if stored.path.endswith(".crt"):
        return dict(zip(stored.files, (new.key, new.certificate), strict=True))
    data = (tree / stored.path).read_bytes()
    for old, replacement in ((stored.pair.certificate, new.certificate), (stored.pair.key, new.key)):
        data = data.replace(base64.b64encode(old), base64.b64encode(replacement))
    return {stored.path: data}


def client_certificate_path(kubeconfig: Path) -> Path | None:
    """Return the certificate file that a kubeconfig refers to, or None when it has none."""
    try:
        user = yaml_merges.safe_load(kubeconfig.read_text())["users"][0]["user"]
        return Path(kubeconfig.parent, user["client-certificate"])
    except OSError, yaml.YAMLError, KeyError, IndexError, TypeError, ValueError:
        return None


def client_pair_from_kubeconfig(text: str) -> certificates.Pair | None:
    """Return the client certificate and key inside a kubeconfig, or None when it has none."""
    try:
        document: Any = yaml.load(text, Loader=yaml_merges.SafeLoader)
        user = document["users"][0]["user"]
        return certificates.Pair(
            base64.b64decode(user["client-certificate-data"]), base64.b64decode(user["client-key-data"])
        )
    except yaml.YAMLError, KeyError, IndexError, TypeError, ValueError:
        return None
