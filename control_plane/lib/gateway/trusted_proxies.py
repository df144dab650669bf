"""The rules that take a client's address from the proxies in front of the gateway; pure.

They replace HAProxy's ``src`` before any other rule runs, so source ranges, rate limits, logs and the headers
for backends all see the same address.

Source: HAProxy's doc/proxy-protocol.txt, and NGINX's ``real_ip_recursive``.
"""

import ipaddress
from collections.abc import Iterator

from control_plane.lib.gateway import limits

TRUSTED_FILE = "trusted-proxies.list"
PROXY_PROTOCOL_FILE = "proxy-protocol.list"
#: Other clients connect as usual, and a PROXY header from them is an invalid request.
EXPECT_PROXY_PROTOCOL = f"tcp-request connection expect-proxy layer4 if {{ src -f {PROXY_PROTOCOL_FILE} }}"
#: A trusted proxy has received the request over HTTPS.
IS_OFFLOADED = "{ var(txn.offloaded) -m found }"

_IS_TRUSTED = f"{{ src -f {TRUSTED_FILE} }}"
_IPV4_MAPPED = ipaddress.IPv6Network("::ffff:0:0/96")


def parse_range(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    """Parses the address or CIDR of a proxy. Raises: ValueError."""
    try:
        network = ipaddress.ip_network(text.replace("%", " "))  # A zone could hold any text.
    except ValueError:
        raise ValueError(f"{text!r} is not an address or a CIDR such as 192.0.2.0/24") from None
    # HAProxy lets IPv4 clients match the IPv6 ranges that contain the mapped addresses.
    has_mapped = isinstance(network, ipaddress.IPv6Network) and _IPV4_MAPPED.subnet_of(network)
    if not network.prefixlen or has_mapped:
        raise ValueError(f"{text} would let every client choose its address; list only the proxies")
    return network


def client_address_rules() -> Iterator[str]:
    """Yields the rules that read ``X-Forwarded-For`` from the right, up to the first untrusted address."""
    # In HAProxy 2.4, set-src changes the connection, whose next request may be another client's.
    yield "tcp-request session set-var(sess.peer) src"
    yield "http-request set-src var(sess.peer)"
    # A client's opening quote would hide the comma before the address that the proxy has appended.
    yield f"http-request return status 400 if {_IS_TRUSTED} {{ req.fhdr(x-forwarded-for) -m sub '\"' }}"
    is_https = "{ req.hdr(x-forwarded-proto,-1) -m str -i https }"
    yield f"http-request set-var(txn.offloaded) bool(1) if {_IS_TRUSTED} {is_https}"
    yield "http-request set-var(txn.hops) int(0)"
    for hop in range(1, limits.PROXY_HOPS + 1):
        address = f"req.hdr_ip(x-forwarded-for,-{hop})"
        follows = f"{{ var(txn.hops) -m int {hop - 1} }} {_IS_TRUSTED} {{ {address} -m found }}"
        yield f"http-request set-var(txn.hops) int({hop}) if {follows}"
        yield f"http-request set-src {address} if {{ var(txn.hops) -m int {hop} }}"


def offloaded_scheme_rules() -> Iterator[str]:
    """Yields the rules that correct the scheme and port for backends and redirects."""
    for name in ("X-Forwarded-Proto", "X-Forwarded-Scheme", "X-Scheme"):
        yield f"http-request set-header {name} https if {IS_OFFLOADED}"
    yield f"http-request set-header X-Forwarded-Port 443 if {IS_OFFLOADED}"
    yield f"http-request set-var(txn.scheme) str(https) if {IS_OFFLOADED}"
    yield f"http-request unset-var(txn.port) if {IS_OFFLOADED}"
