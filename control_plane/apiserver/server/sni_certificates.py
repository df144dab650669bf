"""Serving certificates by server name (SNI), and a self-signed one where none is given.

Source: k8s.io/apiserver/pkg/server/options/{serving.go, serving_with_loopback.go},
pkg/server/dynamiccertificates/named_certificates.go, k8s.io/client-go/util/cert (GenerateSelfSignedCertKey).
"""

import contextlib
import ipaddress
import socket
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from control_plane.api.certificate_names import extension_value
from control_plane.component_base.flags import UsageError, read_file
from control_plane.lib.files import atomic_write

_ALTERNATE_NAMES = ("kubernetes.default.svc", "kubernetes.default", "kubernetes", "localhost")
_PEM = serialization.Encoding.PEM


class NamedCertificate(msgspec.Struct, frozen=True):
    """An SNI certificate. Without explicit ``names``, those in the certificate are used."""

    certificate_file: str
    key_file: str
    names: tuple[str, ...] = ()


def parse(text: str) -> NamedCertificate:
    """Parses a value of ``--tls-sni-cert-key``. Raises: UsageError."""
    certificate, comma, key_and_names = text.partition(",")
    key, colon, names = key_and_names.partition(":")
    if not comma or not certificate.strip() or not key.strip() or (colon and not names.strip()):
        raise UsageError(
            f'--tls-sni-cert-key: expected comma separated certificate and key file paths: "{text}"'
        )
    server_names = tuple(name.strip().lower() for name in names.split(",") if name.strip())
    return NamedCertificate(certificate.strip(), key.strip(), server_names)


def certificate_names(path: str) -> tuple[str, ...]:
    """The DNS names of a certificate, else its common name. Raises: UsageError."""
    try:
        certificate = x509.load_pem_x509_certificates(read_file(path, "tls-sni-cert-key"))[0]
    except (ValueError, IndexError) as error:
        raise UsageError(f"{path} contains no usable certificate: {error}") from error
    with contextlib.suppress(x509.ExtensionNotFound):
        alt_names = extension_value(certificate, x509.SubjectAlternativeName)
        names = alt_names.get_values_for_type(x509.DNSName)
        if names:
            return tuple(name.lower() for name in names)
    common_names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return (str(common_names[0].value).lower(),) if common_names else ()


class ServerNameIndex[T]:
    """Finds by server name: exact names before wildcards, given names before those of certificates."""

    def __init__(self) -> None:
        self._by_explicit_name: dict[str, T] = {}
        self._by_certificate_name: dict[str, T] = {}

    def add(self, value: T, names: Iterable[str], *, given: bool) -> None:
        target = self._by_explicit_name if given else self._by_certificate_name
        for name in names:
            target.setdefault(name, value)

    def get(self, name: str) -> T | None:
        name = name.lower().rstrip(".")
        wildcard = "*." + name.partition(".")[2]
        for candidate in (name, wildcard):
            for names in (self._by_explicit_name, self._by_certificate_name):
                if candidate in names:
                    return names[candidate]
        return None


def ensure_self_signed_certificate(directory: str, address: str) -> tuple[str, str]:
    """Returns the paths of a self-signed certificate and key, and creates them if they are missing.

    Raises: UsageError.
    """
    certificate_file, key_file = Path(directory, "apiserver.crt"), Path(directory, "apiserver.key")
    if certificate_file.exists() and key_file.exists():
        return str(certificate_file), str(key_file)
    try:
        Path(directory).mkdir(parents=True, exist_ok=True)
        _create_self_signed_certificate(certificate_file, key_file, address)
    except OSError as error:
        raise UsageError(
            "--tls-cert-file is not set, and a self-signed certificate cannot be written to "
            f"{directory} (--cert-dir): {error.strerror}"
        ) from error
    return str(certificate_file), str(key_file)


def _create_self_signed_certificate(certificate_file: Path, key_file: Path, address: str) -> None:
    key = rsa.generate_private_key(65537, 2048)
    now = datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"{address}@{int(now.timestamp())}")])
    alternate_names: list[x509.GeneralName] = [x509.DNSName(text) for text in _ALTERNATE_NAMES]
    host = socket.gethostname()
    if host:
        alternate_names.append(x509.DNSName(host))
    with contextlib.suppress(ValueError):
        alternate_names.append(x509.IPAddress(ipaddress.ip_address(address)))
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(days=365))
        .add_extension(x509.SubjectAlternativeName(alternate_names), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(key, hashes.SHA256())
    )
    secret = key.private_bytes(
        _PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )
    atomic_write.write(key_file, secret)
    atomic_write.write(certificate_file, certificate.public_bytes(_PEM), mode=0o644)
