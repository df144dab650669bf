"""Builds CertificateSigningRequests."""

from __future__ import annotations

import base64

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from control_plane.api.meta import Object


def csr(*usages: str, names: tuple[x509.GeneralName, ...] = ()) -> Object:
    subject = x509.Name.from_rfc4514_string("CN=system:node:n,O=system:nodes")
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    request = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    pem = base64.b64encode(request.public_bytes(serialization.Encoding.PEM)).decode()
    return {"spec": {"request": pem, "usages": list(usages)}}
