"""The CAs that KubeForge's programs trust besides the system's: the key `trusted_cas`."""

import re

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

_BLOCK = re.compile(r"-----BEGIN ([^-]*)-----")


def to_pem(text: str) -> str:
    """Return the certificates without the text around them.

    Raises: ValueError with the cause, which never quotes the text.
    """
    kinds = _BLOCK.findall(text)
    if not kinds:
        raise ValueError("expected certificates in PEM, such as \"{{ lookup('file', 'company-ca.crt') }}\"")
    if any("PRIVATE KEY" in kind for kind in kinds):
        raise ValueError("contains a private key, which every machine would get; keep only the certificates")
    try:
        certificates = x509.load_pem_x509_certificates(text.encode())
    except ValueError:
        certificates = []
    if not len(certificates) == len(kinds) == text.count("-----END "):
        raise ValueError(
            "has a block that is incomplete or not a certificate; write each one with: openssl x509 -in FILE"
        )
    return "".join(certificate.public_bytes(Encoding.PEM).decode() for certificate in certificates)
