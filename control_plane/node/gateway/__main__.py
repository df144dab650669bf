"""Entry point of gateway, which configures the node's HAProxy from Ingresses and Gateways."""

import asyncio
import socket
import sys
from pathlib import Path

from control_plane import GIT_VERSION
from control_plane.api import name_servers
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import app, logs, subprocesses
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values
from control_plane.component_base.serving import HealthServer
from control_plane.lib.clock import RealClock
from control_plane.lib.gateway import limits, trusted_proxies
from control_plane.lib.tls import trust
from control_plane.node.gateway import bind_lines, haproxy_config
from control_plane.node.gateway.agent import Agent
from control_plane.node.gateway.haproxy_process import Process

FLAG_SET = FlagSet(
    "gateway",
    (
        Flag("kubeconfig", "string", "", "path to the kubeconfig"),
        Flag(
            "http-bind-address",
            "string",
            "*:80",
            "address on which HAProxy listens for HTTP; * means all addresses",
        ),
        Flag(
            "https-bind-address",
            "string",
            "*:443",
            "address on which HAProxy listens for HTTPS; * means all addresses",
        ),
        Flag(
            "metrics-bind-address", "string", "127.0.0.1:10264", "address on which HAProxy serves its metrics"
        ),
        Flag("previous-ports", "strings", (), "ports for HTTP and HTTPS to serve too while the ports change"),
        Flag("max-connections", "int", 8000, "maximum number of concurrent HAProxy connections"),
        Flag("timeout", "duration", 60.0, "how long a pod or a client may be idle during a request"),
        Flag(
            "max-header-kib", "int", limits.HEADER_BYTES >> 10, "maximum size of a message's headers, in KiB"
        ),
        Flag("name-servers", "strings", (), "name servers for auth-url (default: those of /etc/resolv.conf)"),
        Flag("trusted-proxies", "strings", (), "CIDRs whose X-Forwarded-For and X-Forwarded-Proto are used"),
        Flag("proxy-protocol-sources", "strings", (), "CIDRs that must send a PROXY protocol header"),
        Flag("access-log", "bool", True, "make HAProxy log each request"),
        Flag("state-dir", "string", "/var/lib/gateway", "directory for HAProxy's files"),
        Flag("run-dir", "string", "/run/gateway-haproxy", "directory for HAProxy's sockets"),
        Flag("healthz-bind-address", "string", "127.0.0.1:10265", "address for health checks and metrics"),
    ),
)


def settings_from_flags(values: Values) -> haproxy_config.Settings:
    """Validates the flags and builds the HAProxy settings.

    Raises: ``UsageError``.
    """
    addresses = {name: values.get_string(f"{name}-bind-address") for name in ("http", "https", "metrics")}
    for name, text in addresses.items():
        host, _, port = text.rpartition(":")
        if not host or any(char.isspace() for char in text) or not port.isdigit() or int(port) > 65535:
            raise UsageError(f"--{name}-bind-address: {text!r} is not an address and a port")
    if values.get_int("max-connections") < 1 or values.get_duration_seconds("timeout") < 1:
        raise UsageError("--max-connections must be at least 1, and --timeout at least 1s")
    if not 16 <= values.get_int("max-header-kib") <= 256:
        raise UsageError("--max-header-kib must be between 16 and 256")
    try:
        servers = [name_servers.parse_server(text) for text in values.get_string_list("name-servers")]
    except ValueError as error:
        raise UsageError(f"--name-servers: {error}") from error
    previous = values.get_string_list("previous-ports")
    if previous and (
        len(previous) != 2 or not all(port.isdecimal() and 0 < int(port) < 65536 for port in previous)
    ):
        raise UsageError("--previous-ports must be two ports, such as 80,443")
    return haproxy_config.Settings(
        previous_ports=tuple(map(int, previous)),
        http=addresses["http"],
        https=addresses["https"],
        metrics=addresses["metrics"],
        header_bytes=values.get_int("max-header-kib") << 10,
        name_servers=tuple(f"{address}:{port}" for address, port in servers),
        password_socket=str(Path(values.get_string("state-dir")).absolute() / "passwords.sock"),
        socket=str(Path(values.get_string("run-dir")) / "admin.sock"),
        max_connections=values.get_int("max-connections"),
        timeout=int(values.get_duration_seconds("timeout")),
        access_log=values.get_bool("access-log"),
        ipv6=bind_lines.has_ipv6(),
        authorities=next((path for path in trust.SYSTEM_BUNDLES if Path(path).exists()), ""),
        trusted_proxies=_proxy_ranges(values, "trusted-proxies"),
        proxy_protocol_sources=_proxy_ranges(values, "proxy-protocol-sources"),
    )


def _proxy_ranges(values: Values, flag: str) -> tuple[str, ...]:
    try:
        return tuple(str(trusted_proxies.parse_range(text)) for text in values.get_string_list(flag))
    except ValueError as error:
        raise UsageError(f"--{flag}: {error}") from error


async def serve(values: Values, stop: asyncio.Event) -> None:
    """Runs the gateway until ``stop`` is set.

    Raises: UsageError.
    """
    settings = settings_from_flags(values)
    try:
        config = load_kubeconfig(values.get_string("kubeconfig"))
    except ConfigError as error:
        raise UsageError(f"--kubeconfig: {error}") from error
    host, _, port = values.get_string("healthz-bind-address").rpartition(":")
    clock = RealClock()
    sockets = Path(values.get_string("run-dir"))
    process = Process(
        Path(values.get_string("state-dir")), sockets / "admin.sock", sockets / "master.sock", clock
    )
    async with Client(config, f"gateway/{GIT_VERSION}") as client:
        informers = SharedInformerFactory(client, clock)
        recorder = EventRecorder(client, "gateway", host=socket.gethostname(), clock=clock)
        agent = Agent(client, informers, process, settings, clock, recorder)
        try:
            await agent.install_initial_config()
        except (subprocesses.CommandError, OSError) as error:
            raise UsageError(f"HAProxy cannot be configured: {error}") from error
        health = HealthServer(checks={"haproxy": lambda: agent.sync_error}, name="gateway", flags=values)
        await health.start(host, int(port), None)
        app.notify("READY=1")
        try:
            await app.run_until_stopped(
                stop,
                ("informers", informers.run),
                ("secrets", agent.secret_watches.run),
                ("config-maps", agent.config_map_watches.run),
                ("passwords", agent.password_server.run),
                ("gateway", agent.run),
                ("events", recorder.run),
                ("kinds", agent.gateway_api_informers.run),
            )
        finally:
            await health.stop()


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, settings_from_flags)
    logs.start(values)
    raise SystemExit(app.run(lambda stop: serve(values, stop)))


if __name__ == "__main__":
    main()
