"""The `network.bgp` setting: the routers that nodes advertise their routes to."""

import ipaddress
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

import msgspec

Asn = Annotated[int, msgspec.Meta(ge=1, le=4294967294)]
UNIT = "kube-network-bird"
PORT = 179
"""Where BIRD listens."""


class BgpPeer(msgspec.Struct, frozen=True, kw_only=True):
    """A BGP router. `node_selector` selects its nodes by inventory labels; empty selects all."""

    address: str
    """The router's address."""
    asn: Asn
    """The router's AS number."""
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)] = PORT
    """The router's BGP port."""
    password: str = ""
    """The password for TCP MD5 signatures: up to 80 ASCII characters, without `"`."""
    node_selector: dict[str, str] = {}
    """Selects the nodes that peer with this router by their `kubeforge_node_labels`. Defaults to all
    nodes."""


class BgpSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes' AS number, their peers and what they advertise."""

    asn: Asn | None = None
    """The nodes' AS number."""
    peers: tuple[BgpPeer, ...] = ()
    """The [routers](#each-of-networkbgppeers) to which the nodes [announce routes](networking.md#bgp)."""
    announce: tuple[Literal["pods", "load_balancers"], ...] = ("load_balancers",)
    """What to announce: `load_balancers` for the addresses of `metal_load_balancer`, `pods` for the pod
    networks."""

    @property
    def announces_load_balancers(self) -> bool:
        return bool(self.peers) and "load_balancers" in self.announce

    def peers_for_labels(self, labels: Mapping[str, str]) -> tuple[BgpPeer, ...]:
        """Return the peers of a node with these labels."""
        return tuple(peer for peer in self.peers if peer.node_selector.items() <= labels.items())


def validate_settings(settings: BgpSettings, *, has_addresses: bool) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each error with its keys below `bgp`."""
    if not settings.peers:
        if settings != BgpSettings():
            yield ("peers",), "no peers are listed, so nothing is announced; add {address: ..., asn: ...}"
        return
    if settings.asn is None:
        yield ("asn",), "the nodes need an AS number, either their own or that of their routers"
    if not settings.announce:
        yield ("announce",), "the list is empty; write pods, load_balancers or both"
    if settings.announces_load_balancers and not has_addresses:
        yield (
            ("announce",),
            (
                "there are no load balancer addresses to announce; set metal_load_balancer.addresses, "
                "or write announce: [pods]"
            ),
        )
    seen: set[object] = set()
    for number, peer in enumerate(settings.peers, start=1):
        key_path = ("peers", str(number))
        address = _parse_peer_address(peer.address)
        if address is None:
            yield (*key_path, "address"), f"{peer.address!r} is not a router's IP address, such as 192.0.2.1"
        elif address in seen:
            yield key_path, f"{peer.address} is listed twice; a node has only one session with each peer"
        seen.add(address)
        if not all(" " <= char <= "~" and char != '"' for char in peer.password) or len(peer.password) > 80:
            yield (
                (*key_path, "password"),
                'must be at most 80 printable ASCII characters, without "',
            )


def _parse_peer_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse a peer address, or return None if it is invalid or ambiguous, as fe80:: addresses are."""
    try:
        parsed_ip = ipaddress.ip_address(text)
    except ValueError:
        return None
    is_unusable = (
        parsed_ip.is_link_local or parsed_ip.is_multicast or parsed_ip.is_unspecified or parsed_ip.is_loopback
    )
    return None if is_unusable else parsed_ip


def bgp_host_variable(settings: BgpSettings, labels: Mapping[str, str]) -> dict[str, Any]:
    """Return a machine's `kubeforge_bgp` variable. A node without peers has no fallback."""
    peers = [
        {
            "address": str(ipaddress.ip_address(peer.address)),
            "asn": peer.asn,
            "port": peer.port,
            "password": peer.password,
        }
        for peer in settings.peers_for_labels(labels)
    ]
    return {"asn": settings.asn, "peers": peers, "announce": list(settings.announce)}
