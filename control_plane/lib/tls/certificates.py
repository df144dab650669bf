"""Creates X.509 keys, CAs and leaf certificates, and decides when to reissue them.

The admin host issues certificates with it, and the machines renew them. It does no I/O and takes the time as
an argument.

Source: RFC 5280; kubeadm's app/util/pkiutil for the usages each certificate carries.
"""

import datetime
import ipaddress
from typing import Literal

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from control_plane.api import certificate_names

type PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
type Usage = Literal["server", "client"]
CLOCK_SKEW = datetime.timedelta(minutes=5)
_USAGES = {"server": ExtendedKeyUsageOID.SERVER_AUTH, "client": ExtendedKeyUsageOID.CLIENT_AUTH}


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """Who a certificate is for; `sans` are names and addresses, kept in order."""

    common_name: str
    organization: str = ""
    usages: tuple[Usage, ...] = ("client",)
    sans: tuple[str, ...] = ()


class Pair(msgspec.Struct, frozen=True):
    """A certificate and its key, both PEM."""

    certificate: bytes
    key: bytes


class CertificateAuthority(msgspec.Struct, frozen=True):
    """A CA that can sign. During a CA rotation, `pair` also has the other trusted certificates."""

    certificate: x509.Certificate
    key: PrivateKey
    pair: Pair


def generate_key(algorithm: str) -> PrivateKey:
    match algorithm:
        case "ecdsa-p256":
            return ec.generate_private_key(ec.SECP256R1())
        case "ecdsa-p384":
            return ec.generate_private_key(ec.SECP384R1())
        case _:
            return rsa.generate_private_key(
                public_exponent=65537, key_size=int(algorithm.removeprefix("rsa-"))
            )


def algorithm_of(key: object) -> str:
    """Return the setting's name for a key's kind and size."""
    if isinstance(key, (ec.EllipticCurvePrivateKey, ec.EllipticCurvePublicKey)):
        return f"ecdsa-p{key.curve.key_size}"
    if isinstance(key, (rsa.RSAPrivateKey, rsa.RSAPublicKey)):
        return f"rsa-{key.key_size}"
    return type(key).__name__


def key_pem(key: PrivateKey) -> bytes:
    """SEC1 or PKCS#1, the forms that kubeadm writes."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )


def public_key_pem(key: PrivateKey) -> bytes:
    return key.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def load_key(pem: bytes) -> PrivateKey:
    """Loads a PEM private key.

    Raises: ValueError for anything but an EC or RSA key.
    """
    key = serialization.load_pem_private_key(pem, password=None)
    if not isinstance(key, (ec.EllipticCurvePrivateKey, rsa.RSAPrivateKey)):
        raise ValueError(f"keys of type {type(key).__name__} are not supported")
    return key


def is_key_of(pem: bytes, certificate: x509.Certificate) -> bool:
    """Returns whether a private key from an untrusted source belongs to a certificate.

    ``load_key`` tests an RSA key's primes, which takes minutes for a key of a few kilobytes.

    Raises: ValueError, TypeError, UnsupportedAlgorithm.
    """
    key = serialization.load_pem_private_key(pem, password=None, unsafe_skip_rsa_key_validation=True)
    if isinstance(key, rsa.RSAPrivateKey):
        numbers = key.private_numbers()
        # The public part is no proof, because anybody can copy it from the certificate.
        if min(numbers.p, numbers.q) <= 1 or numbers.p * numbers.q != numbers.public_numbers.n:
            return False
    elif not isinstance(key, ec.EllipticCurvePrivateKey):
        return False
    return key.public_key() == certificate.public_key()


def authority_key_identifier(ca: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(_key_identifier(ca))


def _key_identifier(ca: x509.Certificate) -> x509.SubjectKeyIdentifier:
    """Tools derive a CA's identifier in different ways, and OpenSSL rejects a certificate with another."""
    try:
        return certificate_names.extension_value(ca, x509.SubjectKeyIdentifier)
    except x509.ExtensionNotFound:
        return x509.SubjectKeyIdentifier.from_public_key(ca.public_key())


