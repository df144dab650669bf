"""Decides when the kubelet's client and serving certificates are due, and renews them.

Source: kubernetes pkg/kubelet/certificate/kubelet.go, k8s.io/client-go/util/certificate.
"""

import asyncio
import ipaddress
import logging
import math
import os
import random
from collections import Counter
from collections.abc import Callable

from control_plane.api import v1
from control_plane.client import config as client_config
from control_plane.client import rest
from control_plane.lib.backoff import exponential_delay
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import metrics
from control_plane.node.kubelet.certificates import keys, requests, store
from control_plane.node.kubelet.certificates.tls_bootstrap import (
    client_cert_store,
    renew_client_certificate,
    retry_until_success,
    serving_cert_store,
)

log = logging.getLogger(__name__)


#: How often the serving certificate is compared with the node's addresses, in seconds.
_ADDRESS_CHECK_SECONDS = 10.0
_CLOCK_CHECK_SECONDS = 60.0
_MAX_PAUSE_SECONDS = 24 * 3600.0

type Identity = tuple[tuple[str, ...], tuple[str, ...]]
"""DNS names and IP addresses."""


def node_serving_identity(node: v1.Node | None) -> Identity | None:
    """Returns the addresses in a Node's status, which a cloud provider may set, or None without an IP."""
    hostnames: dict[str, None] = {}
    addresses: dict[str, None] = {}
    for entry in ((node or {}).get("status") or {}).get("addresses") or ():
        try:
            addresses[str(ipaddress.ip_address(entry["address"]))] = None
        except ValueError:
            if entry["address"] and not entry["type"].endswith("IP"):
                hostnames[entry["address"]] = None
    return (tuple(hostnames), tuple(addresses)) if addresses else None


