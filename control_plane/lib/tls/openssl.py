"""OpenSSL settings that Python's ``ssl`` module does not expose, set through ctypes.

``SSL_CTX *`` is the first member of CPython's context object. A self-test checks that the
pointer leads to mapped memory, and that OpenSSL reports the settings that Python made. If it fails, contexts
keep the system's defaults.

Source: SSL_CTX_set_mode(3), Modules/_ssl.c (PySSLContext).
"""

import _ssl
import contextlib
import ctypes
import functools
import ssl
from pathlib import Path
from typing import Final

#: Bytes behind the pointer that must be mapped before OpenSSL reads them.
_SSL_CTX_SIZE: Final = 2048
_VERIFY_MODES: Final = {ssl.CERT_NONE: 0, ssl.CERT_OPTIONAL: 1, ssl.CERT_REQUIRED: 3}
_CTRL_MODE: Final = 33
_CTRL_SET_SESS_CACHE_SIZE: Final = 42
_MODE_NO_AUTO_CHAIN: Final = 8
#: Go's order of key exchange groups. The first list that OpenSSL accepts is used: the post-quantum group
#: needs version 3.5. If neither is accepted, as in FIPS mode, the system's list stays.
_GROUPS: Final = ("*X25519MLKEM768/*X25519:P-256/P-384:P-521", "X25519:P-256:P-384:P-521")


def speed_up_handshakes(context: ssl.SSLContext) -> None:
    """For connections within the cluster: prefers X25519 and P-256, and sends no CA certificate.

    A key exchange with P-384, which some systems prefer, costs several times as much as the rest of a
    handshake. By default OpenSSL also completes its own chain from the trusted CAs, which the peer then has
    to parse. Intermediates in the certificate file are still sent.
    """
    for groups in _GROUPS:
        with contextlib.suppress(ssl.SSLError):
            context.set_groups(groups)
            break
    if (openssl := load_library()) is not None:
        openssl.SSL_CTX_ctrl(ssl_ctx_pointer(context), _CTRL_MODE, _MODE_NO_AUTO_CHAIN, None)


def limit_session_cache(context: ssl.SSLContext, sessions: int) -> None:
    if (openssl := load_library()) is not None:
        openssl.SSL_CTX_ctrl(ssl_ctx_pointer(context), _CTRL_SET_SESS_CACHE_SIZE, sessions, None)


def ssl_ctx_pointer(context: ssl.SSLContext) -> ctypes.c_void_p:
    """The context's ``SSL_CTX``. It is only valid if ``load_library`` is not None."""
    return ctypes.c_void_p.from_address(id(context) + object.__basicsize__)


@functools.cache
def load_library() -> ctypes.CDLL | None:
    """The OpenSSL that the ``ssl`` module is linked with, or None if the self-test fails."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        openssl = ctypes.CDLL(getattr(_ssl, "__file__", None))
        openssl.SSL_CTX_ctrl.argtypes = [ctypes.c_void_p, ctypes.c_int, ctypes.c_long, ctypes.c_char_p]
        if not _is_address_mapped(ssl_ctx_pointer(context).value or 0):
            return None
        for mode, expected_value in _VERIFY_MODES.items():
            context.verify_mode = mode
            if openssl.SSL_CTX_get_verify_mode(ssl_ctx_pointer(context)) != expected_value:
                return None
    except OSError, AttributeError, ValueError:
        return None
    return openssl


def _is_address_mapped(address: int) -> bool:
    """Whether an ``SSL_CTX`` at this address would be in readable and writable memory of this process."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        span, mode = line.split()[:2]
        start, end = (int(bound, 16) for bound in span.split("-"))
        if start <= address <= end - _SSL_CTX_SIZE:
            return mode.startswith("rw") and not address % ctypes.sizeof(ctypes.c_void_p)
    return False
