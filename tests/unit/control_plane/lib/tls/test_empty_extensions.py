"""Go and our earlier releases accept an empty list of SANs or policies, and cryptography does not."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from control_plane.api import certificate_names
from control_plane.controller_manager.access import csr_rules
from control_plane.lib.gateway import certificate_validation
from control_plane.lib.tls import chain_verification
from control_plane.lib.tls.peer_certificate import PeerCertificate
from tests.support import certs

CA_KEY = certs.new_key()
NO_SANS = x509.UnrecognizedExtension(x509.OID_SUBJECT_ALTERNATIVE_NAME, b"\x30\x00")
NO_POLICIES = x509.UnrecognizedExtension(x509.OID_CERTIFICATE_POLICIES, b"\x30\x00")
NO_ISSUER_NAMES = x509.UnrecognizedExtension(x509.OID_ISSUER_ALTERNATIVE_NAME, b"\x30\x00")
EMPTY = [(NO_SANS, False), (NO_POLICIES, False), (NO_ISSUER_NAMES, False)]


def verify(extensions, **options):
    ca = certs.certificate("ca", CA_KEY, ca=True, extensions=EMPTY)
    key = certs.new_key().public_key()
    leaf = certs.certificate("alice", CA_KEY, issuer="ca", public_key=key, extensions=extensions, **options)
    presented = PeerCertificate(leaf.public_bytes(serialization.Encoding.DER), ())
    return chain_verification.CertificateAuthorities("", pem=certs.pem(ca)).verify(presented)


def test_a_client_certificate_with_empty_lists_is_trusted():
    assert "alice" in repr(verify(EMPTY))


def test_the_other_extensions_of_such_a_certificate_still_count():
    with pytest.raises(ValueError, match="incompatible key usage"):
        verify(EMPTY, usages=[x509.OID_SERVER_AUTH])


def test_an_empty_list_of_sans_must_not_be_critical_as_in_go():
    with pytest.raises(ValueError, match="unhandled critical extension"):
        verify([(NO_SANS, True)])


def test_a_malformed_list_of_sans_is_still_rejected():
    with pytest.raises(ValueError, match="asn1"):
        verify([(x509.UnrecognizedExtension(NO_SANS.oid, b"\x30\x01"), False), (NO_POLICIES, False)])


def test_a_signing_request_with_an_empty_list_has_no_sans():
    builder = x509.CertificateSigningRequestBuilder(certificate_names.build_subject("alice"))
    signed = builder.add_extension(NO_SANS, critical=False).sign(certs.new_key(), hashes.SHA256())
    request = certificate_names.parse_csr({"request": certs.base64_pem(signed)})
    assert request.is_signature_valid
    assert csr_rules.requested_sans(request) is None


def test_the_gateway_knows_the_host_of_such_a_certificate():
    certificate = certs.certificate("shop.example.com", CA_KEY, extensions=EMPTY)
    assert certificate_validation.certificate_host_names(certs.pem(certificate)) == ("shop.example.com",)
