"""Detects when another process deletes from an nftables table, as ``nft flush ruleset`` does.

The kernel broadcasts each change over netlink with the sender's port ID, which is the PID of ``nft``. It
queues these messages before that process exits, so our own changes are recognized by PID.

Source: linux/netfilter/nfnetlink.h, nf_tables.h, net/netlink/af_netlink.c (netlink_autobind).
"""

import asyncio
import errno
import logging
import socket
import struct
from collections.abc import Callable, Iterator
from typing import Final

from control_plane.component_base import nft_command

log = logging.getLogger(__name__)

_NETLINK_NETFILTER = 12
_NFNLGRP_NFTABLES = 7
_SUBSYSTEM = 10
#: DELTABLE, DELCHAIN, DELRULE and DELSET, the messages that can break a table.
_DELETE_MESSAGE_TYPES = frozenset((_SUBSYSTEM << 8) | message_type for message_type in (2, 5, 8, 11))
_HEADER = struct.Struct("=IHHII")
#: The receive buffer size. Each element produces about 120 bytes, and an overflow counts as damage. With too
#: small a buffer, two processes with large tables would trigger each other's rewrites forever.
_BUFFER = 16 << 20
_SO_RCVBUFFORCE = 33
#: The kernel's numbers of families, in the byte after a message's header.
_FAMILIES: Final = {"inet": 1, "ip": 2, "ip6": 10}
#: The buffer overflowed, so a message about the table may have been lost.
_UNKNOWN_PID: Final = -1


def deleting_pids(data: bytes, table: str, family: str = "") -> Iterator[int]:
    """Yields the PIDs that deleted from the table in a netlink datagram. An empty ``family`` is any."""
    position, name, family_number = 0, table.encode() + b"\0", _FAMILIES.get(family)
    while position + _HEADER.size <= len(data):
        length, message_type, _, _, process = _HEADER.unpack_from(data, position)
        if length < _HEADER.size:
            break
        content = data[position + _HEADER.size : position + length]
        if message_type in _DELETE_MESSAGE_TYPES and name in content and family_number in (None, content[0]):
            yield process
        position += (length + 3) & ~3


class TableWatch:
    """Calls back when another process deletes something in the table.

    Our own transactions must use ``apply``. Nothing is reported if netlink is unavailable. Watches of tables
    with the same name need ``family``, or each would report the other's changes. With ``kind`` "chain", it
    watches a chain of that name in any table.
    """

    def __init__(
        self, table: str, callback: Callable[[], None], *, family: str = "", kind: str = "table"
    ) -> None:
        self._nft_object_type = kind
        self._table = table
        self._family = family
        self._callback = callback
        self._socket: socket.socket | None = None
        self._nft = nft_command.Nft()
        self._is_applying_script = False
        self._pids_during_apply: set[int] = set()

    def start(self) -> None:
        try:
            sock = socket.socket(
                socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, _NETLINK_NETFILTER
            )
            sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER)
            sock.bind((0, 1 << (_NFNLGRP_NFTABLES - 1)))
        except OSError as error:
            log.warning("cannot watch for nftables changes by other processes: %s", error)
            return
        self._socket = sock
        asyncio.get_running_loop().add_reader(sock, self._on_readable)

    def stop(self) -> None:
        sock, self._socket = self._socket, None
        if sock is not None:
            asyncio.get_running_loop().remove_reader(sock)
            sock.close()

    async def apply(self, script: str) -> None:
        """Runs an nft transaction without reporting it as damage.

        Raises: CommandError.
        """
        own_pids = {_UNKNOWN_PID}
        self._is_applying_script = True
        try:
            await self._nft.apply(script, own_pids.add)
        finally:
            other_pids = (self._pids_during_apply | self._drain_deleting_pids()) - own_pids
            self._pids_during_apply.clear()
            self._is_applying_script = False
            if other_pids:
                # Defer the callback until the caller has recorded what it applied.
                asyncio.get_running_loop().call_soon(self._report_change)

    def _on_readable(self) -> None:
        pids = self._drain_deleting_pids()
        if self._is_applying_script:
            self._pids_during_apply |= pids
        elif pids:
            self._report_change()

    def _report_change(self) -> None:
        name = f"{self._family} {self._table}".strip()
        log.warning("%s %s was changed by another process", self._nft_object_type, name)
        self._callback()

    def _drain_deleting_pids(self) -> set[int]:
        pids: set[int] = set()
        while self._socket is not None:
            try:
                data = self._socket.recv(1 << 16)
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                pids.add(_UNKNOWN_PID)
                continue
            pids.update(deleting_pids(data, self._table, self._family))
        return pids
