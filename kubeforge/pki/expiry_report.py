"""Reads the expiry dates of the certificates on a machine from a script's output, and says when to warn."""

import base64
import datetime
import re
from collections.abc import Iterable, Iterator
from string.templatelib import Template

import msgspec
from cryptography import x509

from kubeforge.state import local as states

WARNING_PERIOD = datetime.timedelta(days=30)
"""How long before it expires a certificate without automatic renewal is reported."""

SCRIPT = Template(r"""
kubelet=$(sed -nE 's/^ *--cert-dir=([^ ]*).*/\1/p' /etc/systemd/system/kubelet.service 2>/dev/null)
kubelet=${kubelet:-/var/lib/kubelet/pki}
for file in $(find /etc/kubernetes/pki -name '*.crt' 2>/dev/null) \
  $kubelet/kubelet-client-current.pem $kubelet/kubelet-server-current.pem; do
  text=$(sed -n '/BEGIN CERT/,/END CERT/p; /END CERT/q' $file 2>/dev/null | base64 -w0)
  [ -n "$text" ] && echo "certificate=$file $text"
done
for file in /etc/kubernetes/*.conf; do
  text=$(sed -n 's/^ *client-certificate-data: *//p' $file 2>/dev/null | tr -d '"')
  [ -n "$text" ] && echo "certificate=$file $text"
done
true
""")
"""Prints certificates, but never keys."""


class Expiry(msgspec.Struct, frozen=True, order=True):
    """When a certificate or token expires. `renewed` means that its service renews it automatically.

    `starts` is the beginning of a certificate's validity.
    """

    when: datetime.datetime
    what: str
    authority: bool = False
    renewed: bool = False
    starts: datetime.datetime = datetime.datetime.min.replace(tzinfo=datetime.UTC)

    def is_valid_at(self, now: datetime.datetime) -> bool:
        return self.starts <= now < self.when


def read(machine: str, lines: Iterable[str]) -> Iterator[Expiry]:
    """Parse the script's output. Damaged certificates are left for their services to report."""
    for line in lines:
        key, _, value = line.partition("=")
        path, _, text = value.partition(" ")
        if key != "certificate" or not text:
            continue
        try:
            certificate = x509.load_pem_x509_certificate(base64.b64decode(text))
            expires, is_ca = certificate.not_valid_after_utc, certificate.issuer == certificate.subject
            starts = certificate.not_valid_before_utc
        except ValueError, TypeError, KeyError, x509.InvalidVersion:
            continue
        yield Expiry(
            expires,
            f"{path} on {machine}",
            authority=is_ca,
            renewed=path.endswith("-current.pem"),
            starts=starts,
        )


def admin_certificate_expiry(state: states.ClusterState) -> Iterator[Expiry]:
    """Return when the certificate expires with which this admin host uses the API."""
    path = state.super_admin_kubeconfig
    match = re.search(r"client-certificate-data: *(\S+)", path.read_text()) if path.exists() else None
    return read("this computer", [f"certificate={path.name} {match[1]}"] if match else [])


def expired_etcd_certificates(expiries: Iterable[Expiry], now: datetime.datetime) -> list[Expiry]:
    """Return the invalid certificates without which etcd's members cannot work or be checked."""
    return sorted(
        expiry for expiry in expiries if not expiry.is_valid_at(now) and "/pki/etcd/" in expiry.what
    )
