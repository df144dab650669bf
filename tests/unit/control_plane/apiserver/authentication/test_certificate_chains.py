"""Client certificates that passed TLS: which chains are trusted, and that no forgery is."""

import asyncio
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from prometheus_client import REGISTRY

from control_plane.api import memo
from control_plane.apiserver.authentication import x509 as client
from control_plane.apiserver.authentication.interface import Credentials, PeerCertificate
from control_plane.lib.tls import chain_verification, client_users
from tests.unit.control_plane.apiserver.authentication.certificate_signers import (
    ADMIN,
    CLIENT,
    DER,
    ROOT,
    SERVER,
    Clock,
    Signer,
    load_ca_bundle,
    x509_name,
)

_CONSTRAINED = x509.NameConstraints([x509.DNSName("example.com")], None)
_UNHEARD_OF = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.99999.1"), b"\x05\x00")
_NO_SIGNING = x509.KeyUsage(True, *(False,) * 8)


def peer_certificate(leaf: x509.Certificate, *chain: Signer) -> PeerCertificate:
    return PeerCertificate(leaf.public_bytes(DER), tuple(signer.der for signer in chain))


def _intermediate_ca(parent: Signer, **options: Any) -> Signer:
    return Signer(x509_name("intermediate"), parent, **options)


def _leaf_signed_by_chain(*chain: Signer) -> PeerCertificate:
    return peer_certificate(chain[0].sign(), *chain)


def _self_signed_certificate() -> PeerCertificate:
    return peer_certificate(Signer(ADMIN, ca=False, usages=(CLIENT,)).certificate)


def _self_signed_with_root_sent() -> PeerCertificate:
    return peer_certificate(Signer(ADMIN, ca=False, usages=(CLIENT,)).certificate, ROOT)


def _tampered_certificate() -> PeerCertificate:
    der = bytearray(ROOT.sign().public_bytes(DER))
    der[-1] ^= 1
    return PeerCertificate(bytes(der))


def _certificate_with_changed_subject() -> PeerCertificate:
    """A genuine certificate whose subject was changed after it was signed."""
    der = ROOT.sign(x509_name("mallory-a-user-01")).public_bytes(DER)
    return PeerCertificate(der.replace(b"mallory-a-user-01", b"kubernetes-admin1"))


def _certificate_signed_by_leaf() -> PeerCertificate:
    """A chain in which one client's key signs another client's certificate."""
    user = Signer(x509_name("user"), ROOT, ca=False, usages=(CLIENT,))
    return peer_certificate(user.sign(), user)


def _cyclic_chain() -> PeerCertificate:
    """Two certificates that sign each other."""
    first = Signer(x509_name("one"))
    second = Signer(x509_name("two"), first)
    cross_signed = Signer(x509_name("one"), second, key=first.key)
    return peer_certificate(second.sign(), second, cross_signed, first, second, cross_signed)


FORGERIES: dict[str, Callable[[], PeerCertificate]] = {
    "self-signed": _self_signed_certificate,
    "self-signed, the true CA sent along": _self_signed_with_root_sent,
    "expired": lambda: peer_certificate(ROOT.sign(lasts=timedelta(seconds=-1))),
    "not valid yet": lambda: peer_certificate(ROOT.sign(begins=timedelta(seconds=1))),
    "for servers": lambda: peer_certificate(ROOT.sign(usages=(SERVER,))),
    "a CA of the same subject with another key": lambda: peer_certificate(Signer(ROOT.name).sign()),
    "the same, sending itself along": lambda: _leaf_signed_by_chain(Signer(ROOT.name)),
    "a stranger's whole chain": lambda: _leaf_signed_by_chain(
        _intermediate_ca(strange := Signer(x509_name("stranger"))), strange
    ),
    "changed signature": _tampered_certificate,
    "changed subject": _certificate_with_changed_subject,
    "signed by a client's key": _certificate_signed_by_leaf,
    "signed by what says nothing of being a CA": lambda: _leaf_signed_by_chain(
        _intermediate_ca(ROOT, ca=None)
    ),
    "intermediate expired": lambda: _leaf_signed_by_chain(
        _intermediate_ca(ROOT, lasts=timedelta(seconds=-1))
    ),
    "intermediate for servers": lambda: _leaf_signed_by_chain(_intermediate_ca(ROOT, usages=(SERVER,))),
    "intermediate may not sign": lambda: _leaf_signed_by_chain(
        _intermediate_ca(ROOT, extensions=((_NO_SIGNING, True),))
    ),
    "path too long": lambda: _leaf_signed_by_chain(
        _intermediate_ca(first := _intermediate_ca(ROOT, path_length=0)), first
    ),
    "intermediate not sent": lambda: peer_certificate(_intermediate_ca(ROOT).sign()),
    "name constraints": lambda: _leaf_signed_by_chain(
        _intermediate_ca(ROOT, extensions=((_CONSTRAINED, False),))
    ),
    "unknown critical extension": lambda: peer_certificate(ROOT.sign(extensions=((_UNHEARD_OF, True),))),
    "a digest that is too weak": lambda: peer_certificate(ROOT.sign(digest=hashes.SHA224())),
    "a short RSA key": lambda: peer_certificate(ROOT.sign(key=rsa.generate_private_key(65537, 1024))),
    "certificates in a circle": _cyclic_chain,
    "no certificate at all": lambda: PeerCertificate(b"\x30\x03\x02\x01\x00"),
    "nothing": lambda: PeerCertificate(b""),
}


