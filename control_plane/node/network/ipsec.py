"""Encrypts pod traffic between nodes with IPsec, for kernels without WireGuard.

The distribution's strongSwan negotiates keys with IKEv2. Nodes authenticate with kube-network's API client
certificate, so no other secret is needed. Traffic to a node is unencrypted until it advertises IPsec. From
then on, an nftables table drops unencrypted packets to its pods, whatever state strongSwan is in.

Source: swanctl.conf(5); RFC 7296, 2.9 (what a tunnel carries) and 2.23 (ESP in UDP).
"""

import ipaddress
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

import msgspec

from control_plane.api import node_addresses
from control_plane.api.meta import Object, annotations_of, name_of
from control_plane.client.config import ClientConfig, ConfigError
from control_plane.client.rest import Client
from control_plane.component_base import nft_command, subprocesses
from control_plane.lib.files import atomic_write
from control_plane.node.network import pod_routes, unit, wireguard

ANNOTATION = node_addresses.IPSEC
TABLE = "kubeforge-ipsec"
CONFIG_DIRECTORY = "/etc/swanctl"
UNIT = "strongswan.service"
_NAME = "kubeforge"
_DEVICE = "ipsec0"
"""The device of strongSwan's user-space ESP, for kernels that lack ESP."""
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----\n?")


class Peer(msgspec.Struct, frozen=True):
    """A node that has IPsec enabled."""

    name: str
    address: str
    pod_cidrs: tuple[str, ...]


def overhead_bytes(address: str) -> int:
    """Bytes of the outer IP and UDP headers, of ESP's own with the longest padding, and its tag."""
    return 85 if ":" in address else 65


def is_enabled(node: Object) -> bool:
    return annotations_of(node).get(ANNOTATION) == "true"


def ipsec_peers(nodes: Iterable[Object], own_name: str) -> tuple[Peer, ...]:
    """Returns the other nodes that have IPsec enabled, sorted by name."""
    return tuple(
        Peer(name_of(node), address, cidrs)
        for node in sorted(nodes, key=name_of)
        if name_of(node) != own_name
        and is_enabled(node)
        and (address := pod_routes.internal_ip(node))
        and (cidrs := node_addresses.routed_pod_cidrs(node))
    )


def render_config(local: Peer, targets: Iterable[Peer], ca_count: int) -> str:
    """Renders the swanctl configuration. ``ca_count`` is the number of CA files."""
    lines = ["# Written by KubeForge's kube-network; it writes it again.", "connections {"]
    ca_files = ", ".join(f"{_NAME}-{number}.pem" for number in range(ca_count))
    for peer in targets:
        lines += [
            f"  {_NAME}-{peer.name.replace('.', '_')} {{",
            "    version = 2",
            # Nodes have other addresses that change, such as LoadBalancer IPs.
            "    mobike = no",
            f"    local_addrs = {local.address}",
            f"    remote_addrs = {peer.address}",
            "    proposals = aes256gcm16-prfsha256-ecp256",
            # Firewalls then need to allow only a UDP port, not the ESP protocol.
            "    encap = yes",
            # Both sides may initiate at once, and neither must mistake that for a restart of the other.
            "    unique = never",
            "    keyingtries = 0",
            "    dpd_delay = 10s",
            f'    local {{\n      certs = {_NAME}.pem\n      id = "{_certificate_subject(local)}"\n    }}',
            f'    remote {{\n      cacerts = {ca_files}\n      id = "{_certificate_subject(peer)}"\n    }}',
            "    children {",
            *_render_child_sas(local, peer),
            "    }",
            "  }",
        ]
    return "\n".join([*lines, "}", ""])


def _certificate_subject(peer: Peer) -> str:
    """The subject of its kube-network's certificate."""
    return f"O=system:kube-networks, CN=system:kube-network:{peer.name}"


def _render_child_sas(local_peer: Peer, peer: Peer) -> Iterator[str]:
    """Yields the child SAs for pod-to-pod and node-to-pod traffic. Node-to-node traffic is excluded.

    strongSwan must not install a route to the peer node, which it does if ``local_ts`` contains a local
    address such as the bridge's. The first two addresses of the pod CIDR, which no pod uses, are therefore
    left out.
    """
    local_cidrs, remote_cidrs = ", ".join(local_peer.pod_cidrs), ", ".join(peer.pod_cidrs)
    networks = [ipaddress.ip_network(cidr) for cidr in local_peer.pod_cidrs]
    pods = ", ".join(f"{network[2]}-{network[-1]}" for network in networks)
    for name, local_selector, remote_selector in (
        ("pods", local_cidrs, remote_cidrs),
        ("to-pods", local_peer.address, remote_cidrs),
        ("from-pods", pods, peer.address),
    ):
        yield f"      {name} {{"
        yield f"        local_ts = {local_selector}"
        yield f"        remote_ts = {remote_selector}"
        yield "        esp_proposals = aes256gcm16-ecp256"
        yield "        start_action = start"
        yield "        close_action = start"
        yield "        dpd_action = restart"
        yield "      }"


