"""Encrypts pod traffic between nodes with WireGuard.

Each node generates its own key. The private key exists only in the device and is lost at reboot. The public
key is published in a Node annotation. Traffic to a node without one stays unencrypted, so enabling encryption
does not interrupt pods.

Source: wg(8); WireGuard's cryptokey routing: a peer may send from, and is sent, its ``AllowedIPs`` alone.
"""

import base64
import binascii
import logging
from collections.abc import Iterable, Sequence
from typing import Protocol

import msgspec

from control_plane.api import errors, node_addresses
from control_plane.api.meta import Object, annotations_of, name_of
from control_plane.api.resources import NODES
from control_plane.client.rest import Client, Unavailable
from control_plane.component_base import subprocesses
from control_plane.node.network import pod_routes, vxlan

log = logging.getLogger(__name__)

DEVICE = "kubeforge-wg0"
PORT = 51820
ANNOTATION = node_addresses.WIREGUARD_KEY


class Encryption(Protocol):
    """The interface that WireGuard and IPsec encryption share."""

    def overhead_bytes(self, address: str) -> int:
        """Returns the bytes added to each packet, for the IP family of ``address``."""

    async def ensure_tunnels(
        self, cidrs: Sequence[str], mtu: int, nodes: Sequence[Object]
    ) -> dict[str, tuple[str, str]]:
        """Encrypts traffic to all participating nodes, and returns routes in ``pod_routes``'s format.

        Raises: ``CommandError`` and ``OSError``.
        """

    async def remove(self) -> None:
        """Disables encryption on this node.

        Raises: ``CommandError``.
        """


class Peer(msgspec.Struct, frozen=True):
    """Another node's public key, address and pod CIDRs."""

    key: str
    address: str
    pod_cidrs: tuple[str, ...]


def overhead_bytes(address: str) -> int:
    """Bytes of the outer IP and UDP headers, WireGuard's own and its tag."""
    return 80 if ":" in address else 60


def public_key(node: Object) -> str:
    """Returns the node's public key, or "" if it is missing or invalid. One bad key would fail wg."""
    text = str(annotations_of(node).get(ANNOTATION, ""))
    try:
        return text if len(base64.b64decode(text, validate=True)) == 32 else ""
    except binascii.Error, ValueError:
        return ""


def peers_from_nodes(nodes: Iterable[Object], own_name: str) -> tuple[Peer, ...]:
    """Returns the other nodes with a key, sorted by name. A node with a duplicate key is skipped."""
    by_key: dict[str, Peer] = {}
    for node in sorted(nodes, key=name_of):
        key, address, cidrs = (
            public_key(node),
            pod_routes.internal_ip(node),
            node_addresses.routed_pod_cidrs(node),
        )
        if name_of(node) != own_name and key and address and cidrs:
            by_key.setdefault(key, Peer(key, address, cidrs))
    return tuple(by_key.values())


def render_config(targets: Iterable[Peer]) -> str:
    """Renders the peers for ``wg syncconf``, which keeps unchanged sessions."""
    parts = [
        f"[Peer]\nPublicKey = {peer.key}\nAllowedIPs = {', '.join(peer.pod_cidrs)}\n"
        f"Endpoint = {f'[{peer.address}]' if ':' in peer.address else peer.address}:{PORT}\n"
        for peer in targets
    ]
    return "\n".join(parts)


def desired_routes(targets: Iterable[Peer]) -> dict[str, tuple[str, str]]:
    """Route per pod range, as ``pod_routes.desired_routes`` has them."""
    return {
        cidr: (pod_routes.Peer(cidr, peer.address).tunnel_address, DEVICE)
        for peer in targets
        for cidr in peer.pod_cidrs
    }


