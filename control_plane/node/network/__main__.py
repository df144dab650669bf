"""Entry point of kube-network: makes pod addresses routable between nodes and enforces NetworkPolicies."""

import asyncio
import ipaddress
import logging
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

from control_plane import GIT_VERSION
from control_plane.api import address_ranges
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import app, logs, subprocesses
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values
from control_plane.component_base.serving import HealthServer
from control_plane.lib.clock import RealClock
from control_plane.node.network import (
    bgp,
    bgp_speaker,
    checksum_offload,
    ipsec,
    keepalived,
    pod_routes,
    vrrp,
    wireguard,
)
from control_plane.node.network.agent import CONFIG_NAME, NetworkAgent, Settings, clean_up_node_network
from control_plane.node.network.host_ports import HostPorts
from control_plane.node.network.policy import families, gate
from control_plane.node.network.policy.enforcer import Enforcer

log = logging.getLogger(__name__)

FLAG_SET = FlagSet(
    "kube-network",
    (
        Flag("kubeconfig", "string", "", "path to the kubeconfig"),
        Flag("hostname-override", "string", "", "name of this node (default: the host name)"),
        Flag("cluster-cidr", "strings", (), "pod CIDRs; an IP family has two while its CIDR changes"),
        Flag("mode", "string", "routes", '"routes" (nodes on one link), "vxlan" or "none"'),
        Flag("mtu", "int", 0, "MTU of pods (default: the node interface's MTU minus the tunnel's overhead)"),
        Flag("vxlan-port", "int", pod_routes.VXLAN_PORT, "UDP port of VXLAN, the same on all nodes"),
        Flag("vxlan-checksum-offload", "string", "auto", '"true", "false" or "auto" (off with vmxnet3)'),
        Flag(
            "encryption",
            "string",
            "none",
            'encryption of traffic between nodes: "none", "wireguard" or "ipsec"',
        ),
        Flag("cni-bin-dir", "string", "/usr/lib/cni", "directory of the CNI plugins"),
        Flag(
            "cni-cache-dir",
            "string",
            "/var/lib/cni",
            "directory in which the container runtime caches CNI results",
        ),
        Flag(
            "cni-conf-dir", "string", "/etc/cni/net.d", "directory to which the CNI configuration is written"
        ),
        Flag(
            "known-pods-file",
            "string",
            gate.PODS_FILE,
            "file with the pods that may start under NetworkPolicies",
        ),
        Flag(
            "runtime-configs",
            "strings",
            gate.RUNTIME_CONFIGS,
            "glob patterns of the container runtime's configuration, to check that it uses --cni-bin-dir",
        ),
        Flag(
            "load-balancer-addresses",
            "strings",
            (),
            "address ranges of the LoadBalancer Services to announce",
        ),
        Flag(
            "bgp-config",
            "string",
            "",
            "file with this node's AS number, its BGP peers and what to announce to them",
        ),
        Flag(
            "load-balancer-interface",
            "string",
            "",
            "interface on which to announce them (default: the one with the node's address)",
        ),
        Flag("load-balancer-router-ids", "string", "100-250", "virtual router IDs, one for each address"),
        Flag("cleanup", "bool", False, "remove routes, tunnel, rules and CNI configuration, and exit"),
        Flag("healthz-bind-address", "string", "127.0.0.1:10261", "address for health checks and metrics"),
    ),
)


