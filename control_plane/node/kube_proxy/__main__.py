"""Entry point of kube-proxy: programs Service addresses into the kernel."""

import asyncio
import logging
import sys
from functools import partial
from pathlib import Path

import msgspec

from control_plane import GIT_VERSION
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import app, logs, subprocesses
from control_plane.component_base.flags import UsageError, Values
from control_plane.component_base.serving import HealthServer
from control_plane.lib.clock import RealClock
from control_plane.node.kube_proxy import conntrack_settings, dns_guard, other_family, service_cidr_routes
from control_plane.node.kube_proxy.config import FLAG_SET, IPTABLES, IPVS, build_settings, render_config
from control_plane.node.kube_proxy.healthcheck import HealthServers
from control_plane.node.kube_proxy.iptables import localhost
from control_plane.node.kube_proxy.ipvs import kernel
from control_plane.node.kube_proxy.proxier import MODES, Proxier

log = logging.getLogger(__name__)


async def remove_all_proxy_rules() -> None:
    """Removes the rules of all proxy modes.

    Raises: UsageError if a command fails.
    """
    for ipv6 in (False, True):
        try:
            await service_cidr_routes.sync((), "", ipv6=ipv6)
        except subprocesses.CommandError as error:  # For example without IPv6. The rules still have to go.
            log.warning("cannot remove the routes for the Service CIDRs: %s", error)
    for name, mode in MODES.items():
        for family in ("ip", "ip6"):
            try:
                await mode.remove(family)
            except subprocesses.CommandError as error:
                raise UsageError(f"the rules of mode {name} could not be removed: {error}") from error
    try:
        await dns_guard.remove()
    except subprocesses.CommandError as error:
        raise UsageError(f"the table {dns_guard.TABLE} could not be removed: {error}") from error


async def serve(values: Values, stop: asyncio.Event) -> None:
    if values.get_bool("cleanup"):
        await remove_all_proxy_rules()
        return
    if values.get_string("write-config-to"):
        _write_config_file(render_config(values), values.get_string("write-config-to"))
        return
    settings = build_settings(values)
    if values.get_bool("init-only"):
        conntrack_settings.apply(settings.conntrack)
        if settings.mode == IPTABLES:
            localhost.enable_localhost_node_ports(settings)
        if settings.mode == IPVS:
            await kernel.prepare_kernel(settings.virtual_servers)
        return
    try:
        config = load_kubeconfig(settings.kubeconfig)
        if values.get_string("master"):
            config = msgspec.structs.replace(config, server=values.get_string("master").rstrip("/"))
    except ConfigError as error:
        raise UsageError(str(error)) from error
    if settings.verbosity or settings.logging_format:
        logs.configure(settings.verbosity or values.get_int("v"), settings.logging_format or "text")
    clock = RealClock()
    for warning in settings.warnings:
        log.warning(warning)
    app.adjust_oom_score(settings.oom_score_adj)
    conntrack_settings.apply(settings.conntrack)
    if settings.mode == IPVS:
        await kernel.prepare_kernel(settings.virtual_servers)
    async with Client(config, f"kube-proxy/{GIT_VERSION}") as client:
        informers = SharedInformerFactory(client, clock)
        recorder = EventRecorder(client, "kube-proxy", host=settings.node_name, clock=clock)
        proxiers = {
            family: Proxier(informers, settings, clock, family=family, recorder=recorder)
            for family in settings.cluster_cidrs
        }
        servers = HealthServers(tuple(proxiers.values()), settings, clock, recorder)

        def add_proxier(family: str) -> Proxier:
            proxier = Proxier(informers, settings, clock, family=family, recorder=recorder)
            servers.add_proxier(proxier)
            return proxier

        first_proxier = next(iter(proxiers.values()))
        waiting_families = [
            (
                f"proxier-{family}",
                partial(other_family.run_when_used, first_proxier, partial(add_proxier, family)),
            )
            for family in {"ip", "ip6"} - proxiers.keys()
        ]
        await servers.start()
        host, _, port = settings.metrics_bind_address.rpartition(":")
        host = host.strip("[]")
        metrics = HealthServer(
            texts={"/proxyMode": settings.mode}, name="kube-proxy", flags=values, profiling=settings.profiling
        )
        await metrics.start(host, int(port), None)
        app.notify("READY=1")
        try:
            await app.run_until_stopped(
                stop,
                ("informers", informers.run),
                *((f"proxier-{family}", proxier.run) for family, proxier in proxiers.items()),
                *((f"routes-{family}", proxier.maintain_routes) for family, proxier in proxiers.items()),
                *waiting_families,
                ("dns-guard", dns_guard.DnsGuard(informers, settings.node_name, clock).run),
                ("events", recorder.run),
                ("health", servers.run),
            )
        finally:
            await servers.stop()
            await metrics.stop()


def _write_config_file(text: str, path: str) -> None:
    try:
        Path(path).write_text(text)
    except OSError as error:
        raise UsageError(f"cannot write {path} (--write-config-to): {error.strerror}") from error
    log.info("Wrote configuration to %s", path)


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, build_settings)
    logs.start(values)
    raise SystemExit(app.run(lambda stop: serve(values, stop)))


if __name__ == "__main__":
    main()