def render_unencrypted_drop_rules(targets: Iterable[Peer]) -> str:
    """Renders the nftables table that drops unencrypted packets, after Service DNAT and masquerading."""
    rules = "".join(
        f'    {"ip6" if ":" in cidr else "ip"} daddr {cidr} oifname != "{_DEVICE}" rt ipsec missing drop\n'
        for peer in targets
        for cidr in peer.pod_cidrs
    )
    return f"""table inet {TABLE}
delete table inet {TABLE}
table inet {TABLE} {{
  comment "pod traffic that IPsec has to encrypt"
  chain postrouting {{
    type filter hook postrouting priority srcnat + 10; policy accept;
{rules}  }}
}}
"""


def strongswan_files(local: Peer, targets: tuple[Peer, ...], credentials: ClientConfig) -> dict[str, bytes]:
    """Returns strongSwan's configuration, certificates and key by file name.

    Raises: ``OSError``.
    """
    ca_certs = _CERTIFICATE.findall(credentials.ca or Path(credentials.ca_file).read_bytes())
    return {
        f"x509/{_NAME}.pem": credentials.certificate or Path(credentials.certificate_file).read_bytes(),
        f"private/{_NAME}.pem": credentials.key or Path(credentials.key_file).read_bytes(),
        **{f"x509ca/{_NAME}-{number}.pem": pem for number, pem in enumerate(ca_certs)},
        f"conf.d/{_NAME}.conf": render_config(local, targets, len(ca_certs)).encode(),
    }


def write(directory: Path, desired: dict[str, bytes]) -> None:
    """Writes the files and removes our obsolete ones.

    Raises: ``OSError``.
    """
    for path in set(_managed_files(directory)) - {directory / name for name in desired}:
        path.unlink()
    for name, content in desired.items():
        _write_private_file(directory / name, content)


class Ipsec:
    """Manages this node's IPsec tunnels. ``credentials`` reloads the API credentials, which rotate."""

    def __init__(
        self,
        client: Client,
        node_name: str,
        credentials: Callable[[], ClientConfig],
        directory: str = CONFIG_DIRECTORY,
    ) -> None:
        self._client = client
        self._node_name = node_name
        self._load_credentials = credentials
        self._config_dir = Path(directory)
        self._nft = nft_command.Nft()
        self._loaded_files: dict[str, bytes] = {}
        """The files that strongSwan last loaded."""

    def overhead_bytes(self, address: str) -> int:
        return overhead_bytes(address)

    async def ensure_tunnels(
        self, cidrs: Sequence[str], _: int, nodes: Sequence[Object]
    ) -> dict[str, tuple[str, str]]:
        """Configures the tunnels. They are policy-based, so routes do not change.

        Raises: CommandError, or OSError if the Node cannot be annotated.
        """
        local_node = next(node for node in nodes if name_of(node) == self._node_name)
        targets = ipsec_peers(nodes, self._node_name)
        local_peer = Peer(self._node_name, pod_routes.internal_ip(local_node), tuple(cidrs))
        try:
            desired_files = strongswan_files(local_peer, targets, self._load_credentials())
        except ConfigError as error:
            raise OSError(f"no certificate for IPsec: {error}") from error
        write(self._config_dir, desired_files)
        if not await unit.is_running(UNIT):
            await subprocesses.run("systemctl", "start", UNIT)
        elif self._loaded_files != desired_files:
            await _reload_strongswan()
        self._loaded_files = desired_files
        await self._nft.apply(render_unencrypted_drop_rules(targets))
        if not is_enabled(local_node):
            await wireguard.publish_annotation(self._client, self._node_name, ANNOTATION, "true")
        return {}

    async def remove(self) -> None:
        """Disables IPsec, removing the Node annotation first so that peers stop using it.

        Raises: ``CommandError``.
        """
        if any(_managed_files(self._config_dir)):
            await wireguard.remove_annotation(self._client, self._node_name, ANNOTATION)
            await remove(self._config_dir)


async def remove(directory: Path = Path(CONFIG_DIRECTORY)) -> None:
    """Removes our IPsec configuration and leaves strongSwan's other connections running.

    Raises: ``CommandError``.
    """
    managed_paths = list(_managed_files(directory))
    for path in managed_paths:
        path.unlink()
    if managed_paths and await unit.is_running(UNIT):
        await _reload_strongswan()
    await nft_command.delete_tables(f"inet {TABLE}")


def _managed_files(directory: Path) -> Iterator[Path]:
    for name in ("x509", "private", "x509ca", "conf.d"):
        yield from (directory / name).glob(f"{_NAME}*")


async def _reload_strongswan() -> None:
    """Reloads strongSwan without interrupting unchanged connections."""
    await subprocesses.run("swanctl", "--load-all", "--clear", "--noprompt")


def _write_private_file(path: Path, content: bytes) -> None:
    """Atomically writes a file that only root can read, because it may hold a key."""
    if path.exists() and path.read_bytes() == content:
        return
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    atomic_write.write(path, content)
