"""Verifies that a client certificate chains to a CA in a bundle.

Every component does this for each request, because a connection or a resumed TLS session can outlive a
certificate or its CA. For the API server it is the only verification: its TLS accepts any certificate whose
key the client holds. A chain leads from the leaf through the intermediates that the client sent to a
certificate in the bundle. Every link is checked for issuer, signature, validity period, CA constraints, path
length and usage. A constraint that is not checked here (name constraints, unknown critical extensions) makes
the certificate invalid, even if it is the CA's.

``cryptography``'s verifier is not used because it follows the Web PKI profile and rejects client certificates
that upstream accepts: X.509 version 1, which ``openssl x509 -req`` issued before OpenSSL 3.2, and Ed25519
signatures. test_certificate_verifiers.py compares the two on generated chains.

Results are cached by fingerprint, so a large certificate costs only its hash. The cache is cleared when the
bundle's file changes.

Source: RFC 5280 section 6, k8s.io/apiserver/pkg/authentication/request/x509 (DefaultVerifyOptions),
pkg/server/dynamiccertificates, crypto/x509 verify.go.
"""

import hashlib
import math
import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID, ObjectIdentifier

from control_plane.api import certificate_names, certificate_subjects
from control_plane.lib.tls.peer_certificate import PeerCertificate

#: Subject attribute that carries a user's UID.
UID_OID = ObjectIdentifier(certificate_subjects.UID)
#: Each of 5,000 nodes has up to six certificates. With a smaller cache, every request would verify
#: signatures.
CACHE_SIZE = 32_768
#: The interval in seconds for checking a CA file for changes.
RELOAD_INTERVAL = 60.0
#: The minimum interval in seconds for dropping expired certificates from the cache.
_PRUNE_INTERVAL = 3600.0
#: These limits bound the work that an unauthenticated client can cause.
MAX_DEPTH = 8
MAX_INTERMEDIATES = 16
MIN_RSA_BITS = 2048

_USAGES = (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE)
#: The accepted digests. Ed25519 and Ed448 have theirs built in (``None``).
_DIGESTS = (hashes.SHA256, hashes.SHA384, hashes.SHA512)
#: Critical extensions that are checked here or say nothing about clients.
_HANDLED_EXTENSIONS = frozenset(
    (
        ExtensionOID.BASIC_CONSTRAINTS,
        ExtensionOID.KEY_USAGE,
        ExtensionOID.EXTENDED_KEY_USAGE,
        ExtensionOID.SUBJECT_ALTERNATIVE_NAME,
        ExtensionOID.SUBJECT_KEY_IDENTIFIER,
        ExtensionOID.AUTHORITY_KEY_IDENTIFIER,
    )
)
_UNKNOWN_AUTHORITY_MESSAGE = "x509: certificate signed by unknown authority"
_EXPIRED_MESSAGE = "x509: certificate has expired or is not yet valid"


class ClientCertificate(msgspec.Struct, frozen=True):
    """The contents of a verified client certificate.

    Times are POSIX seconds. ``not_before`` and ``not_after`` cover the whole chain, and ``starts`` and
    ``expires`` are the leaf's.
    """

    common_name: str
    organizations: tuple[str, ...]
    uid: str
    not_before: float
    not_after: float
    expires: float
    sha256: str
    starts: float = 0.0


def _parse_certificate(der: bytes) -> x509.Certificate:
    """Parses an untrusted certificate.

    Raises: ValueError for any malformed input.
    """
    try:
        certificate = x509.load_der_x509_certificate(der)
        # These fields are parsed lazily, so read them now to catch errors.
        _ = certificate_names.extensions_of(certificate), certificate.subject, certificate.issuer
        _ = certificate.signature_algorithm_oid, certificate.public_key()
    except ValueError:
        raise
    except Exception as error:
        raise ValueError(f"x509: malformed certificate: {error}") from error
    return certificate


def _check_chain_certificate(certificate: x509.Certificate, now: float) -> None:
    """Checks the validity period, key size and extensions of a certificate in the chain.

    Raises: ValueError.
    """
    if not certificate.not_valid_before_utc.timestamp() <= now <= certificate.not_valid_after_utc.timestamp():
        raise ValueError(_EXPIRED_MESSAGE)
    key = certificate.public_key()
    if isinstance(key, rsa.RSAPublicKey) and key.key_size < MIN_RSA_BITS:
        raise ValueError(f"x509: RSA keys of less than {MIN_RSA_BITS} bits are not accepted")
    for extension in certificate_names.extensions_of(certificate):
        if extension.oid == ExtensionOID.NAME_CONSTRAINTS:
            raise ValueError("x509: name constraints are not supported")
        if extension.critical and extension.oid not in _HANDLED_EXTENSIONS:
            raise ValueError("x509: unhandled critical extension")
    _check_usage(certificate)


def _check_usage(certificate: x509.Certificate) -> None:
    """Requires the client authentication usage, if the certificate restricts its usages.

    Raises: ValueError.
    """
    try:
        usages = certificate_names.extension_value(certificate, x509.ExtendedKeyUsage)
    except x509.ExtensionNotFound:
        return
    if not any(usage in _USAGES for usage in usages):
        raise ValueError("x509: certificate specifies an incompatible key usage")


def _check_ca_constraints(ca: x509.Certificate, intermediates: int) -> None:
    """Checks that the certificate is a CA that allows the given number of intermediate CAs under it.

    Raises: ValueError.
    """
    try:
        constraints = certificate_names.extension_value(ca, x509.BasicConstraints)
    except x509.ExtensionNotFound:
        constraints = None
    if constraints is None or not constraints.ca:
        raise ValueError("x509: certificate is not authorized to sign other certificates")
    if constraints.path_length is not None and intermediates > constraints.path_length:
        raise ValueError("x509: too many intermediates for path length constraint")
    try:
        usage = certificate_names.extension_value(ca, x509.KeyUsage)
    except x509.ExtensionNotFound:
        return
    if not usage.key_cert_sign:
        raise ValueError("x509: certificate is not authorized to sign other certificates")


def _is_signed_by(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    """Whether the CA signed the certificate with an accepted algorithm."""
    if certificate.issuer != ca.subject:
        return False
    try:
        digest = certificate.signature_hash_algorithm
        if digest is not None and not isinstance(digest, _DIGESTS):
            return False
        certificate.verify_directly_issued_by(ca)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


class CertificateAuthorities:
    """CA certificates of one PEM file: the roots, and intermediates that are trusted like them."""

    def __init__(self, path: str, now: Callable[[], float] | None = None, *, pem: bytes = b"") -> None:
        """Loads the CA bundle from ``path``. If that is empty, the bundle is ``pem`` and never changes.

        Raises: OSError, ValueError for a file without certificates.
        """
        self._bundle_path = Path(path)
        self._now = now or time.time
        self._next_reload_check = self._now() + RELOAD_INTERVAL if path else math.inf
        self._bundle_file_stamp: tuple[int, int] = (0, 0)
        self._verification_cache: dict[bytes, ClientCertificate | str] = {}
        self._next_prune = 0.0
        self.pem = ""
        if path:
            self._load_bundle_file()
        else:
            self._set_trusted_cas(pem)

    def _load_bundle_file(self) -> None:
        stat = os.stat(self._bundle_path)
        self._set_trusted_cas(self._bundle_path.read_bytes())
        self._bundle_file_stamp = (stat.st_mtime_ns, stat.st_ino)

    def _set_trusted_cas(self, pem: bytes) -> None:
        self._ca_certificates = x509.load_pem_x509_certificates(pem)
        self._verification_cache.clear()
        self.pem = pem.decode(errors="replace")

    def _reload_if_changed(self, now: float) -> None:
        if now < self._next_reload_check:
            return
        self._next_reload_check = now + RELOAD_INTERVAL
        try:
            stat = os.stat(self._bundle_path)
            if (stat.st_mtime_ns, stat.st_ino) != self._bundle_file_stamp:
                self._load_bundle_file()
        except OSError, ValueError:
            # The file is being replaced. Keep the previous certificates until the next check.
            return

    def verify(self, presented: PeerCertificate) -> ClientCertificate:
        """Verifies a client certificate and returns its contents.

        Raises: ValueError if the chain is untrusted, outside its validity period or not for client
        authentication.
        """
        now = self._now()
        self._reload_if_changed(now)
        cached_result = self._verification_cache.get(presented.fingerprint)
        if cached_result is None or not _is_cached_result_valid(cached_result, now):
            cached_result = self._verify_and_cache(presented, now)
        if isinstance(cached_result, str):
            raise ValueError(cached_result)
        return cached_result

    def _verify_and_cache(self, peer: PeerCertificate, now: float) -> ClientCertificate | str:
        result: ClientCertificate | str
        try:
            result = self._verify_uncached(peer, now)
        except ValueError as error:
            result = str(error)
            if result == _EXPIRED_MESSAGE:
                # Not cached, because the certificate may become valid later.
                self._verification_cache.pop(peer.fingerprint, None)
                return result
        if now >= self._next_prune:
            self._next_prune = now + _PRUNE_INTERVAL
            for fingerprint, cached_result in self._verification_cache.copy().items():
                if not _is_cached_result_valid(cached_result, now):
                    self._verification_cache.pop(fingerprint, None)
        if len(self._verification_cache) >= CACHE_SIZE:
            self._verification_cache.clear()
        self._verification_cache[peer.fingerprint] = result
        return result

    def _verify_uncached(self, peer: PeerCertificate, now: float) -> ClientCertificate:
        leaf = _parse_certificate(peer.der)
        identity = certificate_names.identity_of(leaf)
        _check_chain_certificate(leaf, now)
        chain = self._build_chain(leaf, peer.chain[:MAX_INTERMEDIATES], now)
        return ClientCertificate(
            identity.common_name,
            identity.organizations,
            identity.uid,
            max(link.not_valid_before_utc.timestamp() for link in chain),
            min(link.not_valid_after_utc.timestamp() for link in chain),
            leaf.not_valid_after_utc.timestamp(),
            hashlib.sha256(peer.der).hexdigest(),
            leaf.not_valid_before_utc.timestamp(),
        )

    def _build_chain(
        self, leaf: x509.Certificate, intermediates: Iterable[bytes], now: float
    ) -> tuple[x509.Certificate, ...]:
        """Builds a chain from the leaf to a CA in the bundle.

        The search is breadth-first and uses each intermediate once, which bounds its cost.

        Raises: ValueError with the error of the closest candidate.
        """
        if leaf in self._ca_certificates:
            return (leaf,)
        unused_intermediates = [
            certificate for der in intermediates if (certificate := _parse_intermediate(der)) is not None
        ]
        partial_chains: list[tuple[x509.Certificate, ...]] = [(leaf,)]
        problem = _UNKNOWN_AUTHORITY_MESSAGE
        while partial_chains:
            chain = partial_chains.pop(0)
            last_certificate = chain[-1]
            for ca in (*self._ca_certificates, *unused_intermediates):
                if not _is_signed_by(last_certificate, ca):
                    continue
                try:
                    _check_ca_constraints(ca, len(chain) - 1)
                    _check_chain_certificate(ca, now)
                except ValueError as error:
                    problem = str(error)
                    continue
                if any(ca == trusted_ca for trusted_ca in self._ca_certificates):
                    return (*chain, ca)
                unused_intermediates.remove(ca)
                if len(chain) < MAX_DEPTH:
                    partial_chains.append((*chain, ca))
        raise ValueError(problem)


def _parse_intermediate(der: bytes) -> x509.Certificate | None:
    """Parses an intermediate certificate, or returns None if it is malformed."""
    try:
        return _parse_certificate(der)
    except ValueError:
        return None


def _is_cached_result_valid(cached_result: ClientCertificate | str, now: float) -> bool:
    """Whether a cached result still applies. Failures always do, and successes until they expire."""
    return isinstance(cached_result, str) or cached_result.not_before <= now <= cached_result.not_after
