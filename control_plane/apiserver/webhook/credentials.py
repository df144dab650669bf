"""Reads the credentials that the API server presents to webhooks from a kubeconfig file.

Source: k8s.io/apiserver/pkg/util/webhook/authentication.go, k8s.io/client-go/tools/clientcmd.
"""

import base64
import ssl
from pathlib import Path
from typing import Any

import msgspec
import yaml

from control_plane.api import go_base64, yaml_merges
from control_plane.api.meta import Object
from control_plane.lib.tls import chain as tls_chain
from control_plane.lib.tls import trust


class Credentials(msgspec.Struct, frozen=True):
    """Client certificate and key as PEM, or a bearer token, its file, or basic authentication."""

    certificate: bytes = b""
    key: bytes = b""
    token: str = ""
    token_file: str = ""
    username: str = ""
    password: str = ""

    def headers(self) -> list[tuple[str, str]]:
        """Returns the Authorization header. The token file is reread because tokens are rotated in place.

        Raises: OSError.
        """
        token = Path(self.token_file).read_text().strip() if self.token_file else self.token
        if token:
            return [("Authorization", f"Bearer {token}")]
        if self.username:
            pair = base64.b64encode(f"{self.username}:{self.password}".encode()).decode()
            return [("Authorization", f"Basic {pair}")]
        return []


NO_CREDENTIALS = Credentials()


def tls_context(
    ca_bundle: bytes, credentials: Credentials = NO_CREDENTIALS, *, insecure: bool = False
) -> ssl.SSLContext:
    """Builds a TLS client context. An empty bundle selects the system CAs.

    Raises: ValueError.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.hostname_checks_common_name = False
    # Every certificate of a bundle is trusted as it is, be it a root, an intermediate or the server's own.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.set_alpn_protocols(["http/1.1"])
    if insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    elif ca_bundle:
        try:
            context.load_verify_locations(cadata=ca_bundle.decode("ascii", "replace"))
        except ssl.SSLError as error:
            raise ValueError(
                "unable to load root certificates: unable to parse bytes as PEM block"
            ) from error
    else:
        trust.load_system_cas(context)
    if credentials.certificate:
        _load_client_certificate(context, credentials)
    return context


def _load_client_certificate(context: ssl.SSLContext, credentials: Credentials) -> None:
    """Loads the client certificate and key.

    Raises: ValueError.
    """
    try:
        tls_chain.load(context, credentials.certificate + b"\n" + credentials.key)
    except ssl.SSLError as error:
        raise ValueError(f"tls: failed to find or load the client certificate and key: {error}") from error


class KubeConfig:
    """A kubeconfig file. Raises ValueError with the file's name when it cannot be used."""

    def __init__(self, path: str) -> None:
        self.path = path
        try:
            text = Path(path).read_text()
        except OSError as error:
            raise ValueError(f"cannot read the kubeconfig {path}: {error.strerror}") from error
        try:
            document = yaml_merges.safe_load(text)
        except yaml.YAMLError as error:
            raise ValueError(f"{path}: {' '.join(str(error).split())}") from error
        if not isinstance(document, dict) or document.get("kind", "Config") != "Config":
            raise ValueError(f"{path}: not a kubeconfig (kind Config)")
        self._directory = Path(path).parent
        self.users = self._entries_by_name(document, "users", "user")
        self.clusters = self._entries_by_name(document, "clusters", "cluster")
        self.contexts = self._entries_by_name(document, "contexts", "context")
        self.current_context = str(document.get("current-context") or "")

    def _entries_by_name(self, document: Object, key: str, item: str) -> dict[str, Object]:
        try:
            return {str(entry["name"]): dict(entry.get(item) or {}) for entry in document.get(key) or ()}
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"{self.path}: {key} must be a list of names and {item}s") from error

    def read_data_or_file(self, holder: Object, name: str) -> bytes:
        """Returns the decoded ``<name>-data`` field, or the contents of the file in ``<name>``."""
        data, file = holder.get(f"{name}-data"), holder.get(name)
        if data:
            try:
                return go_base64.decode_standard(str(data))
            except ValueError as error:
                raise ValueError(f"{self.path}: {name}-data is not valid base64") from error
        if not file:
            return b""
        try:
            return (self._directory / str(file)).read_bytes()
        except OSError as error:
            raise ValueError(f"{self.path}: unable to read {name} {file}: {error.strerror}") from error

    def credentials(self, user: str) -> Credentials:
        """Returns a user's credentials.

        Raises: ValueError for an unknown user or an unsupported authentication method.
        """
        info = self.users.get(user)
        if info is None:
            raise ValueError(f'{self.path}: auth info "{user}" does not exist')
        for unsupported_key in ("exec", "auth-provider"):
            if info.get(unsupported_key):
                raise ValueError(
                    f"{self.path}: {unsupported_key} of user {user} is not supported by KubeForge"
                )
        token_file = str(info.get("tokenFile") or "")
        result = Credentials(
            certificate=self.read_data_or_file(info, "client-certificate"),
            key=self.read_data_or_file(info, "client-key"),
            token=str(info.get("token") or ""),
            token_file=str(self._directory / token_file) if token_file else "",
            username=str(info.get("username") or ""),
            password=str(info.get("password") or ""),
        )
        if bool(result.certificate) != bool(result.key):
            raise ValueError(f"{self.path}: user {user} needs both client-certificate and client-key")
        return result

    def get_current_context(self) -> dict[str, Any]:
        """The context in use. Raises ValueError."""
        name = self.current_context
        if not name or name not in self.contexts:
            raise ValueError(f'{self.path}: context "{name}" does not exist')
        return self.contexts[name]


class Authenticator:
    """Chooses a user of a kubeconfig by the webhook's host and port."""

    def __init__(self, config: KubeConfig | None = None) -> None:
        self._kubeconfig = config

    def credentials(self, host: str, port: int) -> Credentials:
        """Returns the credentials for a webhook's address.

        Raises: ValueError.
        """
        config = self._kubeconfig
        if config is None:
            return NO_CREDENTIALS
        user = self._match_user(config, host, port)
        return NO_CREDENTIALS if user is None else config.credentials(user)

    @staticmethod
    def _match_user(config: KubeConfig, host: str, port: int) -> str | None:
        host_port = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        for name in _candidate_user_names(host_port, host, port):
            if name in config.users:
                return name
        if config.current_context in config.contexts:
            name = str(config.contexts[config.current_context].get("user") or "")
            if name in config.users:
                return name
        return None


def _candidate_user_names(target: str, host: str, port: int) -> list[str]:
    """Returns the user names to try, from the most specific to ``*``. Port 443 is optional."""
    names = [target]
    if port == 443:
        names.append(host)
    steps = target.split(".")
    names += ["*." + ".".join(steps[number:]) for number in range(1, len(steps))]
    if port == 443:
        steps = host.split(".")
        names += ["*." + ".".join(steps[number:]) for number in range(1, len(steps))]
    return [*names, "*"]
