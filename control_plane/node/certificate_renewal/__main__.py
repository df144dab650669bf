"""Entry point: ``python -m control_plane.node.certificate_renewal --renew-before=2592000``."""

import argparse
import asyncio
import datetime
import functools
import logging
import os
import socket
import subprocess
import sys
from pathlib import Path

from cryptography import x509

from control_plane import GIT_VERSION
from control_plane.api import meta, node_credentials
from control_plane.api.errors import StatusError
from control_plane.api.resources import NAMESPACES, NODES
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.leaderelection import LeaderElectionConfig, LeaderElector, LostLeadership
from control_plane.client.rest import Client, Unavailable
from control_plane.component_base import logs
from control_plane.lib.tls import certificates
from control_plane.node.certificate_renewal import renew, service_restarts
from control_plane.node.kubelet.certificates import requests

log = logging.getLogger("control_plane.node.certificate_renewal")

_SIGNING_TIMEOUT = 120.0
"""Seconds to wait for a CSR to be signed. The next timer run retries."""
_LEASE = LeaderElectionConfig(
    name="kubeforge-renewal",
    identity=socket.gethostname(),
    # The API may be unavailable while this machine's API server, possibly the only one, restarts.
    lease_duration=300.0,
    renew_deadline=240.0,
)
_RESTART_LOCK_TIMEOUT = 900.0
"""Seconds to wait for other machines to finish restarting. After that, renewal proceeds anyway."""
_REPORT_TIMEOUT = 5.0
_API_TIMEOUT = 30.0
"""Seconds after which an unresponsive API is considered down, so that a restart does no harm."""


async def _request_certificate(
    tree: Path, subject: certificates.Subject, key: certificates.PrivateKey
) -> bytes:
    config = load_kubeconfig(str(tree / "kubelet.conf"))
    document = certificates.create_csr(subject, key).decode()
    async with (
        Client(config, f"kubeforge-renewal/{GIT_VERSION}") as client,
        asyncio.timeout(_SIGNING_TIMEOUT),
    ):
        return (await requests.obtain(client, requests.API_CLIENT_SIGNER, document)).encode()


async def _restart_outdated_services(tree: Path) -> None:
    """Restarts the services with renewed files, on one control-plane machine at a time."""

    async def restart() -> None:
        for unit in outdated_units:
            log.info("restarting %s to load the renewed files", unit)
            await asyncio.to_thread(service_restarts.restart_unit, unit)

    outdated_units = service_restarts.outdated_units(
        tree, {unit: service_restarts.unit_start_time(unit) for unit in service_restarts.FILES_BY_UNIT}
    )
    if "kube-apiserver" not in outdated_units:
        await restart()
        return
    async with Client(
        load_kubeconfig(str(tree / "admin.conf")), f"kubeforge-renewal/{GIT_VERSION}"
    ) as client:
        try:
            async with asyncio.timeout(_API_TIMEOUT):
                await _wait_for_api_server(client)
            async with asyncio.timeout(_RESTART_LOCK_TIMEOUT):
                await LeaderElector(client, _LEASE).run(restart)
        except (TimeoutError, LostLeadership) as error:
            log.warning("restarting without the lease: %s", str(error) or "timed out waiting for it")
            await restart()


async def _wait_for_api_server(client: Client) -> None:
    while True:
        try:
            await client.get(NAMESPACES, "kube-system")
        except StatusError, Unavailable:
            await asyncio.sleep(1.0)
        else:
            return


async def _renew_and_restart(tree: Path, renew_before: datetime.timedelta) -> None:
    now = datetime.datetime.now(datetime.UTC)
    # These are not flags, because the unit also has to work with an earlier release after a rollback.
    seconds = os.environ.get("CERTIFICATE_LIFETIME_SECONDS")
    lifetime = datetime.timedelta(seconds=float(seconds)) if seconds else None
    revoked_until = int(os.environ.get("CERTIFICATES_REVOKED_UNTIL") or 0)
    try:
        if path := renew.rescue_kubelet_certificate(tree, now, lifetime, revoked_until):
            log.info("renewed %s, which was not valid", path)
        for path in await renew.renew_expiring_certificates(
            tree, now, renew_before, functools.partial(_request_certificate, tree), lifetime, revoked_until
        ):
            log.info("renewed %s", path)
    finally:
        # Restart them even if another certificate could not be renewed.
        await _restart_outdated_services(tree)


async def report_outcome(tree: Path, failure: str) -> None:
    """Keeps the failure on this machine's Node, where the control plane's notifier finds it."""
    try:
        config = load_kubeconfig(str(tree / "kubelet.conf"))
        subject = x509.load_pem_x509_certificate(config.identity_pem()).subject
        name = str(subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)[0].value).removeprefix(
            "system:node:"
        )
        async with (
            Client(config, f"kubeforge-renewal/{GIT_VERSION}") as client,
            asyncio.timeout(_REPORT_TIMEOUT),
        ):
            annotations = meta.annotations_of(await client.get(NODES, name))
            if annotations.get(node_credentials.RENEWAL_FAILURE, "") != failure:
                patch = {"metadata": {"annotations": {node_credentials.RENEWAL_FAILURE: failure or None}}}
                await client.patch(NODES, name, patch)
    except (ConfigError, StatusError, Unavailable, OSError, ValueError) as error:
        log.debug("cannot record the outcome on the Node: %s", error)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="kubeforge-renewal", description="renew this machine's certificates"
    )
    parser.add_argument(
        "--tree", type=Path, default=Path("/etc/kubernetes"), help="directory of the certificates"
    )
    parser.add_argument(
        "--renew-before",
        type=float,
        required=True,
        help="renew certificates that have fewer than this many seconds left",
    )
    arguments = parser.parse_args()
    logs.configure(2)
    try:
        asyncio.run(_renew_and_restart(arguments.tree, datetime.timedelta(seconds=arguments.renew_before)))
    except (
        renew.CAKeyMissing,
        requests.RequestDenied,
        ConfigError,
        StatusError,
        Unavailable,
        TimeoutError,
        OSError,
        ValueError,
        subprocess.CalledProcessError,
    ) as error:
        reason = str(error) or "the control plane did not sign the request in time"
        asyncio.run(report_outcome(arguments.tree, reason[:1000]))
        print(f"Error: {reason}", file=sys.stderr)
        return 1
    asyncio.run(report_outcome(arguments.tree, ""))
    return 0


if __name__ == "__main__":
    sys.exit(main())
