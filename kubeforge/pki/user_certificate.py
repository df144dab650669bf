"""Issues a user's client certificate, whose subject has an organization for each group. No I/O."""

import datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from control_plane.api import certificate_names
from control_plane.lib.tls import certificates


def issue(
    ca: certificates.CertificateAuthority,
    user: str,
    groups: tuple[str, ...],
    now: datetime.datetime,
    expires: datetime.datetime,
) -> certificates.Pair:
    """Raises: ValueError if the CA expires before the certificate would."""
    if expires > ca.certificate.not_valid_after_utc:
        raise ValueError(
            f"the CA expires on {ca.certificate.not_valid_after_utc:%Y-%m-%d}; choose a shorter time"
        )
    key = certificates.generate_key("ecdsa-p256")
    organizations = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, group) for group in groups]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([*organizations, *certificate_names.build_subject(user)]))
        .issuer_name(ca.certificate.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(max(now - certificates.CLOCK_SKEW, ca.certificate.not_valid_before_utc))
        .not_valid_after(expires)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .add_extension(certificates.authority_key_identifier(ca.certificate), critical=False)
        .sign(ca.key, hashes.SHA256())
    )
    return certificates.Pair(certificate.public_bytes(serialization.Encoding.PEM), certificates.key_pem(key))
