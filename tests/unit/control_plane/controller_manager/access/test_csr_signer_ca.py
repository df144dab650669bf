"""The CSR signer uses CAs that other tools have created, and follows changes of their files."""

import base64
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from control_plane.api.resources import CERTIFICATE_SIGNING_REQUESTS
from control_plane.controller_manager.access import csr_signer
from control_plane.lib.tls import certificates
from tests.unit.control_plane.controller_manager.signing_requests import csr
from tests.unit.control_plane.controller_manager.world import World

NOW = datetime(2026, 1, 1, tzinfo=UTC)
LIFETIME = timedelta(days=36500)


@pytest.mark.parametrize("identifier", [b"any twenty bytes....", None])
def test_signed_certificate_names_the_key_identifier_that_its_ca_has(identifier):
    """OpenSSL finds no issuer otherwise. Go 1.25 derives the identifier with SHA-256 instead of SHA-1."""
    key, name = certificates.generate_key("ecdsa-p256"), x509.Name.from_rfc4514_string("CN=ca")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, NOW, NOW + LIFETIME)
    if identifier:
        builder = builder.add_extension(x509.SubjectKeyIdentifier(identifier), critical=False)
    pem = csr_signer.sign_csr(csr("client auth"), builder.sign(key, hashes.SHA256()), key, NOW, 3600)
    extensions = x509.load_pem_x509_certificate(pem).extensions
    expected = identifier or x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest
    assert extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier == expected


async def test_signer_uses_a_replaced_ca_once_both_of_its_files_match(tmp_path):
    certificate_file, key_file = tmp_path / "ca.crt", tmp_path / "ca.key"
    old, new = (certificates.create_ca(name, "ecdsa-p256", LIFETIME, NOW).pair for name in ("old", "new"))
    certificate_file.write_bytes(old.certificate)
    key_file.write_bytes(old.key)
    world = World(cluster_signing_cert_file=str(certificate_file), cluster_signing_key_file=str(key_file))

    async def issuer(name):
        spec = {**csr("client auth")["spec"], "signerName": csr_signer.CLIENT}
        status = {"conditions": [{"type": "Approved", "status": "True"}]}
        world.store(
            CERTIFICATE_SIGNING_REQUESTS, {"metadata": {"name": name}, "spec": spec, "status": status}
        )
        await world.clock.advance(0)
        pem = base64.b64decode(world.find(CERTIFICATE_SIGNING_REQUESTS, name, "")["status"]["certificate"])
        return x509.load_pem_x509_certificate(pem).issuer.rfc4514_string()

    async with world.running(csr_signer.CsrSigner):
        certificate_file.write_bytes(new.certificate)
        assert await issuer("first") == "CN=old"
        key_file.write_bytes(new.key)
        assert await issuer("second") == "CN=new"
