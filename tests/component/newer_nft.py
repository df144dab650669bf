"""Creates a set as nft 1.1.2 and newer do, whichever version is installed. nft 1.0.6 crashes on it.

Source: linux/netfilter/nf_tables.h, and the message that nft 1.1.3 sends for a set of IPv4 addresses.
"""

import socket
import struct

from tests.component.netns import Namespace

_NETLINK_NETFILTER, _NFTABLES = 12, 10
_BATCH_BEGIN, _BATCH_END, _NEW_TABLE, _NEW_SET = 16, 17, _NFTABLES << 8, _NFTABLES << 8 | 9
_REQUEST, _ACKNOWLEDGE, _CREATE = 0x1, 0x4, 0x400
_FAMILIES = {"inet": 1, "ip": 2}
#: Describes the key as an expression of a type that older versions have no parser for.
_USER_DATA = bytes.fromhex("00040200000003080004040000000100")


def _message(kind: int, flags: int, family: int, attributes: dict[int, bytes]) -> bytes:
    body = struct.pack("!BBH", family, 0, _NFTABLES)
    for number, value in attributes.items():
        body += struct.pack("=HH", 4 + len(value), number) + value + bytes(-len(value) % 4)
    return struct.pack("=IHHII", 16 + len(body), kind, _REQUEST | flags, 0, 0) + body


def add_set(space: Namespace, table: str = "ip other") -> None:
    """Adds the set ``newer`` to a table, which is created if it does not exist."""
    family_name, table_name = table.split()
    family, name = _FAMILIES[family_name], f"{table_name}\0".encode()
    # The key's type and length, and the set's ID in this transaction.
    numbers = {attribute: struct.pack("!I", value) for attribute, value in {4: 7, 5: 4, 10: 1}.items()}
    batch = (
        _message(_BATCH_BEGIN, 0, 0, {}),
        _message(_NEW_TABLE, _CREATE, family, {1: name}),
        _message(
            _NEW_SET, _CREATE | _ACKNOWLEDGE, family, {1: name, 2: b"newer\0", 13: _USER_DATA} | numbers
        ),
        _message(_BATCH_END, 0, 0, {}),
    )
    with space.call(lambda: socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)) as netlink:
        netlink.settimeout(30)
        netlink.send(b"".join(batch))
        (error,) = struct.unpack_from("=i", netlink.recv(4096), 16)
    assert error == 0, f"the kernel rejects the set with errno {-error}"


def table_names(space: Namespace) -> set[str]:
    """Returns each table's family and name, without reading any set."""
    lines = space.exec("nft", "list", "chains").splitlines()
    return {" ".join(line.split()[1:3]) for line in lines if line.startswith("table ")}
