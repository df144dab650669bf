"""Loads the API server address and credentials from kubeconfig files.

Source: k8s.io/client-go/tools/clientcmd/api/v1.
"""

import os
import ssl
from typing import Any

import msgspec
import yaml

from control_plane.api import go_base64, yaml_merges
from control_plane.lib.tls import chain as tls_chain
from control_plane.lib.tls import openssl as tls_openssl
from control_plane.lib.tls import trust as tls_trust


class ConfigError(Exception):
    """A kubeconfig that cannot be used; the message names the file and what is wrong."""


class ClientConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Connection settings. ``*_file`` paths override inline PEM, so ``ssl_context`` sees rotated files."""

    server: str
    ca: bytes = b""
    ca_file: str = ""
    certificate: bytes = b""
    key: bytes = b""
    certificate_file: str = ""
    key_file: str = ""
    token: str = ""
    token_file: str = ""
    server_name: str = ""
    insecure: bool = False

    def ssl_context(self) -> ssl.SSLContext | None:
        """A TLS client context, None for a plain ``http://`` server.

        Raises:
            ConfigError: a certificate or key cannot be read.
        """
        if self.server.startswith("http://"):
            return None
        try:
            context = tls_trust.client_context(
                cafile=self.ca_file or None, cadata=self.ca.decode() if self.ca and not self.ca_file else None
            )
            tls_openssl.speed_up_handshakes(context)
            if self.insecure:
                context.check_hostname = False
                context.verify_mode = ssl.CERT_NONE
            if self.certificate_file:
                context.load_cert_chain(self.certificate_file, self.key_file or None)
            elif self.certificate:
                tls_chain.load(context, self.certificate + b"\n" + self.key)
        except (OSError, ssl.SSLError, ValueError) as error:
            raise ConfigError(f"cannot use the TLS files for {self.server}: {error}") from error
        return context

    def ca_pem(self) -> bytes:
        """Raises: OSError."""
        return _read_bytes(self.ca_file) if self.ca_file else self.ca

    def identity_pem(self) -> bytes:
        """The client certificate, followed by its key. Raises: OSError."""
        if self.certificate_file:
            return b"\n".join(map(_read_bytes, filter(None, (self.certificate_file, self.key_file))))
        return self.certificate + b"\n" + self.key

    def bearer_token(self) -> str:
        if self.token_file:
            with open(self.token_file, encoding="utf-8") as file:
                return file.read().strip()
        return self.token


def _read_bytes(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def load_kubeconfig(path: str, context: str = "") -> ClientConfig:
    """Reads one context of a kubeconfig file, by default the current one.

    Raises: ConfigError if the file is unreadable, invalid or has a dangling reference.
    """
    try:
        with open(path, "rb") as file:
            document = yaml.load(file, Loader=yaml_merges.SafeLoader)
    except OSError as error:
        raise ConfigError(f"cannot read kubeconfig {path}: {error.strerror}") from error
    except yaml.YAMLError as error:
        raise ConfigError(f"kubeconfig {path} is not valid YAML: {' '.join(str(error).split())}") from error
    if not isinstance(document, dict):
        raise ConfigError(f"kubeconfig {path} is empty or not a mapping")
    context_name = context or document.get("current-context") or ""
    entry = _find_named_entry(document, "contexts", context_name, "context", path)
    cluster = _find_named_entry(document, "clusters", entry.get("cluster") or "", "cluster", path)
    user = (
        _find_named_entry(document, "users", entry.get("user") or "", "user", path)
        if entry.get("user")
        else {}
    )
    if not cluster.get("server"):
        raise ConfigError(f"kubeconfig {path}: cluster {entry.get('cluster')!r} has no server")
    for key in ("exec", "auth-provider", "username"):
        if user.get(key):
            raise ConfigError(f"kubeconfig {path}: user authentication by {key!r} is not supported")
    base_dir = os.path.dirname(os.path.abspath(path))

    def resolve_file_path(section: dict[str, Any], name: str) -> str:
        value = section.get(name) or ""
        return os.path.join(base_dir, value) if value else ""

    def decode_data_field(section: dict[str, Any], name: str) -> bytes:
        try:
            return go_base64.decode_standard(str(section.get(name) or ""))
        except ValueError as error:
            raise ConfigError(f"kubeconfig {path}: {name} is not base64: {error}") from error

    return ClientConfig(
        server=str(cluster["server"]).rstrip("/"),
        ca=decode_data_field(cluster, "certificate-authority-data"),
        ca_file=resolve_file_path(cluster, "certificate-authority"),
        certificate=decode_data_field(user, "client-certificate-data"),
        key=decode_data_field(user, "client-key-data"),
        certificate_file=resolve_file_path(user, "client-certificate"),
        key_file=resolve_file_path(user, "client-key"),
        token=str(user.get("token") or ""),
        token_file=resolve_file_path(user, "tokenFile"),
        server_name=str(cluster.get("tls-server-name") or ""),
        insecure=bool(cluster.get("insecure-skip-tls-verify")),
    )


def _find_named_entry(
    document: dict[str, Any], section: str, name: str, key: str, path: str
) -> dict[str, Any]:
    for item in document.get(section) or ():
        if item.get("name") == name:
            return dict(item.get(key) or {})
    raise ConfigError(f"kubeconfig {path}: {key} {name!r} does not exist")
