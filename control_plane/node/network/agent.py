"""Reconciles the node's CNI configuration, IP forwarding, routes or tunnel, and masquerading.

Node changes, lost routes and a timer trigger a full sync, which changes only what differs from the kernel's
state. Routes survive a restart of this process.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from control_plane.api import node_addresses
from control_plane.api.address_ranges import AddressRange
from control_plane.api.meta import Object
from control_plane.client.controller import Controller
from control_plane.client.informer import SharedInformerFactory
from control_plane.component_base import nft_command, subprocesses
from control_plane.component_base.nft_watch import TableWatch
from control_plane.lib.clock import Clock
from control_plane.node.network import (
    addresses,
    cni_configuration,
    cni_file,
    ipsec,
    masquerade,
    node_informer,
    pod_routes,
    route_watch,
    vxlan,
    wireguard,
)
from control_plane.node.network.mtu import has_address, pod_mtu
from control_plane.node.network.policy import pods as policy_table

log = logging.getLogger(__name__)

_RESYNC = 30.0
_GUARD_SECONDS = 10.0
#: Gathers a burst of route changes into one sync, and bounds the cost of a program that keeps deleting them.
_ROUTE_REPAIR_DELAY = 0.5
_ISOLATION_POLL_SECONDS = 1.0
CONFIG_NAME = "10-kubeforge.conflist"


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The node's network settings. ``routed`` has the LoadBalancer ranges that routers send to nodes."""

    node_name: str
    cluster_cidrs: tuple[str, ...]
    mode: str = "routes"
    mtu: int = 0
    cni_conf_dir: str = "/etc/cni/net.d"
    cni_bin_dir: str = "/usr/lib/cni"
    cni_cache_dir: str = "/var/lib/cni"
    routed: tuple[AddressRange, ...] = ()
    vxlan_port: int = pod_routes.VXLAN_PORT
    vxlan_checksum_offload: str = "auto"


