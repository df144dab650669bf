"""IP addresses and networks.

Source: k8s.io/apiserver/pkg/cel/library/{ip,cidr}.go, Go's net/netip.
"""

import ipaddress
from typing import Final

from control_plane.lib.cel import functions, types, values
from control_plane.lib.cel.errors import EvaluationError
from control_plane.lib.cel.library.standard import go_quote
from control_plane.lib.cel.types import BOOL, INT, STRING

_IP: Final = types.opaque_type("net.IP")
_CIDR: Final = types.opaque_type("net.CIDR")
type _Address = ipaddress.IPv4Address | ipaddress.IPv6Address


class IP(values.Opaque):
    """An IPv4 or IPv6 address as a CEL value."""

    __slots__ = ("address",)
    cel_type = _IP

    def __init__(self, address: _Address) -> None:
        self.address = address

    def __eq__(self, other: object) -> bool:
        return isinstance(other, IP) and self.address == other.address

    def __hash__(self) -> int:
        return hash(self.address)

    def __str__(self) -> str:
        return str(self.address)

    @property
    def size(self) -> int:
        return len(self.address.packed)


class CIDR(values.Opaque):
    """An address and a prefix length; bits behind the prefix may be set."""

    __slots__ = ("address", "prefix_length")
    cel_type = _CIDR

    def __init__(self, address: _Address, bits: int) -> None:
        self.address = address
        self.prefix_length = bits

    def __eq__(self, other: object) -> bool:
        return isinstance(other, CIDR) and (self.address, self.prefix_length) == (
            other.address,
            other.prefix_length,
        )

    def __hash__(self) -> int:
        return hash((self.address, self.prefix_length))

    def __str__(self) -> str:
        return f"{self.address}/{self.prefix_length}"

    @property
    def size(self) -> int:
        return -(-self.prefix_length // 8)

    @property
    def network(self) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
        return ipaddress.ip_network(f"{self.address}/{self.prefix_length}", strict=False)


def _parse_address(text: str) -> _Address:
    """Parses an IP address, with upstream's error messages.

    Raises: ValueError.
    """
    if "%" in text:
        ipaddress.ip_address(text.partition("%")[0])
        raise ValueError(f"IP address {go_quote(text)} with zone value is not allowed")
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise ValueError(
            f"IP Address {go_quote(text)} parse error during conversion from string: "
            f"ParseAddr({go_quote(text)}): unable to parse IP"
        ) from None
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        raise ValueError(f"IPv4-mapped IPv6 address {go_quote(text)} is not allowed")
    return address


def _string_to_ip(text: str) -> IP:
    try:
        return IP(_parse_address(text))
    except ValueError as error:
        raise EvaluationError(str(error)) from None


def _is_ip(text: str) -> bool:
    try:
        _parse_address(text)
    except ValueError:
        return False
    return True


def _parse_cidr(text: str) -> CIDR:
    """Parses a CIDR, with upstream's error messages.

    Raises: ValueError.
    """
    error_prefix = (
        f"network address parse error during conversion from string: netip.ParsePrefix({go_quote(text)})"
    )
    address, slash, bits = text.rpartition("/")
    if not slash:
        raise ValueError(f"{error_prefix}: no '/'")
    try:
        parsed_address = ipaddress.ip_address(address)
    except ValueError:
        raise ValueError(f"{error_prefix}: ParseAddr({go_quote(address)}): unable to parse IP") from None
    if "%" in address:
        raise ValueError(f"{error_prefix}: IPv6 zones cannot be present in a prefix")
    if not bits.isascii() or not bits.isdigit() or (len(bits) > 1 and bits[0] == "0") or len(bits) > 3:
        raise ValueError(f"{error_prefix}: bad bits after slash: {go_quote(bits)}")
    if int(bits) > parsed_address.max_prefixlen:
        raise ValueError(f"{error_prefix}: prefix length out of range")
    if isinstance(parsed_address, ipaddress.IPv6Address) and parsed_address.ipv4_mapped is not None:
        raise ValueError(f"IPv4-mapped IPv6 address {go_quote(text)} is not allowed")
    return CIDR(parsed_address, int(bits))


def _string_to_cidr(text: str) -> CIDR:
    try:
        return _parse_cidr(text)
    except ValueError as error:
        raise EvaluationError(f"network address parse error during conversion from string: {error}") from None


def _is_cidr(text: str) -> bool:
    try:
        _parse_cidr(text)
    except ValueError:
        return False
    return True


def _contains_ip(cidr: CIDR, ip: IP) -> bool:
    return ip.address in cidr.network


def _contains_cidr(cidr: CIDR, other_cidr: CIDR) -> bool:
    return (
        cidr.address.version == other_cidr.address.version
        and cidr.prefix_length <= other_cidr.prefix_length
        and other_cidr.address in cidr.network
    )


def _is_link_local_multicast(ip: IP) -> bool:
    address_bytes = ip.address.packed
    if ip.address.version == 4:
        return address_bytes[:3] == bytes((224, 0, 0))
    return address_bytes[0] == 0xFF and address_bytes[1] & 0x0F == 2


def _is_global_unicast(ip: IP) -> bool:
    address = ip.address
    if str(address) == "255.255.255.255" or address.is_unspecified or address.is_loopback:
        return False
    return not (address.is_multicast or address.is_link_local)


def register(registry: functions.Registry) -> None:
    functions.PYTHON_TYPES["net.IP"] = IP
    functions.PYTHON_TYPES["net.CIDR"] = CIDR
    registry.types_by_name["net.IP"] = _IP
    registry.types_by_name["net.CIDR"] = _CIDR
    add, add_member = registry.add, registry.add_member_function
    add("ip", "string_to_ip", (STRING,), _IP, _string_to_ip)
    add("isIP", "is_ip", (STRING,), BOOL, _is_ip)
    add("ip.isCanonical", "ip_is_canonical", (STRING,), BOOL, lambda text: str(_string_to_ip(text)) == text)
    add("string", "ip_to_string", (_IP,), STRING, str)
    add_member("family", "ip_family", (_IP,), INT, lambda ip: ip.address.version)
    add_member("isUnspecified", "ip_is_unspecified", (_IP,), BOOL, lambda ip: ip.address.is_unspecified)
    add_member("isLoopback", "ip_is_loopback", (_IP,), BOOL, lambda ip: ip.address.is_loopback)
    add_member("isLinkLocalMulticast", "ip_is_link_local_multicast", (_IP,), BOOL, _is_link_local_multicast)
    add_member(
        "isLinkLocalUnicast", "ip_is_link_local_unicast", (_IP,), BOOL, lambda ip: ip.address.is_link_local
    )
    add_member("isGlobalUnicast", "ip_is_global_unicast", (_IP,), BOOL, _is_global_unicast)
    add("cidr", "string_to_cidr", (STRING,), _CIDR, _string_to_cidr)
    add("isCIDR", "is_cidr", (STRING,), BOOL, _is_cidr)
    add("string", "cidr_to_string", (_CIDR,), STRING, str)
    add_member(
        "containsIP",
        "cidr_contains_ip_string",
        (_CIDR, STRING),
        BOOL,
        lambda cidr, text: _contains_ip(cidr, _string_to_ip(text)),
    )
    add_member("containsIP", "cidr_contains_ip_ip", (_CIDR, _IP), BOOL, _contains_ip)
    add_member(
        "containsCIDR",
        "cidr_contains_cidr_string",
        (_CIDR, STRING),
        BOOL,
        lambda cidr, text: _contains_cidr(cidr, _string_to_cidr(text)),
    )
    add_member("containsCIDR", "cidr_contains_cidr", (_CIDR, _CIDR), BOOL, _contains_cidr)
    add_member("ip", "cidr_ip", (_CIDR,), _IP, lambda cidr: IP(cidr.address))
    add_member("prefixLength", "cidr_prefix_length", (_CIDR,), INT, lambda cidr: cidr.prefix_length)
    add_member(
        "masked",
        "cidr_masked",
        (_CIDR,),
        _CIDR,
        lambda cidr: CIDR(cidr.network.network_address, cidr.prefix_length),
    )
