"""Performs TLS bootstrapping: obtains the client certificate and writes the kubeconfig.

Source: kubernetes pkg/kubelet/certificate/{bootstrap/bootstrap,kubelet}.go,
k8s.io/client-go/util/certificate.
"""

import logging
import os
import random
from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Any, Final
lazy import base64

import yaml
from prometheus_client import Gauge

from control_plane.api import errors
from control_plane.client import config as client_config
from control_plane.client import rest
from control_plane.lib.backoff import exponential_delays
from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet.certificates import keys, requests, store
from control_plane.node.kubelet.node import status as node_status

log = logging.getLogger(__name__)

_FIRST_RETRY: Final = 0.5
_MAX_RETRY: Final = 30.0
_RETRYABLE_ERRORS = (requests.RequestDenied, errors.StatusError, rest.Unavailable, keys.KeyGenerationError)


def client_cert_store(directory: str) -> store.CertificateStore:
    return store.CertificateStore(directory, "kubelet-client")


def serving_cert_store(directory: str) -> store.CertificateStore:
    return store.CertificateStore(directory, "kubelet-server")


async def client_credentials(
    kubeconfig: str, bootstrap: str, directory: str, node_name: str, clock: Clock
) -> client_config.ClientConfig:
    """Loads the kubeconfig, after TLS bootstrapping if that is configured and credentials are missing.

    Raises: ConfigError if a kubeconfig cannot be used.
    """
    certificates, now = client_cert_store(directory), clock.now()
    certificates.repair_current_symlink(now)
    if not bootstrap:
        return client_config.load_kubeconfig(kubeconfig)
    existing_config = _load_if_intact(kubeconfig)
    if existing_config and (
        existing_config.certificate_file != certificates.current_path or certificates.is_usable(now)
    ):
        return existing_config
    if not os.path.exists(bootstrap):
        _raise_if_outside_validity(certificates, now)
    cluster = client_config.load_kubeconfig(bootstrap)
    if not certificates.is_usable(now):
        await _run_tls_bootstrap(cluster, certificates, node_name, clock)
    # Keep a kubeconfig that already points to this cluster: another tool may manage it.
    if existing_config is None or (existing_config.server, existing_config.ca) != (
        cluster.server,
        cluster.ca,
    ):
        write_kubeconfig(kubeconfig, cluster, certificates.current_path)
    return client_config.load_kubeconfig(kubeconfig)


def _raise_if_outside_validity(certificates: store.CertificateStore, now: datetime) -> None:
    """Names the clock, which is in the past when a board without a real-time clock boots."""
    period = certificates.validity()
    if period is None or certificates.is_usable(now):
        return
    raise client_config.ConfigError(
        f"{certificates.current_path} is valid from {period.not_before:%Y-%m-%d %H:%M} to "
        f"{period.not_after:%Y-%m-%d %H:%M}, but this machine's clock shows {now:%Y-%m-%d %H:%M} UTC; "
        "correct the clock, or if it is right, run `kubeforge up` for new credentials"
    )


def _load_if_intact(kubeconfig: str) -> client_config.ClientConfig | None:
    try:
        return client_config.load_kubeconfig(kubeconfig) if os.path.exists(kubeconfig) else None
    except client_config.ConfigError as error:
        log.warning("%s is replaced through TLS bootstrapping: %s", kubeconfig, error)
        return None


async def _run_tls_bootstrap(
    config: client_config.ClientConfig, certificates: store.CertificateStore, node_name: str, clock: Clock
) -> None:
    # Reuse the key: generating one starts a Python process, which would slow down a starting API server.
    pair = None

    async def attempt() -> None:
        nonlocal pair
        pair = pair or await _new_client_csr(node_name)
        async with rest.Client(config, f"kubelet/{node_status.VERSION}") as client:
            await _obtain_client_certificate(client, certificates, pair)

    await retry_until_success(attempt, clock, "TLS bootstrap")


async def retry_until_success(
    attempt: Callable[[], Awaitable[None]], clock: Clock, action: str, errors: Gauge | None = None
) -> None:
    """Retries ``attempt`` until it succeeds, and counts failures in ``errors``."""
    delays = exponential_delays(_FIRST_RETRY, _MAX_RETRY)
    while True:
        try:
            await attempt()
        except _RETRYABLE_ERRORS as error:
            log.warning("%s: %s", action, error)
            if errors is not None:
                errors.inc()
            await clock.sleep(next(delays) * random.uniform(0.8, 1.2))
        else:
            return


async def renew_client_certificate(
    client: rest.Client, certificates: store.CertificateStore, node_name: str
) -> None:
    await _obtain_client_certificate(client, certificates, await _new_client_csr(node_name))


async def _new_client_csr(node_name: str) -> keys.KeyPair:
    return await keys.generate_key_and_csr(f"system:node:{node_name}", "system:nodes")


async def _obtain_client_certificate(
    client: rest.Client, certificates: store.CertificateStore, pair: keys.KeyPair
) -> None:
    certificate = await requests.obtain(client, requests.CLIENT_SIGNER, pair.document)
    certificates.save(certificate, pair.key)
    log.info("client certificate saved in %s", certificates.current_path)


def write_kubeconfig(path: str, cluster: client_config.ClientConfig, certificate: str) -> None:
    """Writes a kubeconfig (mode 0600) for the bootstrap cluster that refers to the certificate file."""
    section: dict[str, Any] = {"server": cluster.server}
    if cluster.ca_file:
        section["certificate-authority"] = cluster.ca_file
    elif cluster.ca:
        section["certificate-authority-data"] = base64.b64encode(cluster.ca).decode()
    if cluster.server_name:
        section["tls-server-name"] = cluster.server_name
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "default-cluster", "cluster": section}],
        "users": [
            {
                "name": "default-auth",
                "user": {"client-certificate": certificate, "client-key": certificate},
            }
        ],
        "contexts": [
            {
                "name": "default-context",
                "context": {"cluster": "default-cluster", "user": "default-auth", "namespace": "default"},
            }
        ],
        "current-context": "default-context",
    }
    atomic_write.write(path, yaml.safe_dump(document, sort_keys=False).encode())
