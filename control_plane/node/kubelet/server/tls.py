"""Loads the kubelet's serving certificate and client CA, and detects changes to their files.

Source: kubernetes cmd/kubelet/app/server.go (InitializeTLS), pkg/kubelet/certificate/kubelet.go.
"""

import contextlib
import os
import ssl

from control_plane.component_base import serving
from control_plane.component_base.ciphers import openssl_ciphers
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.certificates import keys
from control_plane.node.kubelet.certificates import tls_bootstrap as certificates
from control_plane.node.kubelet.options import Options


class ServingFiles:
    """Builds the server's TLS context. The node's ``addresses`` go into a self-signed certificate."""

    def __init__(self, options: Options, addresses: tuple[str, ...]) -> None:
        self._options = options
        self._node_addresses = addresses
        self._issued_pair_path = ""
        self._tls_context: ssl.SSLContext | None = None
        self._loaded_mtimes: dict[str, int] = {}

    def use_certificate(self, path: str) -> None:
        """New connections are served with the pair in ``path``."""
        self._issued_pair_path = path
        if self._tls_context is not None:
            self._tls_context.load_cert_chain(path)

    @property
    def has_changed(self) -> bool:
        """Whether the configured files have changed since ``context`` read them."""
        return self._loaded_mtimes != self._file_mtimes()

    def _file_mtimes(self) -> dict[str, int]:
        config = self._options.config
        paths = config.tls_cert_file, config.tls_private_key_file, config.authentication.x509.client_ca_file
        return {path: os.stat(path).st_mtime_ns for path in paths if path and os.path.exists(path)}

    async def build_context(self) -> ssl.SSLContext:
        """Builds a TLS context from the current files.

        Raises: UsageError if a file is unusable.
        """
        config, file_stamps = self._options.config, self._file_mtimes()
        certificate, key = await self._certificate_and_key_paths()
        context = serving.tls_context(certificate, key, config.authentication.x509.client_ca_file)
        context.minimum_version = serving.TLS_VERSIONS[config.tls_min_version]
        if config.tls_cipher_suites:
            context.set_ciphers(openssl_ciphers(config.tls_cipher_suites))
        self._tls_context, self._loaded_mtimes = context, file_stamps
        return context

    async def _certificate_and_key_paths(self) -> tuple[str, str]:
        config, directory = self._options.config, self._options.cert_dir
        if config.tls_cert_file:
            return config.tls_cert_file, config.tls_private_key_file
        if self._issued_pair_path:
            return self._issued_pair_path, self._issued_pair_path
        client_cert_path = certificates.client_cert_store(directory).current_path
        if config.server_tls_bootstrap and os.path.exists(client_cert_path):
            # Used until the serving certificate is issued. Like a self-signed one, clients cannot verify it.
            return client_cert_path, client_cert_path
        certificate, key = (os.path.join(directory, f"kubelet.{end}") for end in ("crt", "key"))
        # Earlier releases could leave an empty file after a power failure.
        if not all(os.path.exists(path) and os.path.getsize(path) for path in (certificate, key)):
            await self._create_self_signed_cert(certificate, key)
        return certificate, key

    async def _create_self_signed_cert(self, certificate: str, key: str) -> None:
        os.makedirs(self._options.cert_dir, mode=0o750, exist_ok=True)
        name = self._options.node_name
        pair = await keys.generate_self_signed(f"{name}@self-signed", (name,), self._node_addresses)
        # Remove the certificate first, so that a crash cannot leave a mismatched pair.
        with contextlib.suppress(FileNotFoundError):
            os.unlink(certificate)
        for path, text in ((key, pair.key), (certificate, pair.document)):
            atomic_write.write(path, text.encode("ascii"))