class Rotation:
    """Renews the client and serving certificates before they expire.

    ``on_serving`` receives the path of a new serving certificate. ``identity`` returns its DNS names and IP
    addresses, or None until the node is registered. ``bootstrap_kubeconfig`` replaces an expired client
    certificate.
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
        bootstrap_kubeconfig: str = "",
    ) -> None:
        self._bootstrap_kubeconfig = bootstrap_kubeconfig
        self._client = client
        self._clock = clock
        self._node_name = node_name
        self._cert_dir = directory
        self._kubeconfig_path = kubeconfig
        self._rotate_client_cert = rotate_client
        self._request_serving_cert = request_serving
        self._get_serving_identity = identity
        self._on_serving_cert = on_serving
        #: How many certificates in a row were due as soon as they were issued, by path.
        self._misdated_counts: Counter[str] = Counter()

    async def run(self) -> None:
        client = client_cert_store(self._cert_dir) if self._client_uses_cert_store() else None
        metrics.CLIENT_TTL.set_function(lambda: self._seconds_until_expiry(client))
        server = serving_cert_store(self._cert_dir) if self._request_serving_cert else None
        metrics.SERVER_TTL.set_function(lambda: self._seconds_until_expiry(server))
        async with asyncio.TaskGroup() as group:
            if self._rotate_client_cert and self._client_uses_cert_store():
                group.create_task(self._rotate_client_certificate(), name="rotate-client")
            if self._request_serving_cert:
                group.create_task(self._rotate_serving_certificate(), name="rotate-serving")

    def _seconds_until_expiry(self, certificates: store.CertificateStore | None) -> float:
        """Returns the seconds until expiry, or infinity if the kubelet does not manage the certificate."""
        period = certificates.validity() if certificates is not None else None
        return (period.not_after - self._clock.now()).total_seconds() if period is not None else math.inf

    def _client_uses_cert_store(self) -> bool:
        return self._client.config.certificate_file == client_cert_store(self._cert_dir).current_path

    async def _rotate_client_certificate(self) -> None:
        certificates, pause = client_cert_store(self._cert_dir), 0.0
        while True:
            await self._sleep_until_rotation_due(certificates, pause=pause)
            due = certificates.validity()

            async def attempt(due: object = due) -> None:
                if certificates.validity() != due and certificates.is_usable(self._clock.now()):
                    return  # The machine's renewal service has signed a new one.
                if certificates.is_usable(self._clock.now()) or not os.path.exists(
                    self._bootstrap_kubeconfig
                ):
                    await renew_client_certificate(self._client, certificates, self._node_name)
                    return
                # The certificate has expired, as after a long suspension, and cannot request its successor.
                config = client_config.load_kubeconfig(self._bootstrap_kubeconfig)
                async with rest.Client(config, "kubelet") as client:
                    await renew_client_certificate(client, certificates, self._node_name)

            await retry_until_success(
                attempt, self._clock, "client certificate rotation", metrics.CLIENT_RENEW_ERRORS
            )
            await self._client.reload(client_config.load_kubeconfig(self._kubeconfig_path))
            pause = self._pause_after_rotation(certificates)

    async def _rotate_serving_certificate(self) -> None:
        certificates = serving_cert_store(self._cert_dir)
        if certificates.is_usable(self._clock.now()):
            self._on_serving_cert(certificates.current_path)
            # A certificate for the node's previous address fails verification, so renew it at once.
            identity = await self._wait_for_node_identity()
            if certificates.covers_subject_alt_names(identity[1], identity[0]):
                await self._sleep_until_rotation_due(certificates, identity)
        while True:
            requested_identity = await self._wait_for_node_identity()

            async def attempt(target: tuple[tuple[str, ...], tuple[str, ...]] = requested_identity) -> None:
                names, addresses = target
                pair = await keys.generate_key_and_csr(
                    f"system:node:{self._node_name}", "system:nodes", names, addresses
                )
                certificate = await requests.obtain(self._client, requests.SERVING_SIGNER, pair.document)
                certificates.save(certificate, pair.key)

            await retry_until_success(
                attempt, self._clock, "serving certificate", metrics.SERVER_RENEW_ERRORS
            )
            self._on_serving_cert(certificates.current_path)
            log.info("serving certificate saved in %s", certificates.current_path)
            pause = self._pause_after_rotation(certificates)
            await self._sleep_until_rotation_due(certificates, requested_identity, pause)

    def _pause_after_rotation(self, certificates: store.CertificateStore) -> float:
        """Returns how long to keep a new certificate even if it looks due, as all do under a wrong clock.

        The pause doubles, so that a node whose clock is behind ends up with one that has become valid.
        """
        period, path = certificates.validity(), certificates.current_path
        if period is None or period.not_before <= self._clock.now() < period.time_at_lifetime_fraction(0.7):
            del self._misdated_counts[path]
            return 0.0
        log.warning("%s is new but already due; check this machine's clock", path)
        lifetime = (period.not_after - period.not_before).total_seconds()
        longest = min(_MAX_PAUSE_SECONDS, lifetime / 10)
        self._misdated_counts[path] += 1
        return exponential_delay(_CLOCK_CHECK_SECONDS, longest, self._misdated_counts[path] - 1)

    async def _wait_for_node_identity(self) -> tuple[tuple[str, ...], tuple[str, ...]]:
        identity = self._get_serving_identity()
        while identity is None:
            await self._clock.sleep(0.5)
            identity = self._get_serving_identity()
        return identity

    async def _sleep_until_rotation_due(
        self, certificates: store.CertificateStore, identity: Identity | None = None, pause: float = 0.0
    ) -> None:
        """Sleeps until 70% to 90% of the lifetime has passed, or the node's addresses exceed ``identity``.

        Only a change of the addresses ends it in less than ``pause`` seconds.
        """
        period = certificates.validity()
        if period is None:
            return
        rotation_deadline = period.time_at_lifetime_fraction(random.uniform(0.7, 0.9))
        paused_until = self._clock.monotonic() + pause
        while True:
            now = self._clock.now()
            seconds_until_due = (rotation_deadline - now).total_seconds() if now >= period.not_before else 0.0
            remaining_seconds = max(seconds_until_due, paused_until - self._clock.monotonic())
            if remaining_seconds <= 0:
                return
            current_identity = identity and self._get_serving_identity()
            if (
                identity
                and current_identity
                and not {*current_identity[0], *current_identity[1]} <= {*identity[0], *identity[1]}
            ):
                return
            # Sleep in steps, so that a clock jump cannot make the certificate expire unnoticed.
            step = _ADDRESS_CHECK_SECONDS if identity else _CLOCK_CHECK_SECONDS
            await self._clock.sleep(min(remaining_seconds, step))
