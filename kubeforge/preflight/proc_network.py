"""Reads addresses, routes and listening ports from /proc, on a machine that has neither `ip` nor `ss`."""

import collections
import contextlib
import ipaddress
from collections.abc import Iterable, Iterator

from kubeforge.preflight import host_network

# These files do not say whose a port is, so our own services must not be installed yet.
SCRIPT = rt"""
if ! command -v ip >/dev/null; then
  for link in /sys/class/net/*/mtu; do
    read -r mtu <$link; link=${{link%/mtu}}; echo "link=${{link##*/}} $mtu"
  done
  awk '/32 host LOCAL/ && !seen[last]++ {{print "proc_address=" last}} {{last = $2}}' /proc/net/fib_trie
  for name in route ipv6_route if_inet6; do
    head -n {host_network.MAX_ROUTES} /proc/net/$name | sed "s/^/proc_$name=/"
  done
fi 2>/dev/null
if ! command -v ss >/dev/null && [ ! -e /etc/kubeforge/machine.json ]; then
  cat /proc/net/tcp /proc/net/tcp6 | awk '$4 == "0A" {{print "proc_port=" $2}}'
  cat /proc/net/udp /proc/net/udp6 | awk '$2 ~ /:(0035|280D)$/ {{print "proc_udp_port=" $2}}'
fi 2>/dev/null
"""
_MAX_ADDRESSES = 256
_TEMPORARY_OR_DEPRECATED, _PERMANENT, _LOCAL_ROUTE = 0x21, 0x80, 0x80000000
type _Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def _from_words(text: str) -> _Address:
    """Decode an address of little-endian 32-bit words. Raises: ValueError."""
    raw = bytes.fromhex(text)
    return ipaddress.ip_address(b"".join(raw[start : start + 4][::-1] for start in range(0, len(raw), 4)))


def _route_line(network: str, interface: str, gateway: _Address) -> str:
    destination = "default" if network.endswith("/0") else network
    return f"route={destination}{f' via {gateway}' if int(gateway) else ''} dev {interface}"


def as_script_lines(lines: Iterable[str]) -> Iterator[str]:
    """Yield the lines that the script would have printed with `ip` and `ss`."""
    networks: list[tuple[ipaddress.IPv4Network, str]] = []
    ipv4_addresses: list[ipaddress.IPv4Address] = []
    addresses: list[tuple[str, str, str | None]] = []  # interface, CIDR, and "1" or "0" if it is global
    counts = collections.Counter[str]()
    for key, _, value in (line.partition("=") for line in lines if line.startswith("proc_")):
        counts[key] += 1
        if counts[key] > host_network.MAX_ROUTES:  # A lying machine must not keep the admin host busy.
            continue
        with contextlib.suppress(ValueError):  # a heading, or a machine's nonsense
            match key, value.split():
                case "proc_address", [address]:
                    ipv4_addresses.append(ipaddress.IPv4Address(address))
                case "proc_route", [interface, destination, gateway, _, _, _, _, mask, *_]:
                    network = ipaddress.IPv4Network(f"{_from_words(destination)}/{_from_words(mask)}")
                    yield _route_line(str(network), interface, _from_words(gateway))
                    if not int(gateway, 16) and network.prefixlen:
                        networks.append((network, interface))
                case "proc_ipv6_route", [destination, length, _, _, gateway, _, _, _, flags, interface]:
                    target = ipaddress.IPv6Network((int(destination, 16), int(length, 16)))
                    if interface != "lo" and not (target.is_multicast or int(flags, 16) & _LOCAL_ROUTE):
                        yield _route_line(str(target), interface, ipaddress.IPv6Address(int(gateway, 16)))
                case "proc_if_inet6", [address, _, length, scope, flags, interface]:
                    is_usable = scope == "00" and not int(flags, 16) & _TEMPORARY_OR_DEPRECATED
                    dynamic = str(int(not int(flags, 16) & _PERMANENT)) if is_usable else None
                    cidr = f"{ipaddress.IPv6Address(int(address, 16))}/{int(length, 16)}"
                    addresses.append((interface, cidr, dynamic))
                case "proc_port" | "proc_udp_port", [socket]:
                    host, _, port = socket.partition(":")
                    local = _from_words(host)
                    local = getattr(local, "ipv4_mapped", None) or local
                    yield f"{key.removeprefix('proc_')}={local}:{int(port, 16)} - -"
    networks.sort(key=lambda item: -item[0].prefixlen)
    for own in ipv4_addresses[:_MAX_ADDRESSES]:
        # Only a route tells the interface of an IPv4 address.
        prefix, name = next(((net.prefixlen, name) for net, name in networks if own in net), (32, ""))
        addresses.append((name, f"{own}/{prefix}", "0" if name else None))
    if addresses:
        yield "addresses=" + " ".join(cidr.partition("/")[0] for _, cidr, _ in addresses)
        yield "interfaces=" + " ".join(
            f"{name},{cidr},{dynamic}" for name, cidr, dynamic in addresses if dynamic
        )
        yield from (f"link_address={name} {cidr}" for name, cidr, _ in addresses if name)
