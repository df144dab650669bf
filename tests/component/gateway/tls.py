"""Certificates, Secrets and TLS clients for tests of Ingresses."""

import base64
import datetime
import ssl

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from control_plane.lib.tls import certificates
from tests.support.gateways import create_ca

OURS, THEIRS = create_ca("ours"), create_ca("theirs")
NOW, DAY = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)


def issue_certificate(name, issuer, algorithm="ecdsa-p256", **subject):
    return certificates.issue_key_pair(
        certificates.Subject(common_name=name, **subject), issuer, algorithm, DAY, NOW
    )


def ca_secret(ca, revoked=None):
    data = {"ca.crt": ca.pair.certificate}
    if revoked:
        key = serialization.load_pem_private_key(ca.pair.key, None)
        serial = x509.load_pem_x509_certificate(revoked.certificate).serial_number
        entry = x509.RevokedCertificateBuilder(serial, NOW - DAY).build()
        issuer = x509.load_pem_x509_certificate(ca.pair.certificate).subject
        builder = x509.CertificateRevocationListBuilder(issuer, NOW - DAY, NOW + DAY, [], [entry])
        crl = builder.sign(key, hashes.SHA256())
        # The same CA, without the key usage that forbids signing CRLs.
        unrestricted = x509.CertificateBuilder(issuer, issuer, key.public_key(), 1, NOW - DAY, NOW + DAY)
        unrestricted = unrestricted.add_extension(x509.BasicConstraints(True, None), critical=True)
        data["ca.crt"] = unrestricted.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        data["ca.crl"] = crl.public_bytes(serialization.Encoding.PEM)
    return {"data": {key: base64.b64encode(value).decode() for key, value in data.items()}}


def client_tls_context(directory, pair=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if pair:
        (directory / "client.pem").write_bytes(pair.certificate + pair.key)
        context.load_cert_chain(directory / "client.pem")
    return context


def request_outcome(proxy, host, context, **headers):
    try:
        return proxy.pod("/", host, port=443, context=context, **headers)
    except ssl.SSLError, ConnectionError:
        return "no handshake"


def with_tls(item, secret_name, *hosts):
    item["spec"]["tls"] = [{"hosts": list(hosts), "secretName": secret_name}]
    return item
