"""Manages keepalived's configuration, track files and unit.

keepalived has its own unit, so restarting this process moves no address. Its files are under /run, so after a
reboot it does not start until there is something to announce. Track files need no reload. It is reloaded only
with a changed configuration that passed validation.
"""

from __future__ import annotations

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

log = logging.getLogger(__name__)

UNIT = "kube-network-keepalived.service"
FOLDER = "/run/kube-network"
CONFIG_NAME = "keepalived.conf"
_RESYNC = 30.0
#: Batches related changes and limits the rate of reloads.
_SETTLE_SECONDS = 0.1


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Announcer settings. ``folder`` has keepalived's files; ``proxy_health`` is kube-proxy's endpoint."""

    node_name: str
    vrrp: vrrp.Settings
    folder: str = FOLDER
    proxy_health: tuple[str, int] = ("127.0.0.1", 10256)


class Announcer:
    """Announces LoadBalancer IPs with VRRP. It shares the Node informer with the ``NetworkAgent``."""

    def __init__(self, informers: SharedInformerFactory, settings: Settings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock
        self._folder = Path(settings.folder)
        self._nodes = node_informer.informer(informers)
        self._controller: Controller[str] = Controller("announcer", self.reconcile, workers=1, clock=clock)
        self._nodes.add_handler(on_add=self._trigger, on_update=self._node_changed, on_delete=self._trigger)
        self._balanced = load_balancer_services.Services(informers, self._trigger)
        self._proxy = load_balancer_services.ProxyHealth(settings.proxy_health, clock, self._trigger)
        self.problem = "addresses are not announced yet"

    async def run(self) -> None:
        await self._nodes.wait_for_sync()
        await self._balanced.wait_for_sync()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._proxy.run(), name="kube-proxy-health")
            group.create_task(self._controller.run(), name="announcer")
            self._trigger()

    def _trigger(self, *_: Object) -> None:
        self._controller.queue.add_after("sync", _SETTLE_SECONDS)

    def _node_changed(self, old: Object, new: Object) -> None:
        if any(vrrp.nodes_of([old], ipv6=ipv6) != vrrp.nodes_of([new], ipv6=ipv6) for ipv6 in (False, True)):
            self._trigger(new)

    # --

    def _planned(self, own: str, network: vrrp.Network | None = None) -> tuple[vrrp.Instance, ...]:
        """Returns this node's VRRP instances for the IP family of its address ``own``."""
        ipv6 = ":" in own
        every = vrrp.announcements(*self._balanced.now(), self._settings.vrrp)
        wanted = [one for one in every if (":" in one.address) == ipv6]
        nodes = vrrp.nodes_of(self._nodes.lister.list(), ipv6=ipv6)
        return vrrp.instances(wanted, nodes, self._settings.node_name, network)

    async def reconcile(self, _: str) -> float | None:
        try:
            await self._apply()
        except (subprocesses.CommandError, OSError) as error:
            self.problem = str(error)
            raise TimeoutError(f"Service addresses are not announced: {error}") from error
        self.problem = ""
        return _RESYNC

    async def _apply(self) -> None:
        path = self._folder / CONFIG_NAME
        found: list[vrrp.Instance] = []
        links: list[vrrp.Link] = []
        for own in internal_ips(self._nodes.lister.get(self._settings.node_name) or {}):
            if self._planned(own):
                links.append(await _link_of(own, self._settings.vrrp.interface))
                found += self._planned(own, links[-1].network)
        if not found:
            await stop(self._settings.folder)
            return
        text = vrrp.configuration(
            found, own_name=self._settings.node_name, links=links, folder=self._settings.folder
        )
        self._folder.mkdir(mode=0o755, parents=True, exist_ok=True)
        files = vrrp.track_files(found, proxy_works=bool(self._proxy.works))
        # Write the new track files first, and remove the obsolete ones last.
        self._write_tracked(files)
        nodes = vrrp.nodes_of(self._nodes.lister.list(), ipv6=":" in links[0].address)
        guard = address_guard.configuration(found, links, nodes, self._settings.folder).encode()
        guard_path = self._folder / vrrp.GUARD_CONFIG_NAME
        if not guard_path.exists() or guard_path.read_bytes() != guard:
            atomic_write.write(guard_path, guard, mode=0o644)
        lacks_guard = path.exists() and vrrp.GUARD_PROGRAM not in path.read_text()
        if await _replace(path, text):
            log.info("announcing %s", ", ".join(one.address for one in found))
            if lacks_guard:  # An older release started keepalived without the capabilities to run the guard.
                await subprocesses.run("systemctl", "daemon-reload")
            await subprocesses.run("systemctl", "restart" if lacks_guard else "reload-or-restart", UNIT)
        elif not await unit.is_running(UNIT):
            await subprocesses.run("systemctl", "start", UNIT)
        for stale in self._folder.glob("local-*"):
            if stale.name not in files:
                stale.unlink()

    def _write_tracked(self, files: Mapping[str, str]) -> None:
        for name, content in files.items():
            path = self._folder / name
            if not path.exists() or path.read_text().strip() != content:
                # In place: keepalived watches the file, and one short write is atomic enough for a number.
                path.write_text(f"{content}\n")


