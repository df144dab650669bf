"""The development cluster's CA, certificates and kubeconfigs.

All keys use elliptic curves, because generating one takes only microseconds.
"""

import ipaddress
import socket
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from control_plane.api import certificate_names
from control_plane.lib.files import atomic_write

NAME = "kubeforge-dev"
_PEM = serialization.Encoding.PEM
_LIFETIME = timedelta(days=3650)
_SERVER_NAMES = (
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
    "metrics-server.kube-system.svc",
    "localhost",
    "127.0.0.1",
    "::1",
)


class KeyPairFiles(msgspec.Struct, frozen=True):
    """Paths of a certificate and its key."""

    certificate: Path
    key: Path


class CertificateAuthority:
    """The cluster CA, loaded from ``directory`` or created there."""

    def __init__(self, directory: Path) -> None:
        self._pki_dir = directory
        self.key_pair_files = KeyPairFiles(directory / "ca.crt", directory / "ca.key")
        if self.key_pair_files.certificate.exists():
            key = serialization.load_pem_private_key(self.key_pair_files.key.read_bytes(), None)
            if not isinstance(key, ec.EllipticCurvePrivateKey):
                raise ValueError(f"{self.key_pair_files.key} is not a key that this program created")
            self._private_key = key
            self._certificate = x509.load_pem_x509_certificate(self.key_pair_files.certificate.read_bytes())
            # Releases up to 0.6.0 wrote no key identifier. With the same key, their kubeconfigs stay valid.
            if any(
                extension.oid == x509.SubjectKeyIdentifier.oid for extension in self._certificate.extensions
            ):
                return
        else:
            directory.mkdir(parents=True, exist_ok=True)
            self._private_key = ec.generate_private_key(ec.SECP256R1())
            write_private_file(self.key_pair_files.key, private_key_pem(self._private_key))
        public_key = self._private_key.public_key()
        name = certificate_names.build_subject(NAME)
        self._certificate = (
            _certificate_builder(name, name, public_key)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(_key_usage(signs_certificates=True), critical=True)
            .sign(self._private_key, hashes.SHA256())
        )
        atomic_write.write(self.key_pair_files.certificate, self.certificate_pem, mode=0o644)

    @property
    def certificate_pem(self) -> bytes:
        return self._certificate.public_bytes(_PEM)

    def issue_certificate(
        self, name: str, *groups: str, server: Iterable[str] | None = None
    ) -> tuple[bytes, bytes]:
        """Issues a PEM certificate and key: for a client, or for a server with the SANs in ``server``."""
        key = ec.generate_private_key(ec.SECP256R1())
        usage = ExtendedKeyUsageOID.CLIENT_AUTH if server is None else ExtendedKeyUsageOID.SERVER_AUTH
        # From Python 3.13 on, clients such as urllib3 reject a certificate without it.
        issuer_key = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._private_key.public_key())
        builder = (
            _certificate_builder(_subject(name, groups), self._certificate.subject, key.public_key())
            .add_extension(issuer_key, critical=False)
            .add_extension(_key_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage([usage]), critical=False)
        )
        if server is not None:
            names = x509.SubjectAlternativeName([_general_name(text) for text in dict.fromkeys(server)])
            builder = builder.add_extension(names, critical=False)
        return builder.sign(self._private_key, hashes.SHA256()).public_bytes(_PEM), private_key_pem(key)

    def write_key_pair(self, name: str, *, server: Iterable[str] | None = None) -> KeyPairFiles:
        """Writes a new client certificate, or a local serving certificate with extra SANs."""
        names = None
        if server is not None:
            names = [text for text in (*_SERVER_NAMES, socket.gethostname().lower(), *server) if text]
        certificate, key = self.issue_certificate(name, server=names)
        pair = KeyPairFiles(self._pki_dir / f"{name}.crt", self._pki_dir / f"{name}.key")
        pair.certificate.write_bytes(certificate)
        write_private_file(pair.key, key)
        return pair


def ensure_token_key(directory: Path) -> Path:
    """Returns the path of the ServiceAccount token signing key, creating the key if needed."""
    path = directory / "sa.key"
    if not path.exists():
        write_private_file(path, private_key_pem(ec.generate_private_key(ec.SECP256R1())))
    return path


def build_kubeconfig(server: str, ca: bytes, certificate: bytes, key: bytes, namespace: str = "") -> bytes:
    """Builds a kubeconfig as JSON, which is valid YAML and needs no YAML library."""
    context = {"cluster": NAME, "user": NAME, **({"namespace": namespace} if namespace else {})}
    user = {"client-certificate-data": certificate, "client-key-data": key}  # msgspec writes bytes as base64
    cluster = {"server": server, "certificate-authority-data": ca}
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": NAME, "cluster": cluster}],
        "users": [{"name": NAME, "user": user}],
        "contexts": [{"name": NAME, "context": context}],
        "current-context": NAME,
    }
    return msgspec.json.format(msgspec.json.encode(document), indent=2) + b"\n"


def private_key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Uses the SEC 1 form, because Java's fabric8 client takes every PKCS #8 key for an RSA key."""
    sec1 = serialization.PrivateFormat.TraditionalOpenSSL
    return key.private_bytes(_PEM, sec1, serialization.NoEncryption())


def write_private_file(path: Path, content: bytes) -> None:
    """Atomically writes a file that only this user can read."""
    atomic_write.write(path, content)


def _subject(name: str, groups: Iterable[str]) -> x509.Name:
    group_attributes = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, group) for group in groups]
    return x509.Name([*group_attributes, *certificate_names.build_subject(name)])


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _certificate_builder(
    subject: x509.Name, issuer: x509.Name, public_key: ec.EllipticCurvePublicKey
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + _LIFETIME)
    )


def _general_name(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        return x509.DNSName(text)
