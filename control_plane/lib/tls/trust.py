"""TLS client verification that accepts the certificates that Go accepts."""

import os
import ssl

SYSTEM_BUNDLES = (
    "/etc/ssl/cert.pem",  # macOS
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
)
"""Where operating systems keep their CAs."""
ADDED_CAS = "/etc/kubeforge/trusted-cas/cas.pem"
"""The inventory's `trusted_cas` on a cluster's machine."""


def client_context(*, cafile: str | None = None, cadata: str | None = None) -> ssl.SSLContext:
    """Returns a client context that trusts the given CAs, or else the system's.

    Strict verification is disabled. It rejects certificates that Go accepts, such as a CA
    from `openssl req -x509` without key usage.

    Raises: OSError.
    """
    tls_context = ssl.create_default_context(cafile=cafile, cadata=cadata)  # noqa: TID251
    tls_context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if not (cafile or cadata):
        _load_further_cas(tls_context)
    return tls_context


def load_system_cas(tls_context: ssl.SSLContext) -> None:
    """Makes a context that was built elsewhere trust what `client_context` trusts by default."""
    tls_context.set_default_verify_paths()
    _load_further_cas(tls_context)


def _load_further_cas(tls_context: ssl.SSLContext) -> None:
    if not _has_default_cas() and (bundle := next(filter(os.path.isfile, SYSTEM_BUNDLES), None)):
        tls_context.load_verify_locations(bundle)
    if os.path.isfile(ADDED_CAS):
        tls_context.load_verify_locations(ADDED_CAS)


def _has_default_cas() -> bool:
    """Return whether OpenSSL finds CAs, or the user has chosen them.

    python.org's Python on macOS has its own OpenSSL, which looks in an empty directory.
    """
    paths = ssl.get_default_verify_paths()
    if os.environ.get(paths.openssl_cafile_env) or os.environ.get(paths.openssl_capath_env):
        return True
    try:
        return bool(paths.cafile or (paths.capath and os.listdir(paths.capath)))
    except OSError:
        return False
