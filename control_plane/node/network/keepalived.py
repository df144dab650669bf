"""Manages keepalived's configuration, track files and unit.

keepalived has its own unit, so restarting this process moves no address. Its files are under /run, so after a
reboot it does not start until there is something to announce. Track files need no reload. It is reloaded only
with a changed configuration that passed validation.
"""

import asyncio
import contextlib
import ipaddress
import logging
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from control_plane.api.meta import Object
from control_plane.api.node_addresses import internal_ips
from control_plane.client.controller import Controller
from control_plane.client.informer import SharedInformerFactory
from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.network import address_guard, load_balancer_services, node_informer, unit, vrrp
from control_plane.node.network.vrrp import Settings as VrrpSettings

log = logging.getLogger(__name__)

UNIT = "kube-network-keepalived.service"
CONFIG_DIRECTORY = "/run/kube-network"
CONFIG_NAME = "keepalived.conf"
_RESYNC = 30.0
#: Batches related changes and limits the rate of reloads.
_DEBOUNCE_SECONDS = 0.1


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Announcer settings. ``folder`` has keepalived's files; ``proxy_health`` is kube-proxy's endpoint."""

    node_name: str
    vrrp: VrrpSettings
    folder: str = CONFIG_DIRECTORY
    proxy_health: tuple[str, int] = ("127.0.0.1", 10256)


class Announcer:
    """Announces LoadBalancer IPs with VRRP. It shares the Node informer with the ``NetworkAgent``."""

    def __init__(self, informers: SharedInformerFactory, settings: Settings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock
        self._config_dir = Path(settings.folder)
        self._node_informer = node_informer.shared_node_informer(informers)
        self._controller: Controller[str] = Controller("announcer", self.reconcile, workers=1, clock=clock)
        self._node_informer.add_handler(
            on_add=self._enqueue_sync, on_update=self._on_node_change, on_delete=self._enqueue_sync
        )
        self._lb_services = load_balancer_services.Services(informers, self._enqueue_sync)
        self._kube_proxy_health = load_balancer_services.ProxyHealth(
            settings.proxy_health, clock, self._enqueue_sync
        )
        self.not_ready_reason = "addresses are not announced yet"

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        await self._lb_services.wait_for_sync()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._kube_proxy_health.run(), name="kube-proxy-health")
            group.create_task(self._controller.run(), name="announcer")
            self._enqueue_sync()

    def _enqueue_sync(self, *_: Object) -> None:
        self._controller.queue.add_after("sync", _DEBOUNCE_SECONDS)

    def _on_node_change(self, old: Object, new: Object) -> None:
        if any(
            vrrp.candidate_nodes([old], ipv6=ipv6) != vrrp.candidate_nodes([new], ipv6=ipv6)
            for ipv6 in (False, True)
        ):
            self._enqueue_sync(new)

    # --

    def _desired_instances(
        self, node_ip: str, network: vrrp.Network | None = None
    ) -> tuple[vrrp.Instance, ...]:
        """Returns this node's VRRP instances for the IP family of its address ``node_ip``."""
        ipv6 = ":" in node_ip
        all_announcements = vrrp.build_announcements(
            *self._lb_services.services_and_local_slices(), self._settings.vrrp
        )
        desired_announcements = [item for item in all_announcements if (":" in item.address) == ipv6]
        nodes = vrrp.candidate_nodes(self._node_informer.lister.list(), ipv6=ipv6)
        return vrrp.build_instances(desired_announcements, nodes, self._settings.node_name, network)

    async def reconcile(self, _: str) -> float | None:
        try:
            await self._apply_config()
        except (subprocesses.CommandError, OSError) as error:
            self.not_ready_reason = str(error)
            raise TimeoutError(f"Service addresses are not announced: {error}") from error
        self.not_ready_reason = ""
        return _RESYNC

    async def _apply_config(self) -> None:
        path = self._config_dir / CONFIG_NAME
        vrrp_instances: list[vrrp.Instance] = []
        links: list[vrrp.Link] = []
        for node_ip in internal_ips(self._node_informer.lister.get(self._settings.node_name) or {}):
            if self._desired_instances(node_ip):
                links.append(await _detect_vrrp_link(node_ip, self._settings.vrrp.interface))
                vrrp_instances += self._desired_instances(node_ip, links[-1].network)
        if not vrrp_instances:
            await stop(self._settings.folder)
            return
        text = vrrp.render_config(
            vrrp_instances, own_name=self._settings.node_name, links=links, folder=self._settings.folder
        )
        self._config_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
        files = vrrp.render_track_files(vrrp_instances, proxy_works=bool(self._kube_proxy_health.is_healthy))
        # Write the new track files first, and remove the obsolete ones last.
        self._write_track_files(files)
        nodes = vrrp.candidate_nodes(self._node_informer.lister.list(), ipv6=":" in links[0].address)
        guard_config = address_guard.render_config(
            vrrp_instances, links, nodes, self._settings.folder
        ).encode()
        guard_path = self._config_dir / vrrp.GUARD_CONFIG_NAME
        if not guard_path.exists() or guard_path.read_bytes() != guard_config:
            atomic_write.write(guard_path, guard_config, mode=0o644)
        lacks_guard = path.exists() and vrrp.GUARD_PROGRAM not in path.read_text()
        if await _install_config(path, text):
            log.info("announcing %s", ", ".join(item.address for item in vrrp_instances))
            if lacks_guard:  # An older release started keepalived without the capabilities to run the guard.
                await subprocesses.run("systemctl", "daemon-reload")
            await subprocesses.run("systemctl", "restart" if lacks_guard else "reload-or-restart", UNIT)
        elif not await unit.is_running(UNIT):
            await subprocesses.run("systemctl", "start", UNIT)
        for stale_file in self._config_dir.glob("local-*"):
            if stale_file.name not in files:
                stale_file.unlink()

    def _write_track_files(self, files: Mapping[str, str]) -> None:
        for name, content in files.items():
            path = self._config_dir / name
            if not path.exists() or path.read_text().strip() != content:
                # In place: keepalived watches the file, and one short write is atomic enough for a number.
                path.write_text(f"{content}\n")


