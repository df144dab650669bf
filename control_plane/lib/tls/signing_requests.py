"""Verifies the signature of a certificate signing request as Go's crypto/x509 does."""

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa


def has_valid_signature(request: x509.CertificateSigningRequest) -> bool:
    """SHA-1 is accepted: the signature only proves that the requester has the key."""
    try:
        if request.is_signature_valid:
            return True
        key, signature, signed_bytes = request.public_key(), request.signature, request.tbs_certrequest_bytes
        algorithm = request.signature_hash_algorithm
        if isinstance(algorithm, hashes.SHA1) and isinstance(key, rsa.RSAPublicKey):
            key.verify(signature, signed_bytes, padding.PKCS1v15(), algorithm)
        elif isinstance(algorithm, hashes.SHA1) and isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(signature, signed_bytes, ec.ECDSA(algorithm))
        else:
            return False
    except InvalidSignature, UnsupportedAlgorithm:
        return False
    return True
