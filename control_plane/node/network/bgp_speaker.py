"""Runs BIRD with the configuration that ``bgp`` computes.

BIRD has its own unit, so sessions survive a restart of this process. Its configuration and socket are under
/run, separate from any other BIRD on the machine. BIRD was chosen over FRR because it needs one process and
one file, and keeps unchanged sessions across a reload.
"""

import asyncio
import logging
from pathlib import Path

import msgspec

from control_plane.api import meta, node_addresses
from control_plane.api.address_ranges import AddressRange
from control_plane.api.meta import Object
from control_plane.client.controller import Controller
from control_plane.client.informer import SharedInformerFactory
from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.network import bgp, load_balancer_services, node_informer, unit, vrrp
from control_plane.node.network.bgp import Configuration
from control_plane.node.network.pod_routes import internal_ip

log = logging.getLogger(__name__)

UNIT = "kube-network-bird.service"
CONFIG_DIRECTORY = "/run/kube-network"
CONFIG_NAME = "bird.conf"
_RESYNC = 30.0
_DEBOUNCE_SECONDS = 0.1
#: Seconds for which kube-proxy may be unresponsive. Moving traffic at each restart would break connections.
_PROXY_GRACE_SECONDS = 15


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The BGP speaker's settings.

    ``ranges`` are the LoadBalancer IPs that may be announced. ``proxy_health`` is kube-proxy's health
    endpoint.
    """

    node_name: str
    bgp: Configuration
    ranges: tuple[AddressRange, ...] = ()
    folder: str = CONFIG_DIRECTORY
    proxy_health: tuple[str, int] = ("127.0.0.1", 10256)


class Speaker:
    """Reconciles BIRD's configuration. It shares the Node informer with the ``NetworkAgent``."""

    def __init__(self, informers: SharedInformerFactory, settings: Settings, clock: Clock) -> None:
        self._settings = settings
        self._bird_config_path = Path(settings.folder, CONFIG_NAME)
        self._applied_config = ""
        self._node_informer = node_informer.shared_node_informer(informers)
        self._controller: Controller[str] = Controller("bgp", self.reconcile, workers=1, clock=clock)
        self._node_informer.add_handler(
            on_add=self._on_node_change, on_update=self._on_node_change, on_delete=self._on_node_change
        )
        self._lb_services: load_balancer_services.Services | None = None
        if "load_balancers" in settings.bgp.announce:
            self._lb_services = load_balancer_services.Services(informers, self._enqueue_sync)
        self._kube_proxy_health = load_balancer_services.ProxyHealth(
            settings.proxy_health, clock, self._enqueue_sync, patience=_PROXY_GRACE_SECONDS
        )
        self.not_ready_reason = "nothing is announced over BGP yet"

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        if self._lb_services is not None:
            await self._lb_services.wait_for_sync()
        async with asyncio.TaskGroup() as group:
            if self._lb_services is not None:
                group.create_task(self._kube_proxy_health.run(), name="kube-proxy-health")
            group.create_task(self._controller.run(), name="bgp")
            self._enqueue_sync()

    def _enqueue_sync(self) -> None:
        self._controller.queue.add_after("sync", _DEBOUNCE_SECONDS)

    def _on_node_change(self, *versions: Object) -> None:
        """Triggers a sync for relevant changes to this node, ignoring heartbeats."""
        if meta.name_of(versions[-1]) != self._settings.node_name:
            return
        getters = (
            node_addresses.routed_pod_cidrs,
            node_addresses.internal_ips,
            vrrp.accepts_load_balancer_traffic,
        )
        if len(versions) == 1 or any(getter(versions[0]) != getter(versions[1]) for getter in getters):
            self._enqueue_sync()

    async def reconcile(self, _: str) -> float | None:
        node = self._node_informer.lister.get(self._settings.node_name) or {}
        if not internal_ip(node) or (
            self._lb_services is not None and self._kube_proxy_health.is_healthy is None
        ):
            return _RESYNC
        try:
            await self._apply_config(self.desired_config(node))
        except (subprocesses.CommandError, OSError) as error:
            self.not_ready_reason = str(error)
            raise TimeoutError(f"BIRD is not announcing the expected routes: {error}") from error
        self.not_ready_reason = ""
        return _RESYNC

    def desired_config(self, node: Object) -> str:
        addresses: tuple[str, ...] = ()
        if self._lb_services is not None:
            addresses = bgp.load_balancer_ips(
                *self._lb_services.services_and_local_slices(), self._settings.ranges, node
            )
        return bgp.render_config(
            self._settings.bgp, node, addresses, proxy_works=self._kube_proxy_health.is_healthy is not False
        )

    async def _apply_config(self, text: str) -> None:
        if text != self._applied_config:
            await _install_config(self._bird_config_path, text)
            await subprocesses.run("systemctl", "reload-or-restart", UNIT)
            log.info("announcing %s", ", ".join(bgp.announced_prefixes(text)) or "nothing")
            self._applied_config = text
        elif not await unit.is_running(UNIT):
            await subprocesses.run("systemctl", "start", UNIT)


async def stop(directory: str) -> None:
    """Stops BIRD, which withdraws all routes.

    Raises: ``CommandError``.
    """
    path = Path(directory, CONFIG_NAME)
    if path.exists():
        log.info("announcing nothing by BGP")
        await subprocesses.run("systemctl", "stop", UNIT)
        path.unlink()


async def _install_config(path: Path, text: str) -> None:
    """Validates and installs a configuration. Raises: CommandError if BIRD rejects it."""
    path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    temp_path = path.with_name(f".{path.name}.new")
    temp_path.touch(mode=0o600)
    temp_path.write_text(text)
    await subprocesses.run("bird", "-p", "-c", str(temp_path))
    atomic_write.replace(temp_path, path)
