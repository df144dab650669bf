"""Performs TLS bootstrapping, and rotates the client and serving certificates.

Source: kubernetes pkg/kubelet/certificate/{bootstrap/bootstrap,kubelet}.go,
k8s.io/client-go/util/certificate.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import random
from collections.abc import Awaitable, Callable
from typing import Any, Final

import yaml
from prometheus_client import Gauge

from control_plane.api import errors
from control_plane.client import config as client_config
from control_plane.client import rest
from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet import metrics
from control_plane.node.kubelet.certificates import keys, requests, store
from control_plane.node.kubelet.node import status as node_status

log = logging.getLogger(__name__)

_FIRST_RETRY: Final = 0.5
_MAX_RETRY: Final = 30.0
_FAILURES = (requests.RequestDenied, errors.StatusError, rest.Unavailable, keys.KeyGenerationError)


def client_store(directory: str) -> store.CertificateStore:
    return store.CertificateStore(directory, "kubelet-client")


def server_store(directory: str) -> store.CertificateStore:
    return store.CertificateStore(directory, "kubelet-server")


async def client_credentials(
    kubeconfig: str, bootstrap: str, directory: str, node_name: str, clock: Clock
) -> client_config.ClientConfig:
    """Loads the kubeconfig, after TLS bootstrapping if that is configured and credentials are missing.

    Raises: ConfigError if a kubeconfig cannot be used.
    """
    certificates, now = client_store(directory), clock.now()
    certificates.repair(now)
    if not bootstrap:
        return client_config.load_kubeconfig(kubeconfig)
    present = client_config.load_kubeconfig(kubeconfig) if os.path.exists(kubeconfig) else None
    if present and (present.certificate_file != certificates.current or certificates.usable(now)):
        return present
    cluster = client_config.load_kubeconfig(bootstrap)
    if not certificates.usable(now):
        await _bootstrap(cluster, certificates, node_name, clock)
    # Keep a kubeconfig that already points to this cluster: another tool may manage it.
    if present is None or (present.server, present.ca) != (cluster.server, cluster.ca):
        write_kubeconfig(kubeconfig, cluster, certificates.current)
    return client_config.load_kubeconfig(kubeconfig)


async def _bootstrap(
    config: client_config.ClientConfig, certificates: store.CertificateStore, node_name: str, clock: Clock
) -> None:
    # Reuse the key: generating one starts a Python process, which would slow down a starting API server.
    pair = None

    async def attempt() -> None:
        nonlocal pair
        pair = pair or await _client_request(node_name)
        async with rest.Client(config, f"kubelet/{node_status.VERSION}") as client:
            await _obtain_client(client, certificates, pair)

    await until_done(attempt, clock, "TLS bootstrap")


async def until_done(
    attempt: Callable[[], Awaitable[None]], clock: Clock, what: str, errors: Gauge | None = None
) -> None:
    """Retries ``attempt`` until it succeeds, and counts failures in ``errors``."""
    pause = _FIRST_RETRY
    while True:
        try:
            await attempt()
        except _FAILURES as error:
            log.warning("%s: %s", what, error)
            if errors is not None:
                errors.inc()
            await clock.sleep(pause * random.uniform(0.8, 1.2))
            pause = min(pause * 2, _MAX_RETRY)
        else:
            return


async def renew_client(client: rest.Client, certificates: store.CertificateStore, node_name: str) -> None:
    await _obtain_client(client, certificates, await _client_request(node_name))


async def _client_request(node_name: str) -> keys.KeyPair:
    return await keys.signing_request(f"system:node:{node_name}", "system:nodes")


async def _obtain_client(
    client: rest.Client, certificates: store.CertificateStore, pair: keys.KeyPair
) -> None:
    certificate = await requests.obtain(client, requests.CLIENT_SIGNER, pair.document)
    certificates.save(certificate, pair.key)
    log.info("client certificate saved in %s", certificates.current)


def write_kubeconfig(path: str, cluster: client_config.ClientConfig, certificate: str) -> None:
    """Writes a kubeconfig (mode 0600) for the bootstrap cluster that refers to the certificate file."""
    import base64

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


class Rotation:
    """Renews the client and serving certificates before they expire.

    ``on_serving`` receives the path of a new serving certificate. ``identity`` returns its DNS names and IP
    addresses, or None until the node is registered.
    """

    def __init__(
        self,
        client: rest.Client,
        clock: Clock,
        *,
        node_name: str,
        directory: str,
        kubeconfig: str,
        rotate_client: bool,
        request_serving: bool,
        identity: Callable[[], tuple[tuple[str, ...], tuple[str, ...]] | None],
        on_serving: Callable[[str], None],
    ) -> None:
        self._client = client
        self._clock = clock
        self._node_name = node_name
        self._directory = directory
        self._kubeconfig = kubeconfig
        self._rotate_client = rotate_client
        self._request_serving = request_serving
        self._identity = identity
        self._on_serving = on_serving

    async def run(self) -> None:
        client = client_store(self._directory) if self._uses_store() else None
        metrics.CLIENT_TTL.set_function(lambda: self._left(client))
        server = server_store(self._directory) if self._request_serving else None
        metrics.SERVER_TTL.set_function(lambda: self._left(server))
        async with asyncio.TaskGroup() as group:
            if self._rotate_client and self._uses_store():
                group.create_task(self._rotate_client_certificate(), name="rotate-client")
            if self._request_serving:
                group.create_task(self._keep_serving(), name="rotate-serving")

    def _left(self, certificates: store.CertificateStore | None) -> float:
        """Returns the seconds until expiry, or infinity if the kubelet does not manage the certificate."""
        found = certificates.validity() if certificates is not None else None
        return (found.not_after - self._clock.now()).total_seconds() if found is not None else math.inf

    def _uses_store(self) -> bool:
        return self._client.config.certificate_file == client_store(self._directory).current

    async def _rotate_client_certificate(self) -> None:
        certificates = client_store(self._directory)
        while True:
            await self._sleep_until_due(certificates)

            async def attempt() -> None:
                await renew_client(self._client, certificates, self._node_name)

            await until_done(attempt, self._clock, "client certificate rotation", metrics.CLIENT_RENEW_ERRORS)
            await self._client.reload(client_config.load_kubeconfig(self._kubeconfig))

    async def _keep_serving(self) -> None:
        certificates = server_store(self._directory)
        if certificates.usable(self._clock.now()):
            self._on_serving(certificates.current)
            # A certificate for the node's previous address fails verification, so renew it at once.
            if certificates.names((await self._registered())[1]):
                await self._sleep_until_due(certificates)
        while True:
            asked = await self._registered()

            async def attempt(wanted: tuple[tuple[str, ...], tuple[str, ...]] = asked) -> None:
                names, addresses = wanted
                pair = await keys.signing_request(
                    f"system:node:{self._node_name}", "system:nodes", names, addresses
                )
                certificate = await requests.obtain(self._client, requests.SERVING_SIGNER, pair.document)
                certificates.save(certificate, pair.key)

            await until_done(attempt, self._clock, "serving certificate", metrics.SERVER_RENEW_ERRORS)
            self._on_serving(certificates.current)
            log.info("serving certificate saved in %s", certificates.current)
            await self._sleep_until_due(certificates)

    async def _registered(self) -> tuple[tuple[str, ...], tuple[str, ...]]:
        identity = self._identity()
        while identity is None:
            await self._clock.sleep(0.5)
            identity = self._identity()
        return identity

    async def _sleep_until_due(self, certificates: store.CertificateStore) -> None:
        """Sleeps until 70% to 90% of the certificate's lifetime has passed."""
        found = certificates.validity()
        if found is None:
            return
        due = found.fraction(random.uniform(0.7, 0.9))
        while True:
            left = (due - self._clock.now()).total_seconds()
            if left <= 0:
                return
            # Sleep in steps, so that a clock jump cannot make the certificate expire unnoticed.
            await self._clock.sleep(min(left, 600.0))