def create_ca(
    common_name: str, algorithm: str, lifetime: datetime.timedelta, now: datetime.datetime
) -> CertificateAuthority:
    key = generate_key(algorithm)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    certificate = (
        _ca_certificate_builder(name, key.public_key(), name, now - CLOCK_SKEW, now + lifetime)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(common_name)]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pair = Pair(certificate.public_bytes(serialization.Encoding.PEM), key_pem(key))
    return CertificateAuthority(certificate, key, pair)


def load_ca(pair: Pair) -> CertificateAuthority:
    """Loads a CA, using the certificate in the bundle that matches the key.

    Raises: ValueError if the pair is invalid or does not match.
    """
    key = load_key(pair.key)
    for certificate in x509.load_pem_x509_certificates(pair.certificate):
        if certificate.public_key() == key.public_key():
            return CertificateAuthority(certificate, key, pair)
    raise ValueError("the CA's certificate and key do not match")


def extend_ca(
    ca: CertificateAuthority, lifetime: datetime.timedelta, now: datetime.datetime
) -> CertificateAuthority:
    """Signs a self-signed CA again, so that it is also valid from `now` for `lifetime`.

    It keeps its key, name and extensions, so everything that it has signed still verifies.
    """
    old = ca.certificate
    builder = (
        x509.CertificateBuilder()
        .subject_name(old.subject)
        .issuer_name(old.issuer)
        .public_key(ca.key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now - CLOCK_SKEW, old.not_valid_before_utc))
        .not_valid_after(max(now + lifetime, old.not_valid_after_utc))
    )
    for extension in certificate_names.extensions_of(old):
        # That one can name the old serial number.
        if not isinstance(extension.value, x509.AuthorityKeyIdentifier):
            builder = builder.add_extension(extension.value, extension.critical)
    new = builder.sign(ca.key, hashes.SHA256())
    bundle = b"".join(
        (new if certificate == old else certificate).public_bytes(serialization.Encoding.PEM)
        for certificate in x509.load_pem_x509_certificates(ca.pair.certificate)
    )
    return CertificateAuthority(new, ca.key, Pair(bundle, ca.pair.key))


def cross_sign(new: x509.Certificate, old: CertificateAuthority) -> bytes:
    """Cross-signs the `new` CA, so that clients that trust only the `old` one accept it. Returns PEM.

    Source: RFC 4210, section 4.4, "new with old".
    """
    not_before = max(new.not_valid_before_utc, old.certificate.not_valid_before_utc)
    end = min(new.not_valid_after_utc, old.certificate.not_valid_after_utc)
    issuer = authority_key_identifier(old.certificate)
    return (
        _ca_certificate_builder(new.subject, new.public_key(), old.certificate.subject, not_before, end)
        .add_extension(_key_identifier(new), critical=False)
        .add_extension(issuer, critical=False)
        .sign(old.key, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
    )


def _ca_certificate_builder(
    name: x509.Name,
    key: CertificatePublicKeyTypes,
    issuer: x509.Name,
    not_before: datetime.datetime,
    end: datetime.datetime,
) -> x509.CertificateBuilder:
    """Returns a builder with the fields that all CA certificates share."""
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(not_before)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_key_usage(sign_certificates=True), critical=True)
    )


def issue_key_pair(
    subject: Subject,
    ca: CertificateAuthority,
    algorithm: str,
    lifetime: datetime.timedelta,
    now: datetime.datetime,
) -> Pair:
    """Make a key and have `ca` certify it."""
    key = generate_key(algorithm)
    return Pair(sign_certificate(subject, key.public_key(), ca, lifetime, now), key_pem(key))