def settings_from_flags(values: Values, bgp_settings: bgp_speaker.Settings | None) -> Settings:
    """Validates the flags and builds the network agent's settings.

    Raises: ``UsageError``.
    """
    cidrs = values.get_string_list("cluster-cidr")
    try:
        networks = [ipaddress.ip_network(cidr) for cidr in cidrs]
    except ValueError as error:
        raise UsageError(f"--cluster-cidr: {error}") from error
    if not networks:
        raise UsageError("--cluster-cidr must have at least one network")
    if values.get_string("mode") not in ("routes", "vxlan", "none"):
        raise UsageError(f"--mode must be 'routes', 'vxlan' or 'none', not {values.get_string('mode')!r}")
    if values.get_string("encryption") not in ("none", "wireguard", "ipsec"):
        raise UsageError(
            f"--encryption must be 'none', 'wireguard' or 'ipsec', not {values.get_string('encryption')!r}"
        )
    if not 0 < values.get_int("vxlan-port") < 2**16:
        raise UsageError(f"--vxlan-port must be between 1 and 65535, not {values.get_int('vxlan-port')}")
    if (offload := values.get_string("vxlan-checksum-offload")) not in checksum_offload.MODES:
        raise UsageError(f"--vxlan-checksum-offload must be 'auto', 'true' or 'false', not {offload!r}")
    return Settings(
        node_name=values.node_name(),
        cluster_cidrs=cidrs,
        mode=values.get_string("mode"),
        mtu=values.get_int("mtu"),
        vxlan_port=values.get_int("vxlan-port"),
        vxlan_checksum_offload=offload,
        cni_conf_dir=values.get_string("cni-conf-dir"),
        cni_bin_dir=values.get_string("cni-bin-dir"),
        cni_cache_dir=values.get_string("cni-cache-dir"),
        routed=_load_balancer_ranges(values) if _uses_bgp_for_load_balancers(bgp_settings) else (),
    )


def speaker_settings(values: Values) -> bgp_speaker.Settings | None:
    """Loads the BGP settings, or returns None if BGP is disabled.

    Raises: ``UsageError``.
    """
    path = values.get_string("bgp-config")
    if not path:
        return None
    try:
        configuration = bgp.decode(Path(path).read_bytes())
    except (OSError, ValueError) as error:
        raise UsageError(f"--bgp-config {path}: {error}") from error
    return bgp_speaker.Settings(
        node_name=values.node_name(), bgp=configuration, ranges=_load_balancer_ranges(values)
    )


def _uses_bgp_for_load_balancers(settings: bgp_speaker.Settings | None) -> bool:
    """Whether LoadBalancer IPs are announced by BGP instead of VRRP."""
    return settings is not None and "load_balancers" in settings.bgp.announce


def _load_balancer_ranges(values: Values) -> tuple[address_ranges.AddressRange, ...]:
    try:
        return address_ranges.parse_all(values.get_string_list("load-balancer-addresses"))
    except ValueError as error:
        raise UsageError(f"--load-balancer-addresses: {error}") from error


def announcer_settings(
    values: Values, bgp_settings: bgp_speaker.Settings | None = None
) -> keepalived.Settings | None:
    """Builds the VRRP settings, or returns None if no address is announced on layer 2.

    Raises: ``UsageError``.
    """
    ranges = _load_balancer_ranges(values)
    if not ranges or _uses_bgp_for_load_balancers(bgp_settings):
        return None
    text = values.get_string("load-balancer-router-ids")
    try:
        first_id, last_id = keepalived.parse_router_ids(text)
    except ValueError as error:
        raise UsageError(f"--load-balancer-router-ids: {error}") from error
    count = address_ranges.largest_family_size(ranges)
    if count > last_id - first_id + 1:
        raise UsageError(f"--load-balancer-router-ids: {text} is not enough for {count} addresses")
    return keepalived.Settings(
        node_name=values.node_name(),
        vrrp=vrrp.Settings(
            ranges=ranges, first_id=first_id, interface=values.get_string("load-balancer-interface")
        ),
    )


def validate(values: Values) -> None:
    """Checks the flags for ``--validate-only``.

    Raises: UsageError.
    """
    bgp_settings = speaker_settings(values)
    settings_from_flags(values, bgp_settings)
    announcer_settings(values, bgp_settings)


