"""Deletes single UDP conntrack entries over netlink.

``conntrack -D`` reads the whole table each time, while the kernel finds an entry by its tuple at once.

Source: linux/netfilter/nfnetlink_conntrack.h.
"""

import errno
import ipaddress
import os
import socket
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

_NETLINK_NETFILTER: Final = 12
#: IPCTNL_MSG_CT_DELETE in the subsystem NFNL_SUBSYS_CTNETLINK.
_DELETE: Final = 1 << 8 | 2
_REQUEST_WITH_ACK: Final = 1 | 4
_HEADER: Final = struct.Struct("=IHHII")
_NESTED: Final = 0x8000
_TUPLE_REPLY, _ZONE = 2, 18
_TUPLE_IP, _TUPLE_PROTOCOL = 1, 2
_PROTOCOL_NUMBER, _SOURCE_PORT, _DESTINATION_PORT = 1, 2, 3
#: For each IP version: the address family, and the attributes of the source and destination address.
_IP_VERSIONS: Final = {4: (socket.AF_INET, 1, 2), 6: (socket.AF_INET6, 3, 4)}
_TIMEOUT_SECONDS: Final = 30.0


class ReplyTuple(NamedTuple):
    """Identifies a flow by the packets that its endpoint sends."""

    source: str
    source_port: int
    destination: str
    destination_port: int
    zone: int


def delete_udp_flows(flows: Iterable[ReplyTuple]) -> None:
    """Deletes the flows that still exist. This blocks.

    Raises: OSError.
    """
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as sock:
        sock.settimeout(_TIMEOUT_SECONDS)
        for flow in flows:
            sock.send(_delete_request(flow))
            code = -struct.unpack_from("=i", sock.recv(4096), _HEADER.size)[0]
            if code not in (0, errno.ENOENT):
                raise OSError(code, os.strerror(code))


def _delete_request(flow: ReplyTuple) -> bytes:
    source, destination = ipaddress.ip_address(flow.source), ipaddress.ip_address(flow.destination)
    family, source_type, destination_type = _IP_VERSIONS[source.version]
    addresses = _attribute(source_type, source.packed) + _attribute(destination_type, destination.packed)
    protocol = (
        _attribute(_PROTOCOL_NUMBER, bytes([socket.IPPROTO_UDP]))
        + _attribute(_SOURCE_PORT, flow.source_port.to_bytes(2, "big"))
        + _attribute(_DESTINATION_PORT, flow.destination_port.to_bytes(2, "big"))
    )
    fields = _attribute(_NESTED | _TUPLE_IP, addresses) + _attribute(_NESTED | _TUPLE_PROTOCOL, protocol)
    # A request without a tuple would flush the whole table.
    body = bytes([family, 0, 0, 0]) + _attribute(_NESTED | _TUPLE_REPLY, fields)
    if flow.zone:  # A kernel without zones rejects the attribute.
        body += _attribute(_ZONE, flow.zone.to_bytes(2, "big"))
    return _HEADER.pack(_HEADER.size + len(body), _DELETE, _REQUEST_WITH_ACK, 0, 0) + body


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)
