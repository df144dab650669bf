"""TLS client verification that accepts the certificates that Go accepts."""

import contextlib
import os
import ssl
lazy from pathlib import Path

lazy from control_plane.lib import linux_descriptors

SYSTEM_BUNDLES = (
    "/etc/ssl/cert.pem",  # macOS
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
)
"""Where operating systems keep their CAs."""
ADDED_CAS = "/etc/kubeforge-cas/cas.pem"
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


def read_system_bundle(preferred_file: str = "") -> bytes:
    """Returns the system's CAs in PEM, or the content of `preferred_file` if that exists."""
    candidates = (preferred_file, ssl.get_default_verify_paths().openssl_cafile, *SYSTEM_BUNDLES)
    return next((Path(path).read_bytes() for path in candidates if os.path.isfile(path)), b"")


def export_to_cloud_libraries() -> None:
    """Makes botocore, requests and httplib2 trust the added CAs. Call it before httplib2 is imported.

    Each takes one file instead of the CAs that it ships. It is kept in memory, because /tmp gets cleaned.
    """
    if not os.path.isfile(ADDED_CAS):
        return
    for name in ("REQUESTS_CA_BUNDLE", "HTTPLIB2_CA_CERTS"):
        descriptor = linux_descriptors.open_memory("trusted-cas")
        with open(descriptor, "wb", closefd=False) as file:
            file.write(read_system_bundle(os.environ.get(name, "")) + b"\n" + Path(ADDED_CAS).read_bytes())
        os.environ[name] = f"/proc/{os.getpid()}/fd/{descriptor}"


def _load_further_cas(tls_context: ssl.SSLContext) -> None:
    if not _has_default_cas() and (bundle := next(filter(os.path.isfile, SYSTEM_BUNDLES), None)):
        tls_context.load_verify_locations(bundle)
    with contextlib.suppress(FileNotFoundError):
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
