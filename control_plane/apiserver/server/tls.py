"""Builds and reloads the server's TLS contexts, and extracts client certificates.

Client certificates are optional and unverified here. The authenticators check them against
``--client-ca-file`` or ``--requestheader-client-ca-file``, so that an invalid one gets a 401 (see
deferred_verification.py).

Source: k8s.io/component-base/cli/flag/ciphersuites_flag.go, RFC 8446.
"""

import logging
import os
import ssl

import msgspec

from control_plane.apiserver.server import deferred_verification, sni_certificates
from control_plane.component_base.ciphers import TLS13_SUITES, openssl_ciphers
from control_plane.component_base.flags import UsageError, read_file
from control_plane.lib.tls import openssl as tls_openssl

log = logging.getLogger(__name__)

VERSIONS = {"VersionTLS12": ssl.TLSVersion.TLSv1_2, "VersionTLS13": ssl.TLSVersion.TLSv1_3}

#: Sessions that clients can resume. Each holds a parsed client certificate.
_SESSIONS = 512


class TLSSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The server's certificates, client CAs and protocol settings."""

    certificate_file: str
    key_file: str
    client_ca_files: tuple[str, ...] = ()
    min_version: str = "VersionTLS12"
    cipher_suites: tuple[str, ...] = ()
    http2: bool = True
    named: tuple[sni_certificates.NamedCertificate, ...] = ()

    @property
    def file_paths(self) -> tuple[str, ...]:
        pairs = [path for pair in self.named for path in (pair.certificate_file, pair.key_file)]
        return (self.certificate_file, self.key_file, *self.client_ca_files, *pairs)


def build_context(settings: TLSSettings) -> ssl.SSLContext:
    """A server context for ``settings``. Raises ``UsageError`` when a file cannot be used."""
    context = _context_for_certificate(settings, settings.certificate_file, settings.key_file)
    if settings.named:
        by_name: sni_certificates.ServerNameIndex[ssl.SSLContext] = sni_certificates.ServerNameIndex()
        for pair in settings.named:
            sni_context = _context_for_certificate(settings, pair.certificate_file, pair.key_file)
            names = pair.names or sni_certificates.certificate_names(pair.certificate_file)
            by_name.add(sni_context, names, given=bool(pair.names))

        def select_context_by_sni(connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
            matched_context = by_name.get(name) if name else None
            if matched_context is not None:
                connection.context = matched_context

        context.sni_callback = select_context_by_sni
    return context


def _context_for_certificate(settings: TLSSettings, certificate_file: str, key_file: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if settings.min_version not in VERSIONS:
        supported_versions = ", ".join(VERSIONS)
        raise UsageError(
            f"--tls-min-version: unknown tls version {settings.min_version!r} (known: {supported_versions})"
        )
    context.minimum_version = VERSIONS[settings.min_version]
    context.set_ciphers(openssl_ciphers(settings.cipher_suites))
    tls_openssl.speed_up_handshakes(context)
    context.set_ciphersuites(TLS13_SUITES)
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
    # With OP_NO_TICKET, a TLS 1.3 ticket only names a session in this process's cache. A self-contained
    # ticket would lose the client's intermediates, and parsing its certificate costs what resumption saves.
    context.num_tickets = 1
    tls_openssl.limit_session_cache(context, _SESSIONS)
    context.set_alpn_protocols(["h2", "http/1.1"] if settings.http2 else ["http/1.1"])
    read_file(certificate_file, "tls-cert-file")
    read_file(key_file, "tls-private-key-file")
    try:
        context.load_cert_chain(certificate_file, key_file)
    except (ssl.SSLError, OSError) as error:
        raise UsageError(f"cannot use {certificate_file} with {key_file}: {error}") from error
    for path in settings.client_ca_files:
        data = read_file(path, "client-ca-file")
        try:
            context.load_verify_locations(cadata=data.decode("ascii"))
        except (ssl.SSLError, UnicodeDecodeError, ValueError) as error:
            raise UsageError(f"{path} contains no usable CA certificate: {error}") from error
    if settings.client_ca_files:
        context.verify_mode = ssl.CERT_OPTIONAL
        deferred_verification.allow_unverified_client_certificates(context)
    return context


class ReloadingContext:
    """The context for new connections; ``reload_if_changed`` makes a new one when a file has changed."""

    def __init__(self, settings: TLSSettings) -> None:
        self._settings = settings
        self._loaded_file_stamps = self._file_stamps()
        self.current_context = build_context(settings)

    def _file_stamps(self) -> tuple[tuple[int, int, int], ...]:
        file_stamps = []
        for path in self._settings.file_paths:
            try:
                stat = os.stat(path)
            except OSError:
                file_stamps.append((0, 0, 0))
                continue
            file_stamps.append((stat.st_mtime_ns, stat.st_ino, stat.st_size))
        return tuple(file_stamps)

    def reload_if_changed(self) -> bool:
        """Reloads the files if one changed, and returns whether it did.

        A partly written key pair raises ``UsageError``, and the old context stays in use.
        """
        file_stamps = self._file_stamps()
        if file_stamps == self._loaded_file_stamps:
            return False
        self.current_context = build_context(self._settings)
        self._loaded_file_stamps = file_stamps
        return True
