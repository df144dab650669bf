"""Builds CertificateSigningRequests."""

from cryptography import x509

from control_plane.api.meta import Object
from tests.support import certs


def csr(*usages: str, names: tuple[x509.GeneralName, ...] = ()) -> Object:
    subject = x509.Name.from_rfc4514_string("CN=system:node:n,O=system:nodes")
    request = certs.signing_request(subject, sans=names)
    return {"spec": {"request": certs.base64_pem(request), "usages": list(usages)}}