class Tunnel:
    """Manages this node's WireGuard device."""

    def __init__(self, client: Client, node_name: str) -> None:
        self._client = client
        self._node_name = node_name

    def overhead_bytes(self, address: str) -> int:
        return overhead_bytes(address)

    async def ensure_tunnels(
        self, cidrs: Sequence[str], mtu: int, nodes: Sequence[Object]
    ) -> dict[str, tuple[str, str]]:
        """Configures the device and peers, publishes the public key and returns the routes.

        Raises: CommandError (also if the kernel lacks WireGuard), or OSError if the key cannot be published.
        """
        secret = await _ensure_device(cidrs, mtu)
        targets = peers_from_nodes(nodes, self._node_name)
        interface = f"[Interface]\nListenPort = {PORT}\nPrivateKey = {secret}\n"
        desired_config = f"{interface}\n{render_config(targets)}"
        await subprocesses.run("wg", "syncconf", DEVICE, "/dev/stdin", stdin=desired_config.encode())
        key = (await subprocesses.run("wg", "pubkey", stdin=f"{secret}\n".encode())).decode().strip()
        if not any(name_of(node) == self._node_name and public_key(node) == key for node in nodes):
            await publish_annotation(self._client, self._node_name, ANNOTATION, key)
        return desired_routes(targets)

    async def remove(self) -> None:
        """Disables WireGuard, withdrawing the key first so that peers fall back to plain routes.

        Raises: ``CommandError``.
        """
        if await _device_exists():
            await remove_annotation(self._client, self._node_name, ANNOTATION)
            await remove_device()


async def publish_annotation(client: Client, node_name: str, annotation: str, value: str | None) -> None:
    """Sets an annotation on this Node for the other nodes to read.

    Raises: ``OSError``.
    """
    try:
        await client.patch(NODES, node_name, {"metadata": {"annotations": {annotation: value}}})
    except (errors.StatusError, Unavailable) as error:
        raise OSError(
            f"cannot publish this node's encryption settings to the other nodes: {error}"
        ) from error


async def remove_annotation(client: Client, node_name: str, annotation: str) -> None:
    """Removes the Node annotation, and only logs a failure."""
    try:
        await publish_annotation(client, node_name, annotation, None)
    except OSError as error:
        # Nodes with encryption disabled ignore the annotation anyway.
        log.info("%s", error)


async def remove_device() -> None:
    """Deletes the WireGuard device if it exists.

    Raises: ``CommandError``.
    """
    if await _device_exists():
        await subprocesses.run("ip", "link", "del", DEVICE)


async def _device_exists() -> bool:
    return any(link["ifname"] == DEVICE for link in await vxlan.run_ip_command_json("link", "show"))


async def _ensure_device(cidrs: Sequence[str], mtu: int) -> str:
    """Sets up the device and returns its private key.

    An existing device and its key are kept, because a program such as wireguard-go may provide it.
    """
    links = {link["ifname"]: link for link in await vxlan.run_ip_command_json("address", "show")}
    existing_link = links.get(DEVICE)
    if existing_link is None:
        await subprocesses.run("ip", "link", "add", DEVICE, "type", "wireguard")
    assigned_addresses = {str(item.get("local")) for item in (existing_link or {}).get("addr_info") or ()}
    desired_addresses = [pod_routes.Peer(cidr, "").tunnel_address for cidr in cidrs]
    lines = [
        f"address replace {tunnel_ip}/{'128 nodad' if ':' in tunnel_ip else '32'} dev {DEVICE}"
        for tunnel_ip in desired_addresses
        if tunnel_ip not in assigned_addresses
    ]
    if existing_link is None or existing_link.get("mtu") != mtu or "UP" not in existing_link.get("flags", ()):
        lines.insert(0, f"link set {DEVICE} mtu {mtu} up")
    if lines:
        await subprocesses.run("ip", "-batch", "-", stdin="\n".join(lines).encode())
    secret = (await subprocesses.run("wg", "show", DEVICE, "private-key")).decode().strip()
    return secret if secret != "(none)" else (await subprocesses.run("wg", "genkey")).decode().strip()