async def stop(directory: str) -> None:
    """Stops keepalived and removes its files.

    Raises: ``CommandError``.
    """
    path = Path(directory) / CONFIG_NAME
    if not path.exists():
        return
    log.info("announcing no address")
    await subprocesses.run("systemctl", "stop", UNIT)
    path.unlink()
    for pattern in ("local-*", vrrp.PROXY_FILE, vrrp.GUARD_CONFIG_NAME):
        for file in Path(directory).glob(pattern):
            file.unlink()


async def _install_config(path: Path, text: str) -> bool:
    """Installs a configuration and returns whether it changed. Raises: CommandError if it is invalid."""
    with contextlib.suppress(FileNotFoundError):
        if path.read_text() == text:
            return False
    temp_path = path.with_name(f".{path.name}.new")
    temp_path.write_text(text)
    temp_path.chmod(0o600)
    # keepalived 2.3 crashes without the directory of a track file, which systemd creates only for a start.
    Path(vrrp.guard_file_path(str(path.parent), vrrp.PENALTY_FILE)).parent.mkdir(mode=0o755, exist_ok=True)
    await subprocesses.run("keepalived", "--config-test", "--use-file", str(temp_path))
    atomic_write.replace(temp_path, path)
    return True


async def _detect_vrrp_link(address: str, configured_interface: str) -> vrrp.Link:
    """Finds the interfaces for VRRP.

    Raises: OSError if no interface has the node's address, or the configured one does not exist.
    """
    links = msgspec.json.decode(await subprocesses.run("ip", "-j", "address", "show") or b"[]")
    return select_vrrp_link(links, address, configured_interface)


def select_vrrp_link(links: Iterable[Object], address: str, configured: str) -> vrrp.Link:
    """Selects the interfaces for VRRP from the output of ``ip -j address``.

    Raises: ``OSError``.
    """
    names: list[str] = []
    node_interface, host_prefix = "", 128 if ":" in address else 32
    prefix = host_prefix
    for link in links:
        name = str(link.get("ifname") or "")
        names.append(name)
        for item in link.get("addr_info") or ():
            if item.get("local") == address:
                node_interface, prefix = name, int(item.get("prefixlen") or host_prefix)
    if not node_interface:
        raise OSError(f"no interface has the node's address {address}")
    if configured and configured not in names:
        raise OSError(f"interface {configured} does not exist; available interfaces: {', '.join(names)}")
    # A host prefix does not describe the link, and a configured interface is trusted to be right.
    has_subnet = prefix < host_prefix and configured in ("", node_interface)
    network = ipaddress.ip_network(f"{address}/{prefix}", strict=False) if has_subnet else None
    return vrrp.Link(address, node_interface, configured or node_interface, network)


def parse_router_ids(text: str) -> tuple[int, int]:
    """Reads ``100-250``. Raises ValueError."""
    first_id, dash, last_id = text.partition("-")
    if not (first_id.isdigit() and (last_id if dash else first_id).isdigit()):
        raise ValueError(f"{text!r} is not a range like 100-250")
    low_id, high_id = int(first_id), int(last_id if dash else first_id)
    if not 1 <= low_id <= high_id <= 255:
        raise ValueError(f"{text}: virtual router IDs must be between 1 and 255")
    return low_id, high_id