async def serve(values: Values, stop: asyncio.Event) -> None:
    pod_gate = gate.Gate(
        Path(values.get_string("known-pods-file")),
        Path(values.get_string("cni-bin-dir")),
        Path(values.get_string("cni-conf-dir"), CONFIG_NAME),
        values.get_string_list("runtime-configs"),
    )
    if values.get_bool("cleanup"):
        try:
            await keepalived.stop(keepalived.CONFIG_DIRECTORY)
            await bgp_speaker.stop(bgp_speaker.CONFIG_DIRECTORY)
            await clean_up_node_network(values.get_string("cni-conf-dir"), values.get_string("cni-cache-dir"))
            pod_gate.remove()
        except (subprocesses.CommandError, OSError) as error:
            raise UsageError(f"not everything could be removed: {error}") from error
        return
    bgp_settings = speaker_settings(values)
    settings, announcer_config = (
        settings_from_flags(values, bgp_settings),
        announcer_settings(values, bgp_settings),
    )
    try:
        config = load_kubeconfig(values.get_string("kubeconfig"))
    except ConfigError as error:
        raise UsageError(str(error)) from error
    host, _, port = values.get_string("healthz-bind-address").rpartition(":")
    clock = RealClock()
    async with Client(config, f"kube-network/{GIT_VERSION}") as client:
        informers = SharedInformerFactory(client, clock)
        checks: dict[str, Callable[[], str]] = {}
        workers: list[tuple[str, Callable[[], Awaitable[None]]]] = [("informers", informers.run)]
        if settings.mode != "none":
            may_start_pods = asyncio.Event()
            encryptions: dict[str, wireguard.Encryption] = {
                "wireguard": wireguard.Tunnel(client, settings.node_name),
                "ipsec": ipsec.Ipsec(
                    client, settings.node_name, lambda: load_kubeconfig(values.get_string("kubeconfig"))
                ),
            }
            active_encryption = encryptions.pop(values.get_string("encryption"), None)
            for encryption in encryptions.values():
                await encryption.remove()
            sandboxes = f"{values.get_string('cni-cache-dir')}/results"
            workers.append(("host-ports", HostPorts(sandboxes, values.get_string("cni-bin-dir"), clock).run))
            recorder = EventRecorder(client, "kube-network", host=settings.node_name, clock=clock)
            workers.append(("events", recorder.run))
            enforcer = Enforcer(
                informers,
                settings.node_name,
                clock,
                in_force=may_start_pods,
                sandboxes=sandboxes,
                recorder=recorder,
                gate=pod_gate,
                families=tuple(dict.fromkeys(map(families.family_of, settings.cluster_cidrs))),
            )
            agent = NetworkAgent(
                informers,
                settings,
                clock,
                may_start_pods,
                active_encryption,
                enforcer.isolates_new_pods,
                pod_gate.install_plugin,
            )
            checks["network"] = lambda: agent.not_ready_reason
            workers.append(("network", agent.run))
            checks["network-policies"] = lambda: enforcer.not_ready_reason
            workers.append(("network-policies", enforcer.run))
        if announcer_config is not None:
            addresses = keepalived.Announcer(informers, announcer_config, clock)
            checks["load-balancer-addresses"] = lambda: addresses.not_ready_reason
            workers.append(("addresses", addresses.run))
        else:
            await _stop_announcer(keepalived.stop(keepalived.CONFIG_DIRECTORY))
        if bgp_settings is not None and bgp_settings.bgp.peers:
            routes = bgp_speaker.Speaker(informers, bgp_settings, clock)
            checks["bgp"] = lambda: routes.not_ready_reason
            workers.append(("bgp", routes.run))
        else:
            await _stop_announcer(bgp_speaker.stop(bgp_speaker.CONFIG_DIRECTORY))
        health = HealthServer(checks=checks, name="kube-network", flags=values)
        await health.start(host, int(port), None)
        app.notify("READY=1")
        try:
            await app.run_until_stopped(stop, *workers)
        finally:
            await health.stop()


async def _stop_announcer(announcer_task: Awaitable[None]) -> None:
    """Stops an announcer that is no longer configured, and logs a failure."""
    try:
        await announcer_task
    except subprocesses.CommandError as error:
        log.warning("addresses are still announced: %s", error)


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, validate)
    logs.start(values)
    raise SystemExit(app.run(lambda stop: serve(values, stop)))


if __name__ == "__main__":
    main()
