"""CAs and certificate chains for tests of client certificates."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from control_plane.lib.tls import chain_verification

NOW = datetime(2027, 1, 1, tzinfo=UTC)
DER = serialization.Encoding.DER
ADMIN = x509.Name(
    [
        x509.NameAttribute(NameOID.ORGANIZATION_NAME, "system:masters"),
        x509.NameAttribute(NameOID.COMMON_NAME, "kubernetes-admin"),
    ]
)
CLIENT, SERVER = ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH


def x509_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


class Signer:
    """A key with a name, and perhaps a certificate that says it is a CA."""

    def __init__(self, name: x509.Name, above: Signer | None = None, **options: Any) -> None:
        self.name = name
        self.key = options.pop("key", None) or ec.generate_private_key(ec.SECP256R1())
        options.setdefault("ca", True)
        options.setdefault("usages", ())
        self.certificate = (above or self).sign(name, key=self.key, **options)

    @property
    def der(self) -> bytes:
        return self.certificate.public_bytes(DER)

    def sign(
        self,
        subject: x509.Name = ADMIN,
        *,
        key: Any = None,
        ca: bool | None = False,
        path_length: int | None = None,
        usages: tuple[x509.ObjectIdentifier, ...] = (CLIENT,),
        begins: timedelta = timedelta(days=-1),
        lasts: timedelta = timedelta(days=1),
        digest: Any = None,
        extensions: tuple[tuple[x509.ExtensionType, bool], ...] = (),
    ) -> x509.Certificate:
        key = key or ec.generate_private_key(ec.SECP256R1())
        builder = x509.CertificateBuilder().subject_name(subject).issuer_name(self.name)
        builder = builder.public_key(key.public_key()).serial_number(x509.random_serial_number())
        builder = builder.not_valid_before(NOW + begins).not_valid_after(NOW + lasts)
        if ca is not None:
            builder = builder.add_extension(x509.BasicConstraints(ca, path_length if ca else None), True)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), False)
        for extension, critical in extensions:
            builder = builder.add_extension(extension, critical)
        return builder.sign(self.key, digest or hashes.SHA256())


ROOT = Signer(x509_name("kubernetes"))


class Clock:
    def __init__(self) -> None:
        self.now = NOW

    def __call__(self) -> float:
        return self.now.timestamp()


def load_ca_bundle(
    path: Path, *roots: Signer, clock: Clock | None = None
) -> chain_verification.CertificateAuthorities:
    file = path / "ca.crt"
    file.write_bytes(b"".join(root.certificate.public_bytes(serialization.Encoding.PEM) for root in roots))
    return chain_verification.CertificateAuthorities(str(file), clock or Clock())