@pytest.mark.parametrize("case", FORGERIES)
def test_forged_or_invalid_client_certificate_is_rejected(tmp_path: Path, case: str) -> None:
    ca_bundle = load_ca_bundle(tmp_path, ROOT)
    presented = FORGERIES[case]()
    for _ in range(2):  # once more from what is remembered
        with pytest.raises(ValueError, match=r"."):
            ca_bundle.verify(presented)


@pytest.mark.parametrize(
    "presented",
    [
        pytest.param(lambda: peer_certificate(ROOT.sign()), id="issued by the CA"),
        pytest.param(lambda: peer_certificate(ROOT.sign(usages=())), id="without usages"),
        pytest.param(
            lambda: peer_certificate(ROOT.sign(), Signer(x509_name("other"))),
            id="with another CA sent along",
        ),
        pytest.param(lambda: _leaf_signed_by_chain(_intermediate_ca(ROOT)), id="through an intermediate"),
        pytest.param(
            lambda: PeerCertificate(ROOT.sign().public_bytes(DER), (b"rubbish",)),
            id="with rubbish",
        ),
        pytest.param(
            lambda: _leaf_signed_by_chain(
                _intermediate_ca(first := _intermediate_ca(ROOT, path_length=1)), first
            ),
            id="two",
        ),
    ],
)
def test_valid_chain_yields_common_name_and_organizations(
    tmp_path: Path, presented: Callable[[], PeerCertificate]
) -> None:
    identity = load_ca_bundle(tmp_path, ROOT).verify(presented())
    assert (identity.common_name, identity.organizations) == ("kubernetes-admin", ("system:masters",))


def test_chain_expires_with_its_shortest_lived_certificate(tmp_path: Path) -> None:
    clock = Clock()
    ca_bundle = load_ca_bundle(tmp_path, ROOT, clock=clock)
    presented = _leaf_signed_by_chain(_intermediate_ca(ROOT, lasts=timedelta(hours=1)))
    assert ca_bundle.verify(presented).common_name == "kubernetes-admin"
    clock.now += timedelta(hours=2)
    with pytest.raises(ValueError, match="expired"):
        ca_bundle.verify(presented)


def test_cached_chain_verification_does_not_apply_to_other_chain(tmp_path: Path) -> None:
    ca_bundle = load_ca_bundle(tmp_path, ROOT)
    intermediate = _intermediate_ca(ROOT)
    leaf = intermediate.sign()
    with pytest.raises(ValueError, match="unknown authority"):
        ca_bundle.verify(peer_certificate(leaf))
    assert ca_bundle.verify(peer_certificate(leaf, intermediate)).common_name == "kubernetes-admin"
    with pytest.raises(ValueError, match="unknown authority"):
        ca_bundle.verify(peer_certificate(leaf))


def test_replacing_ca_invalidates_cached_certificates(tmp_path: Path) -> None:
    clock = Clock()
    ca_bundle = load_ca_bundle(tmp_path, ROOT, clock=clock)
    presented = peer_certificate(ROOT.sign())
    ca_bundle.verify(presented)
    successor = Signer(x509_name("kubernetes"))
    load_ca_bundle(tmp_path, successor)
    clock.now += timedelta(seconds=chain_verification.RELOAD_INTERVAL)
    assert ca_bundle.verify(peer_certificate(successor.sign())).common_name == "kubernetes-admin"
    with pytest.raises(ValueError, match="unknown authority"):
        ca_bundle.verify(presented)


def test_client_certificate_expiration_metric_uses_leaf_expiry(tmp_path: Path) -> None:
    """The certificate's own expiry counts, even if its CA expires earlier."""
    clock = Clock()
    authenticator = client.ClientCertificateAuthenticator(load_ca_bundle(tmp_path, ROOT, clock=clock), clock)
    presented = peer_certificate(
        (parent := _intermediate_ca(ROOT, lasts=timedelta(hours=1))).sign(lasts=timedelta(hours=3)), parent
    )

    def bucket_count(seconds: str) -> float:
        name = "apiserver_client_certificate_expiration_seconds_bucket"
        return REGISTRY.get_sample_value(name, {"le": seconds}) or 0.0

    before = bucket_count("7200.0"), bucket_count("21600.0"), bucket_count("+Inf")
    assert asyncio.run(authenticator.authenticate(Credentials(presented, {}, "")))
    after = bucket_count("7200.0"), bucket_count("21600.0"), bucket_count("+Inf")
    assert [now - previous for previous, now in zip(before, after, strict=True)] == [0, 1, 1]


def test_expired_certificates_are_dropped_from_the_cache(tmp_path: Path) -> None:
    clock = Clock()
    cas = load_ca_bundle(tmp_path, ROOT, clock=clock)
    expiring, valid, new = (peer_certificate(ROOT.sign(lasts=timedelta(hours=hours))) for hours in (1, 9, 9))
    cas.verify(expiring)
    cas.verify(valid)
    clock.now += timedelta(hours=2)
    cas.verify(new)
    assert cas._verification_cache.keys() == {valid.fingerprint, new.fingerprint}


def test_clearing_caches_releases_certificate_users(tmp_path: Path) -> None:
    assert client_users.certificate_user(peer_certificate(ROOT.sign()), load_ca_bundle(tmp_path, ROOT))
    memo.clear_all_caches()
    assert client_users._user_from_certificate.cache_info().currsize == 0