class NetworkAgent:
    """Sets up and maintains pod networking on this node.

    Pods cannot start without the CNI configuration, which a reboot removes. It is written only once
    ``may_start_pods`` is set, so that no pod starts before NetworkPolicies are enforced.
    """

    def __init__(
        self,
        informers: SharedInformerFactory,
        settings: Settings,
        clock: Clock,
        may_start_pods: asyncio.Event,
        encrypted: wireguard.Encryption | None = None,
        isolates_new_pods: Callable[[Sequence[str]], bool] = lambda cidrs: True,
        install_ipam: Callable[[], str] = lambda: cni_configuration.IPAM,
    ) -> None:
        self._install_ipam = install_ipam
        self._isolates_new_pods = isolates_new_pods
        self._settings = settings
        self._encryption = encrypted
        self._may_start_pods = may_start_pods
        self._node_informer = node_informer.shared_node_informer(informers)
        self._controller: Controller[str] = Controller("network", self.reconcile, workers=1, clock=clock)
        self._node_informer.add_handler(
            on_add=self._enqueue_sync, on_update=self._on_update, on_delete=self._enqueue_sync
        )
        self._cni_config_file = cni_file.ConfigFile(
            Path(settings.cni_conf_dir, CONFIG_NAME),
            Path(settings.cni_cache_dir),
            Path(settings.cni_bin_dir),
            clock,
        )
        self._applied_rules = ""
        self._mtu = 0
        self._nft_table_watch = TableWatch(masquerade.TABLE, lambda: self._controller.enqueue("sync"))
        self._route_watch = route_watch.RouteWatch(
            lambda: self._controller.queue.add_after("sync", _ROUTE_REPAIR_DELAY)
        )
        self.not_ready_reason = "not synced yet"

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        self._nft_table_watch.start()
        self._route_watch.start()
        self._controller.enqueue("sync")
        try:
            await self._controller.run()
        finally:
            self._nft_table_watch.stop()
            self._route_watch.stop()

    def _enqueue_sync(self, _: Object) -> None:
        self._controller.enqueue("sync")

    def _on_update(self, old: Object, new: Object) -> None:
        getters = (
            node_addresses.routed_pod_cidrs,
            node_addresses.internal_ips,
            wireguard.public_key,
            ipsec.is_enabled,
        )
        if any(getter(old) != getter(new) for getter in getters):
            self._controller.enqueue("sync")

    async def reconcile(self, _: str) -> float | None:
        settings = self._settings
        local_node = self._node_informer.lister.get(settings.node_name)
        cidrs = node_addresses.routed_pod_cidrs(local_node) if local_node is not None else ()
        address = pod_routes.internal_ip(local_node) if local_node is not None else ""
        if not cidrs or not address:
            self.not_ready_reason = f"node {settings.node_name} has no pod CIDR yet"
            log.info("%s: waiting", self.not_ready_reason)
            return _RESYNC
        try:
            links = await vxlan.run_ip_command_json("-d", "address", "show")
            # While a VPN restarts, its interface is gone. Pods would keep a guessed MTU for good.
            if not self._mtu or has_address(links, address):
                self._mtu = settings.mtu or pod_mtu(links, address, settings.mode, self._encryption)
            mtu = self._mtu
            families = sorted({":" in cidr for cidr in cidrs})
            for ipv6 in families:
                await _enable_forwarding(ipv6=ipv6)
            if True in families:
                await _prepare_bridge(mtu)
            sources = masquerade.snat_sources(links, node_addresses.internal_ips(local_node or {}))
            await self._apply_rules(
                masquerade.render_ruleset(cidrs, settings.cluster_cidrs, settings.routed, sources)
            )
            encrypted_routes: dict[str, tuple[str, str]] = {}
            if self._encryption is not None:
                encrypted_routes = await self._encryption.ensure_tunnels(
                    cidrs, mtu, self._node_informer.lister.list()
                )
            await self._configure_bridge(links, local_node or {}, mtu)
            # Last, since a peer that cannot be reached must not keep this node's own pods from starting.
            targets = pod_routes.pod_cidr_peers(
                self._node_informer.lister.list(), settings.node_name, settings.mode
            )
            if settings.mode == "vxlan":
                await vxlan.ensure_device(
                    address, cidrs, mtu, targets, settings.vxlan_port, settings.vxlan_checksum_offload
                )
            for ipv6 in families:
                family_peers = [peer for peer in targets if (":" in peer.pod_cidr) == ipv6]
                family_routes = {
                    cidr: route for cidr, route in encrypted_routes.items() if (":" in cidr) == ipv6
                }
                await _sync_routes(
                    pod_routes.desired_routes(family_peers, settings.mode) | family_routes, ipv6=ipv6
                )
            # The CNI plugin may have changed the bridge, and a tunnel may have been recreated.
            links = await vxlan.run_ip_command_json("address", "show")
            await addresses.remove_stale(links, cidrs)
        except (subprocesses.CommandError, OSError) as error:
            self.not_ready_reason = str(error)
            raise TimeoutError(f"the network is not set up: {error}") from error
        self.not_ready_reason = ""
        return _RESYNC

    async def _configure_bridge(self, links: list[Object], node: Object, mtu: int) -> None:
        """Has new pods use the node's podCIDRs, while older ones keep their gateway in a previous range."""
        cidrs = node_addresses.pod_cidrs(node)
        previous_cidrs = node_addresses.routed_pod_cidrs(node)[len(cidrs) :]
        if previous_cidrs and not self._isolates_new_pods(cidrs):
            self._controller.queue.add_after("sync", _ISOLATION_POLL_SECONDS)
            return
        has_old_pods = addresses.bridge_serves_any(links, previous_cidrs)
        await self._write_cni_config(
            cni_configuration.cni_config(
                cidrs, mtu, sets_gateways=not has_old_pods, ipam=self._install_ipam()
            )
        )
        if has_old_pods:
            await addresses.add_gateways(cidrs)

    async def _write_cni_config(self, config: bytes) -> None:
        if not self._cni_config_file.path.exists():
            try:
                async with asyncio.timeout(_GUARD_SECONDS):
                    await self._may_start_pods.wait()
            except TimeoutError:
                self.not_ready_reason = "no pod can start until the NetworkPolicies are enforced"
                raise TimeoutError(self.not_ready_reason) from None
        await self._cni_config_file.sync(config)

    async def _apply_rules(self, rules: str) -> None:
        if rules == self._applied_rules and await _masquerade_table_exists():
            return
        await self._nft_table_watch.apply(rules)
        self._applied_rules = rules


