"""Compares our path validation with ``cryptography``'s verifier on generated chains."""

import random
from collections import Counter
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.x509 import verification
from cryptography.x509.oid import ExtendedKeyUsageOID

from control_plane.api import certificate_names
from control_plane.lib.tls.peer_certificate import PeerCertificate
from tests.unit.control_plane.apiserver.authentication.certificate_signers import (
    ADMIN,
    CLIENT,
    DER,
    NOW,
    ROOT,
    SERVER,
    Signer,
    load_ca_bundle,
)

_UNKNOWN = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.99999.1"), b"\x05\x00")
_SIGNING = x509.KeyUsage(True, False, False, False, False, True, False, False, False)
_NOT_SIGNING = x509.KeyUsage(True, *(False,) * 8)
#: Changes to one certificate of a chain. Some are harmless, depending on its position.
_VARIATIONS: tuple[dict[str, Any], ...] = (
    {"lasts": timedelta(seconds=-1)},
    {"lasts": timedelta(0)},
    {"begins": timedelta(seconds=1)},
    {"begins": timedelta(0)},
    {"ca": True},
    {"ca": False},
    {"ca": None},
    {"path_length": 0},
    {"path_length": 1},
    {"usages": ()},
    {"usages": (SERVER,)},
    {"usages": (SERVER, CLIENT)},
    {"usages": (ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE,)},
    {"extensions": ((_UNKNOWN, True),)},
    {"extensions": ((_UNKNOWN, False),)},
    {"extensions": ((_SIGNING, True),)},
    {"extensions": ((_NOT_SIGNING, True),)},
    {"digest": hashes.SHA384()},
    {"digest": hashes.SHA224()},
)


def _require_client_auth_usage(
    policy: object, certificate: object, usages: x509.ExtendedKeyUsage | None
) -> None:
    if usages is not None and not {CLIENT, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE} & set(usages):
        raise ValueError("not for clients")


def _require_cert_sign_usage(policy: object, certificate: object, usage: x509.KeyUsage | None) -> None:
    if usage is not None and not usage.key_cert_sign:
        raise ValueError("may not sign")


def is_accepted_by_library(
    root: x509.Certificate, leaf: x509.Certificate, intermediates: list[x509.Certificate]
) -> bool:
    """The library's verdict, with the Web PKI's extension rules relaxed to those of Go's crypto/x509."""
    agnostic = verification.Criticality.AGNOSTIC
    common = verification.ExtensionPolicy.permit_all().may_be_present(
        x509.ExtendedKeyUsage, agnostic, _require_client_auth_usage
    )
    for_cas = common.require_present(x509.BasicConstraints, agnostic, None).may_be_present(
        x509.KeyUsage, agnostic, _require_cert_sign_usage
    )
    for_leaves = common.may_be_present(x509.BasicConstraints, agnostic, None).may_be_present(
        x509.KeyUsage, agnostic, None
    )
    builder = verification.PolicyBuilder().store(verification.Store([root])).time(NOW)
    try:
        builder.extension_policies(ca_policy=for_cas, ee_policy=for_leaves).build_client_verifier().verify(
            leaf, intermediates
        )
    except verification.VerificationError:
        return False
    return True


def is_accepted_by_our_verifier(
    directory: Path, root: Signer, leaf: x509.Certificate, intermediates: list[x509.Certificate]
) -> bool:
    presented = PeerCertificate(
        leaf.public_bytes(DER), tuple(certificate.public_bytes(DER) for certificate in intermediates)
    )
    try:
        load_ca_bundle(directory, root).verify(presented)
    except ValueError:
        return False
    return True


def generate_chain(rng: random.Random) -> tuple[Signer, x509.Certificate, list[x509.Certificate]]:
    """A root, a leaf and what the client sends: a chain that may be incomplete, forged or shuffled."""

    def options() -> dict[str, Any]:
        signer_options = {"key": ec.derive_private_key(rng.getrandbits(200) + 1, ec.SECP256R1())}
        return signer_options | (rng.choice(_VARIATIONS) if rng.random() < 0.4 else {})

    root = issuer = Signer(certificate_names.build_subject("root"), **options())
    intermediates = [root.certificate] if rng.random() < 0.3 else []
    for depth in range(rng.randrange(4) + 1):
        if rng.random() < 0.1:  # an impostor with the issuer's name
            issuer = Signer(issuer.name, **options())
            intermediates.append(issuer.certificate)
        if not depth:
            continue
        name = certificate_names.build_subject(f"intermediate-{depth}")
        parent, issuer = issuer, Signer(name, issuer, **options())
        if rng.random() < 0.9:
            intermediates.append(issuer.certificate)
        if rng.random() < 0.2:  # a second certificate for the same CA, as during a rotation
            intermediates.append(
                Signer(name, rng.choice((root, parent)), **options() | {"key": issuer.key}).certificate
            )
    rng.shuffle(intermediates)
    return root, issuer.sign(**options()), intermediates


def test_chain_validation_agrees_with_cryptography_verifier(tmp_path: Path) -> None:
    verdicts: Counter[bool] = Counter()
    for seed in range(600):
        root, leaf, intermediates = generate_chain(random.Random(seed))
        accepted = is_accepted_by_our_verifier(tmp_path, root, leaf, intermediates)
        assert accepted == is_accepted_by_library(root.certificate, leaf, intermediates), f"seed {seed}"
        verdicts[accepted] += 1
    assert min(verdicts[True], verdicts[False]) > 150


def _encode_der(tag: int, content: bytes) -> bytes:
    size = len(content)
    length = (
        bytes((size,))
        if size < 128
        else b"\x81" + size.to_bytes()
        if size < 256
        else b"\x82" + size.to_bytes(2)
    )
    return bytes((tag,)) + length + content


def _x509_v1_certificate() -> tuple[Signer, x509.Certificate]:
    """What ``openssl x509 -req`` issued before OpenSSL 3.2: no version field and no extensions."""
    signed = ROOT.sign(ca=None, usages=()).tbs_certificate_bytes
    version = bytes.fromhex("a003020102")
    signed = _encode_der(0x30, signed.partition(version)[2])
    ecdsa_with_sha256 = bytes.fromhex("300a06082a8648ce3d040302")
    signature = _encode_der(0x03, b"\0" + ROOT.key.sign(signed, ec.ECDSA(hashes.SHA256())))
    return ROOT, x509.load_der_x509_certificate(_encode_der(0x30, signed + ecdsa_with_sha256 + signature))


def _ed25519_certificate() -> tuple[Signer, x509.Certificate]:
    key, name = ed25519.Ed25519PrivateKey.generate(), certificate_names.build_subject("root")
    root = Signer(name, ROOT, key=key)
    builder = x509.CertificateBuilder().issuer_name(name).subject_name(ADMIN).public_key(key.public_key())
    builder = builder.serial_number(1).not_valid_before(NOW).not_valid_after(NOW + timedelta(days=1))
    return root, builder.sign(key, None)


@pytest.mark.parametrize("make", [_x509_v1_certificate, _ed25519_certificate])
def test_cryptography_verifier_rejects_certificates_that_upstream_accepts(tmp_path: Path, make: Any) -> None:
    """This is why our validation stays. Once this test fails, the library can replace it."""
    root, leaf = make()
    assert is_accepted_by_our_verifier(tmp_path, root, leaf, [])
    assert not is_accepted_by_library(root.certificate, leaf, [])
