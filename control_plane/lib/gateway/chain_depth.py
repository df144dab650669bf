"""Limits the length of the certificate chains that a CA bundle accepts.

HAProxy has no option for that. But OpenSSL enforces the path length constraint of a trusted root, and does
not check that root's own signature. So the gateway's private copy of each root gets the limit as its
constraint.

Source: RFC 5280, 4.2.1.9; OpenSSL's SSL_CTX_set_verify_depth, which NGINX calls.
"""

import functools

lazy from cryptography import exceptions, x509
lazy from cryptography.hazmat.primitives import hashes, serialization
lazy from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from control_plane.lib.gateway.certificate_validation import InvalidCertificate


def limit(bundle: bytes, depth: int | None) -> bytes:
    """Returns a valid bundle that accepts at most ``depth`` intermediate CAs. Raises: InvalidCertificate."""
    return bundle if depth is None else _limit_bundle(bundle, depth)


@functools.lru_cache(maxsize=1024)
def _limit_bundle(bundle: bytes, depth: int) -> bytes:
    try:
        certificates = [_limit_root(item, depth) for item in x509.load_pem_x509_certificates(bundle)]
    except (
        ValueError,
        TypeError,
        exceptions.UnsupportedAlgorithm,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ) as error:
        raise InvalidCertificate(f"a verify-depth cannot be enforced with its ca.crt: {error}") from error
    return b"".join(item.public_bytes(serialization.Encoding.PEM) for item in certificates)


def _limit_root(root: x509.Certificate, depth: int) -> x509.Certificate:
    if root.subject != root.issuer:  # A chain cannot end here.
        return root
    extensions = []
    for extension in root.extensions:
        if not isinstance(value := extension.value, x509.BasicConstraints):
            extensions.append(extension)
        elif not value.ca or (value.path_length is not None and value.path_length <= depth):
            return root
    public_key = root.public_key()
    if not isinstance(public_key, rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey):
        raise TypeError("the key is not RSA, ECDSA or Ed25519")
    builder = x509.CertificateBuilder(
        root.issuer,
        root.subject,
        public_key,
        root.serial_number,
        root.not_valid_before_utc.replace(tzinfo=None),
        root.not_valid_after_utc.replace(tzinfo=None),
        extensions,
    ).add_extension(x509.BasicConstraints(True, depth), critical=True)
    # OpenSSL recognizes a root only if the algorithm of its signature fits its key.
    if isinstance(public_key, ed25519.Ed25519PublicKey):
        return builder.sign(_throwaway_key("ed25519"), None)
    algorithm = "rsa" if isinstance(public_key, rsa.RSAPublicKey) else "ecdsa"
    return builder.sign(_throwaway_key(algorithm), hashes.SHA256())


@functools.cache
def _throwaway_key(
    algorithm: str,
) -> rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey:
    if algorithm == "rsa":
        return rsa.generate_private_key(65537, 2048)
    return (
        ec.generate_private_key(ec.SECP256R1())
        if algorithm == "ecdsa"
        else ed25519.Ed25519PrivateKey.generate()
    )
