"""Entry point of metrics-relay."""

import asyncio
import sys
from pathlib import Path

from prometheus_client import REGISTRY

from control_plane import GIT_VERSION
from control_plane.component_base import app, logs, secure_port, serving
from control_plane.component_base.delegated_auth import DelegatedAuth
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values
from control_plane.node.metrics_relay.certificate_expiry import CertificateExpiryCollector
from control_plane.node.metrics_relay.relay import NAME, Relay

FLAG_SET = FlagSet(
    NAME,
    (
        Flag("kubeconfig", "string", "", "path to the kubeconfig for TokenReviews and SubjectAccessReviews"),
        Flag("bind-address", "string", "0.0.0.0", "address to listen on"),
        Flag("secure-port", "int", 10269, "port for HTTPS"),
        Flag("tls-cert-file", "string", "", "serving certificate (default: a self-signed one)"),
        Flag("tls-private-key-file", "string", "", "private key for --tls-cert-file"),
        Flag("components", "strings", (), "name=port pairs of the components on 127.0.0.1"),
        Flag("pki-dir", "string", "/etc/kubernetes/pki", "directory of the certificates to report on"),
    ),
)


def component_ports(values: Values) -> dict[str, int]:
    """Parses ``--components`` into ports by component name.

    Raises: UsageError.
    """
    ports = {}
    for pair in values.get_string_list("components"):
        name, _, port = pair.partition("=")
        if not port.isdecimal() or not 0 < int(port) < 65536:
            raise UsageError(f"--components: {pair!r} is not a name and a port, such as kube-proxy=10249")
        ports[name] = int(port)
    return ports


async def serve(values: Values, stop: asyncio.Event) -> None:
    """Runs the relay until ``stop`` is set.

    Raises: UsageError.
    """
    kubeconfig = values.get_string("kubeconfig")
    context = serving.tls_context(
        values.get_string("tls-cert-file"), values.get_string("tls-private-key-file")
    )
    relay = Relay(component_ports(values))
    async with secure_port.client_from_kubeconfig(kubeconfig, "kubeconfig", NAME) as client:
        REGISTRY.register(CertificateExpiryCollector(Path(values.get_string("pki-dir")), Path(kubeconfig)))
        auth = DelegatedAuth(client, anonymous=False)
        server = serving.HealthServer(auth=auth, name=NAME, flags=values, relay=relay.relay_metrics)
        await server.start(values.get_string("bind-address"), values.get_int("secure-port"), context)
        app.notify("READY=1")
        try:
            await stop.wait()
        finally:
            await server.stop()
            relay.close()


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, component_ports)
    logs.start(values)
    raise SystemExit(app.run(lambda stop: serve(values, stop)))


if __name__ == "__main__":
    main()
