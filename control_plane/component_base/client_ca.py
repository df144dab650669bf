"""Finds the client CAs of a component's TLS connection."""

import logging
import ssl
import weakref

lazy from control_plane.lib.tls.chain_verification import CertificateAuthorities

log = logging.getLogger(__name__)

_files: weakref.WeakKeyDictionary[ssl.SSLContext, str] = weakref.WeakKeyDictionary()
_loaded: weakref.WeakKeyDictionary[ssl.SSLContext, CertificateAuthorities] = weakref.WeakKeyDictionary()


def use_ca_file(context: ssl.SSLContext, path: str) -> None:
    """Makes the CAs in this file the only ones whose certificates are users. An empty path means none.

    Without this call, they are all CAs that the context trusts. The file is reloaded when it changes.
    """
    _files[context] = path


def client_cas_for_connection(peer: ssl.SSLObject) -> CertificateAuthorities | None:
    """Returns the client CAs, or None if there are none or they cannot be read."""
    context: ssl.SSLContext | None = getattr(peer, "context", None)
    if context is None or _files.get(context) == "":
        return None
    if context not in _loaded:
        trusted_pem = "".join(map(ssl.DER_cert_to_PEM_cert, context.get_ca_certs(binary_form=True)))
        try:
            _loaded[context] = CertificateAuthorities(_files.get(context, ""), pem=trusted_pem.encode())
        except (OSError, ValueError) as error:
            log.error("cannot load the client CAs, so client certificates are rejected: %s", error)
            return None
    return _loaded[context]
