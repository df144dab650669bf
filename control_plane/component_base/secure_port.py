"""The HTTPS port for health checks and metrics of the scheduler and controller managers.

Source: k8s.io/apiserver/pkg/server/options (serving.go, authentication.go, authorization.go).
"""

import contextlib
from collections.abc import Mapping
from pathlib import Path

import msgspec

from control_plane import GIT_VERSION
from control_plane.api.meta import Object
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.rest import Client
from control_plane.component_base import serving
from control_plane.component_base.ciphers import GCM_SUITES, openssl_ciphers
from control_plane.component_base.delegated_auth import DelegatedAuth
from control_plane.component_base.flags import UsageError, Values, read_file
from control_plane.lib.files import atomic_write
lazy from control_plane.component_base.front_proxy import FrontProxy


def check(values: Values) -> None:
    """Validates the TLS flags. Raises: UsageError."""
    if bool(values.get_string("tls-cert-file")) != bool(values.get_string("tls-private-key-file")):
        raise UsageError("--tls-cert-file and --tls-private-key-file must be specified together")
    openssl_ciphers(values.get_string_list("tls-cipher-suites"))


def client_from_kubeconfig(path: str, flag: str, name: str, server: str = "") -> Client:
    """A client made from a kubeconfig; ``server`` overrides its address. Raises: UsageError."""
    try:
        config = load_kubeconfig(path)
        if server:
            config = msgspec.structs.replace(config, server=server.rstrip("/"))
        config.ssl_context()
    except ConfigError as error:
        raise UsageError(f"--{flag}: {error}") from error
    return Client(config, f"{name}/{GIT_VERSION}")


async def serve(
    values: Values,
    component_client: Client,
    kubeconfig: str,
    stack: contextlib.AsyncExitStack,
    name: str,
    checks: Mapping[str, serving.Check] | None = None,
    *,
    profiling: bool = False,
    config: Object | None = None,
    figures: Mapping[str, serving.MetricsCollector] | None = None,
) -> None:
    """Serves the secure port until ``stack`` is closed.

    ``component_client`` is the component's client for ``kubeconfig``. See ``HealthServer`` for ``config`` and
    ``figures``.

    Raises: UsageError.
    """
    if not values.get_int("secure-port"):
        return
    auth = await _build_delegated_auth(values, component_client, kubeconfig, stack, name)
    open_paths = values.get_string_list("authorization-always-allow-paths")
    health = serving.HealthServer(
        checks=checks,
        auth=auth,
        config=config,
        figures=figures,
        open_paths=open_paths,
        name=name,
        flags=values,
        profiling=profiling,
    )
    certificate, key = values.get_string("tls-cert-file"), values.get_string("tls-private-key-file")
    if not certificate and values.get_string("cert-dir"):
        certificate, key = _self_signed_files(Path(values.get_string("cert-dir")), name)
    context = serving.tls_context(
        certificate,
        key,
        values.get_string("client-ca-file"),
        front_proxy_ca=values.get_string("requestheader-client-ca-file"),
    )
    context.minimum_version = serving.TLS_VERSIONS[values.get_string("tls-min-version")]
    context.set_ciphers(openssl_ciphers(values.get_string_list("tls-cipher-suites") or GCM_SUITES))
    address, port = values.get_string("bind-address"), values.get_int("secure-port")
    await health.start(address, port, context, shared=values.get_bool("permit-port-sharing"))
    stack.push_async_callback(health.stop)


def _self_signed_files(directory: Path, name: str) -> tuple[str, str]:
    """Returns the paths of a self-signed certificate and key, creating them if needed.

    Raises: UsageError.
    """
    certificate, key = directory / f"{name}.crt", directory / f"{name}.key"
    if not (certificate.exists() and key.exists()):
        certificate_pem, secret = serving.generate_self_signed_certificate("localhost")
        try:
            directory.mkdir(parents=True, exist_ok=True)
            atomic_write.write(key, secret)
            atomic_write.write(certificate, certificate_pem, mode=0o644)
        except OSError as error:
            raise UsageError(
                f"cannot write a certificate to {directory} (--cert-dir): {error.strerror}"
            ) from error
    return str(certificate), str(key)


async def _build_delegated_auth(
    values: Values, component_client: Client, kubeconfig: str, stack: contextlib.AsyncExitStack, name: str
) -> DelegatedAuth:
    """Sets up delegated auth with its dedicated kubeconfigs, or else the component's client."""
    clients: dict[str, Client] = {}
    for flag in ("authentication-kubeconfig", "authorization-kubeconfig"):
        path = values.get_string(flag)
        if not path or path == kubeconfig:
            clients[flag] = component_client
        else:
            clients[flag] = await stack.enter_async_context(client_from_kubeconfig(path, flag, name))
    front_proxy = None
    flag = "requestheader-client-ca-file"
    if values.get_string(flag):
        client_ca = values.get_string("client-ca-file")
        try:
            front_proxy = FrontProxy(
                read_file(values.get_string(flag), flag),
                names=values.get_string_list("requestheader-allowed-names"),
                user_headers=values.get_string_list("requestheader-username-headers"),
                uid_headers=values.get_string_list("requestheader-uid-headers"),
                group_headers=values.get_string_list("requestheader-group-headers"),
                extra_prefixes=values.get_string_list("requestheader-extra-headers-prefix"),
                client_ca=read_file(client_ca, "client-ca-file") if client_ca else b"",
            )
        except ValueError as error:
            raise UsageError(f"cannot use {values.get_string(flag)} (--{flag}): {error}") from error
    return DelegatedAuth(
        clients["authentication-kubeconfig"],
        anonymous=False,
        authorizer=clients["authorization-kubeconfig"],
        front_proxy=front_proxy,
        token_ttl=values.get_duration_seconds("authentication-token-webhook-cache-ttl"),
        allowed_ttl=values.get_duration_seconds("authorization-webhook-cache-authorized-ttl"),
        denied_ttl=values.get_duration_seconds("authorization-webhook-cache-unauthorized-ttl"),
    )