def sign_certificate(
    subject: Subject,
    key: ec.EllipticCurvePublicKey | rsa.RSAPublicKey,
    ca: CertificateAuthority,
    lifetime: datetime.timedelta,
    now: datetime.datetime,
) -> bytes:
    """Return a certificate, which never outlives its CA."""
    builder = (
        x509.CertificateBuilder()
        .subject_name(certificate_names.build_subject(subject.common_name, subject.organization))
        .issuer_name(ca.certificate.subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(max(now - CLOCK_SKEW, ca.certificate.not_valid_before_utc))
        .not_valid_after(min(now + lifetime, ca.certificate.not_valid_after_utc))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(sign_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([_USAGES[usage] for usage in subject.usages]), critical=False)
        .add_extension(authority_key_identifier(ca.certificate), critical=False)
    )
    if subject.sans:
        builder = builder.add_extension(_alternative_names(subject), critical=False)
    return builder.sign(ca.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def reissue_reason(
    pair: Pair | None,
    subject: Subject,
    ca: CertificateAuthority,
    now: datetime.datetime,
    *,
    algorithm: str,
    renew_before: datetime.timedelta,
) -> str:
    """Returns why `pair` must be issued or reissued, or an empty string."""
    if pair is None:
        return "missing"
    try:
        certificate = x509.load_pem_x509_certificate(pair.certificate)
        key = load_key(pair.key)
    except ValueError:
        return "unreadable"
    if certificate.public_key() != key.public_key():
        return "certificate and key do not match"
    if not is_issued_by(certificate, ca.certificate):
        return "signed by another CA"
    if algorithm_of(key) != algorithm:
        return f"key is {algorithm_of(key)}, but should be {algorithm}"
    if subject_of(certificate) != msgspec.structs.replace(subject, sans=tuple(sorted(subject.sans))):
        return "names, addresses or usages changed"
    end = min(now + renew_before, ca.certificate.not_valid_after_utc)
    if certificate.not_valid_after_utc < end:
        return f"expires {certificate.not_valid_after_utc:%Y-%m-%d}"
    if certificate.not_valid_before_utc > now + CLOCK_SKEW:
        return f"is not valid before {certificate.not_valid_before_utc:%Y-%m-%d}"
    return ""


def is_valid_at(certificate: x509.Certificate, now: datetime.datetime) -> bool:
    return certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc


def is_issued_by(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(ca)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def create_csr(subject: Subject, key: PrivateKey) -> bytes:
    """Returns a PEM CSR. The usages are passed to the signer separately."""
    name = certificate_names.build_subject(subject.common_name, subject.organization)
    builder = x509.CertificateSigningRequestBuilder().subject_name(name)
    if subject.sans:
        builder = builder.add_extension(_alternative_names(subject), critical=False)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def subject_of(certificate: x509.Certificate) -> Subject:
    """Return whom a certificate is for, its names sorted."""

    def attribute(oid: x509.ObjectIdentifier) -> str:
        attributes = certificate.subject.get_attributes_for_oid(oid)
        return str(attributes[0].value) if attributes else ""

    sans: list[str] = []
    usages: list[Usage] = []
    for extension in certificate_names.extensions_of(certificate):
        value = extension.value
        if isinstance(value, x509.SubjectAlternativeName):
            sans += [str(name.value) for name in value]
        elif isinstance(value, x509.ExtendedKeyUsage):
            usages += [usage for oid in value for usage in ("server", "client") if _USAGES[usage] == oid]
    return Subject(
        common_name=attribute(NameOID.COMMON_NAME),
        organization=attribute(NameOID.ORGANIZATION_NAME),
        usages=tuple(usages),
        sans=tuple(sorted(sans)),
    )


def _alternative_names(subject: Subject) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName([_general_name(san) for san in subject.sans])


def _general_name(san: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(san))
    except ValueError:
        return x509.DNSName(san)


def _key_usage(*, sign_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_encipherment=True,
        key_cert_sign=sign_certificates,
        content_commitment=False,
        data_encipherment=False,
        key_agreement=False,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )
