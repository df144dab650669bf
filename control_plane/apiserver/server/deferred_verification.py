"""Lets the TLS handshake accept any client certificate, so that an invalid one gets a 401.

Upstream leaves verification to the authenticators (Go's ``RequestClientCert``). Python's ``ssl`` has no such
mode, so ``SSL_CTX_set_cert_verify_callback`` is set through ctypes.

OpenSSL still verifies that the client holds the private key. Everything else is checked by
``lib.tls.chain_verification``, so a completed handshake says nothing about the client's identity.

A self-test runs an in-memory handshake with an untrusted certificate. If that or the self-test of
``lib.tls.openssl`` fails, the context is left unchanged and an invalid certificate causes a TLS alert.

Source: SSL_CTX_set_cert_verify_callback(3), Modules/_ssl.c (PySSLContext).
"""

import ctypes
import functools
import logging
import ssl
from datetime import UTC, datetime, timedelta
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from control_plane.lib.tls import chain as tls_chain
from control_plane.lib.tls import openssl as tls_openssl

log = logging.getLogger(__name__)

_CALLBACK = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p)
_ACCEPTED = 1
_HANDSHAKE_ROUNDS = 10


def _accept_any_certificate(store: int | None, argument: int | None) -> int:
    return _ACCEPTED


@functools.cache
def _accept_callback() -> Any:
    """Returns the callback, which must live as long as the process because OpenSSL keeps its address.

    Raises: MemoryError if libffi cannot allocate executable memory.
    """
    return _CALLBACK(_accept_any_certificate)


class VerificationOverrideUnavailable(Exception):
    """OpenSSL's verification cannot be replaced in this interpreter."""


def allow_unverified_client_certificates(context: ssl.SSLContext) -> bool:
    """Makes handshakes of this server context succeed with any client certificate, if that can be done.

    The caller must verify what ``getpeercert`` gives. False: OpenSSL verifies, as before.
    """
    problem = _self_test_error()
    if problem:
        return False
    _install_verify_callback(context)
    return True


@functools.cache
def _self_test_error() -> str:
    """Runs the self-test once, and returns its error or an empty string."""
    try:
        _test_verification_override()
    except (VerificationOverrideUnavailable, OSError, MemoryError, AttributeError, ValueError) as error:
        log.warning("an invalid client certificate will cause a TLS alert instead of a 401: %s", error)
        return str(error)
    return ""


def _install_verify_callback(context: ssl.SSLContext) -> None:
    library = tls_openssl.load_library()
    if library is None:
        raise VerificationOverrideUnavailable("the layout of the interpreter's TLS context is unknown")
    library.SSL_CTX_set_cert_verify_callback(tls_openssl.ssl_ctx_pointer(context), _accept_callback(), None)


def _test_verification_override() -> None:
    """Checks that an untrusted certificate is accepted with the callback and rejected without it.

    Raises: Unavailable, OSError, MemoryError, AttributeError.
    """
    certificate, key = _untrusted_certificate()
    der = ssl.PEM_cert_to_DER_cert(certificate)
    if _handshake_peer_certificate(certificate, key, leave_to_us=False) is not None:
        raise VerificationOverrideUnavailable("an untrusted certificate is accepted without the callback")
    if _handshake_peer_certificate(certificate, key, leave_to_us=True) != der:
        raise VerificationOverrideUnavailable("the callback has no effect")


def _untrusted_certificate() -> tuple[str, bytes]:
    """A self-signed certificate nobody trusts, and its key, in PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "self-test")])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(minutes=1))
        .not_valid_after(now + timedelta(minutes=1))
        .sign(key, hashes.SHA256())
    )
    secret = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(serialization.Encoding.PEM).decode(), secret


def _handshake_peer_certificate(certificate: str, key: bytes, *, leave_to_us: bool) -> bytes | None:
    """Runs an in-memory handshake and returns the client certificate that the server got, or None."""
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (server, client):
        tls_chain.load(context, key + certificate.encode())
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    server.verify_mode = ssl.CERT_OPTIONAL
    if leave_to_us:
        _install_verify_callback(server)
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    peers = (
        server.wrap_bio(to_server, to_client, server_side=True),
        client.wrap_bio(to_client, to_server),
    )
    for _ in range(_HANDSHAKE_ROUNDS):
        pending_handshakes = 0
        for end in peers:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                pending_handshakes += 1
            except ssl.SSLError:
                return None
        if not pending_handshakes:
            return peers[0].getpeercert(True)
    return None