async def clean_up_node_network(cni_conf_dir: str, cni_cache_dir: str = "/var/lib/cni") -> None:
    """Removes what this agent wrote; pods keep their interfaces. Raises ``CommandError``."""
    (Path(cni_conf_dir) / CONFIG_NAME).unlink(missing_ok=True)
    (Path(cni_cache_dir) / cni_file.SAVED_NAME).unlink(missing_ok=True)
    for ipv6 in (False, True):
        await _sync_routes({}, ipv6=ipv6)
    if any(
        link["ifname"] == pod_routes.VXLAN_DEVICE for link in await vxlan.run_ip_command_json("link", "show")
    ):
        await subprocesses.run("ip", "link", "del", pod_routes.VXLAN_DEVICE)
    await wireguard.remove_device()
    await ipsec.remove()
    await nft_command.delete_tables(f"inet {masquerade.TABLE}", f"{policy_table.FAMILY} {policy_table.TABLE}")


async def _enable_forwarding(*, ipv6: bool) -> None:
    path = Path("/proc/sys/net/ipv6/conf/all/forwarding" if ipv6 else "/proc/sys/net/ipv4/ip_forward")
    if path.read_text().strip() == "1":
        return
    if ipv6:
        await _keep_accepting_router_advertisements()
    path.write_text("1")


async def _prepare_bridge(mtu: int) -> None:
    """Creates the pod bridge for the CNI plugin, with IPv6 duplicate address detection disabled.

    Detection would leave the node's first pods without connectivity for two seconds.
    """
    path = Path("/proc/sys/net/ipv6/conf", cni_configuration.BRIDGE, "accept_dad")
    if not path.exists():
        await subprocesses.run(
            "ip", "link", "add", cni_configuration.BRIDGE, "mtu", str(mtu), "type", "bridge"
        )
    if path.read_text().strip() != "0":
        path.write_text("0")


async def _keep_accepting_router_advertisements() -> None:
    """Sets ``accept_ra`` to 2, because IPv6 forwarding would otherwise drop router-advertised routes."""
    for route in await vxlan.run_ip_command_json("-6", "route", "show", "proto", "ra"):
        path = Path("/proc/sys/net/ipv6/conf", str(route["dev"]), "accept_ra")
        if path.exists() and path.read_text().strip() == "1":
            path.write_text("2")


async def _sync_routes(desired_routes: dict[str, tuple[str, str]], *, ipv6: bool = False) -> None:
    family = "-6" if ipv6 else "-4"
    existing_routes = {
        str(route["dst"]): (
            str(route.get("gateway", "")),
            str(route["dev"]) if "onlink" in (route.get("flags") or ()) else "",
        )
        for route in await vxlan.run_ip_command_json(
            family, "route", "show", "proto", str(pod_routes.PROTOCOL)
        )
    }
    commands = pod_routes.route_commands(existing_routes, desired_routes)
    if commands:
        log.info("changing %d routes", len(commands))
        # -force: one peer that is not on this link must not keep the routes to the others from being set.
        await subprocesses.run("ip", "-force", "-batch", "-", stdin="\n".join(commands).encode())


async def _masquerade_table_exists() -> bool:
    try:
        await subprocesses.run("nft", "list", "table", "inet", masquerade.TABLE)
    except subprocesses.CommandError:
        return False
    return True