async def stop(folder: str) -> None:
    """Stops keepalived and removes its files.

    Raises: ``CommandError``.
    """
    path = Path(folder) / CONFIG_NAME
    if not path.exists():
        return
    log.info("announcing no address")
    await subprocesses.run("systemctl", "stop", UNIT)
    path.unlink()
    for pattern in ("local-*", vrrp.PROXY_FILE, vrrp.GUARD_CONFIG_NAME):
        for file in Path(folder).glob(pattern):
            file.unlink()


async def _replace(path: Path, text: str) -> bool:
    """Installs a configuration and returns whether it changed. Raises: CommandError if it is invalid."""
    with contextlib.suppress(FileNotFoundError):
        if path.read_text() == text:
            return False
    temporary = path.with_name(f".{path.name}.new")
    temporary.write_text(text)
    temporary.chmod(0o600)
    await subprocesses.run("keepalived", "--config-test", "--use-file", str(temporary))
    atomic_write.replace(temporary, path)
    return True


async def _link_of(address: str, chosen: str) -> vrrp.Link:
    """Finds the interfaces for VRRP.

    Raises: OSError if no interface has the node's address, or the configured one does not exist.
    """
    links = msgspec.json.decode(await subprocesses.run("ip", "-j", "address", "show") or b"[]")
    return link_of(links, address, chosen)


def link_of(links: Iterable[Object], address: str, chosen: str) -> vrrp.Link:
    """Selects the interfaces for VRRP from the output of ``ip -j address``.

    Raises: ``OSError``.
    """
    names: list[str] = []
    own, alone = "", 128 if ":" in address else 32
    prefix = alone
    for link in links:
        name = str(link.get("ifname") or "")
        names.append(name)
        for item in link.get("addr_info") or ():
            if item.get("local") == address:
                own, prefix = name, int(item.get("prefixlen") or alone)
    if not own:
        raise OSError(f"no interface has the node's address {address}")
    if chosen and chosen not in names:
        raise OSError(f"interface {chosen} does not exist; available interfaces: {', '.join(names)}")
    # A host prefix does not describe the link, and a configured interface is trusted to be right.
    known = prefix < alone and chosen in ("", own)
    network = ipaddress.ip_network(f"{address}/{prefix}", strict=False) if known else None
    return vrrp.Link(address, own, chosen or own, network)


def parse_router_ids(text: str) -> tuple[int, int]:
    """Reads ``100-250``. Raises ValueError."""
    first, dash, last = text.partition("-")
    if not (first.isdigit() and (last if dash else first).isdigit()):
        raise ValueError(f"{text!r} is not a range like 100-250")
    low, high = int(first), int(last if dash else first)
    if not 1 <= low <= high <= 255:
        raise ValueError(f"{text}: virtual router IDs must be between 1 and 255")
    return low, high
