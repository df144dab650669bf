"""Lists and destroys IP sets over netlink, because a machine with Calico's sets need not have ipset(8).

Source: the kernel's include/uapi/linux/netfilter/ipset/ip_set.h.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator

_NETLINK_NETFILTER, _SUBSYSTEM, _PROTOCOL_VERSION = 12, 6, 6
_DESTROY, _LIST = 3, 7
_PROTOCOL, _NAME, _FLAGS = 1, 2, 6
_REQUEST, _ACK, _DUMP = 0x1, 0x4, 0x300
_ERROR, _DONE = 2, 3
_IN_USE = 4100
_NETWORK_ORDER, _ONLY_NAMES = 0x4000, 2
_HEADER = struct.Struct("=IHHII")


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def _request(command: int, flags: int, attribute: bytes) -> Iterator[bytes]:
    """Yield the attributes of each response. Raises: OSError."""
    body = bytes([socket.AF_INET, 0, 0, 0]) + _attribute(_PROTOCOL, bytes([_PROTOCOL_VERSION])) + attribute
    header = _HEADER.pack(_HEADER.size + len(body), _SUBSYSTEM << 8 | command, _REQUEST | flags, 1, 0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as connection:
        connection.settimeout(60)
        connection.send(header + body)
        data = b""
        while data := data or connection.recv(2**16):
            length, kind, *_ = _HEADER.unpack_from(data)
            payload, data = data[_HEADER.size : length], data[length + -length % 4 :]
            if kind in (_ERROR, _DONE):
                if code := -struct.unpack_from("=i", payload)[0]:
                    raise OSError(code, os.strerror(code))
                return
            yield payload[4:]


def names() -> list[str]:
    """Return the names of all sets, without loading the kernel module."""
    if not os.path.isdir("/sys/module/ip_set"):
        return []
    result = []
    for data in _request(_LIST, _DUMP, _attribute(_FLAGS | _NETWORK_ORDER, struct.pack("!I", _ONLY_NAMES))):
        offset = 0
        while offset < len(data):
            length, kind = struct.unpack_from("=HH", data, offset)
            if kind == _NAME:
                result.append(os.fsdecode(data[offset + 4 : offset + length].rstrip(b"\0")))
            offset += length + -length % 4
    return result


def destroy(name: str) -> bool:
    """Destroy a set. Return False if a rule still uses it."""
    try:
        list(_request(_DESTROY, _ACK, _attribute(_NAME, os.fsencode(name) + b"\0")))
    except FileNotFoundError:
        return True
    except OSError as error:
        if error.errno != _IN_USE:
            raise
        return False
    return True
