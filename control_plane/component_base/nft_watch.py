"""Notices when somebody else damages an nftables table: ``nft flush ruleset``, a restarted firewall service.

The kernel tells every change to listeners of a netlink group, with the address of the socket that asked for
it, which is the process id of ``nft``; and it has queued the messages about a transaction before that process
ends. So our own changes are known by the process that we have started.

Source: linux/netfilter/nfnetlink.h, nf_tables.h, net/netlink/af_netlink.c (netlink_autobind).
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import struct
from collections.abc import Callable, Iterator
from typing import Final

from control_plane.component_base import subprocesses

log = logging.getLogger(__name__)

_NETLINK_NETFILTER = 12
_NFNLGRP_NFTABLES = 7
_SUBSYSTEM = 10
#: DELTABLE, DELCHAIN, DELRULE, DELSET: what breaks a table that is there.
_DELETIONS = frozenset((_SUBSYSTEM << 8) | number for number in (2, 5, 8, 11))
_HEADER = struct.Struct("=IHHII")
#: Bytes that may wait to be read: a transaction tells about 120 for each element, and one that does not fit
#: looks like damage. Two processes with large tables would make each other write theirs for ever.
_BUFFER = 16 << 20
_SO_RCVBUFFORCE = 33
#: Seconds. A whole table of thousands of Services takes a busy kernel a minute, and comes into force even if
#: nobody waits for it any more.
_PATIENCE = 600.0
#: The kernel's numbers of families, in the byte after a message's header.
_FAMILIES: Final = {"inet": 1, "ip": 2, "ip6": 10}
#: More was told than the socket holds: some of it may have been about the table.
_UNKNOWN: Final = -1


def deletions(data: bytes, table: str, family: str = "") -> Iterator[int]:
    """Who deleted something in (or with) the table, by a netlink datagram. ``family``: "" for all that have
    a table of that name."""
    position, name, number = 0, table.encode() + b"\0", _FAMILIES.get(family)
    while position + _HEADER.size <= len(data):
        length, kind, _, _, process = _HEADER.unpack_from(data, position)
        if length < _HEADER.size:
            break
        content = data[position + _HEADER.size : position + length]
        if kind in _DELETIONS and name in content and number in (None, content[0]):
            yield process
        position += (length + 3) & ~3


class TableWatch:
    """Calls back when another process deletes something in the table.

    Own transactions go through ``apply``. Where the kernel does not let us listen, nothing is told. Two
    watches of tables with one name need their ``family``, as each takes the other's changes for damage.
    With ``kind`` "chain" it is the chain of that name, in whatever table.
    """

    def __init__(
        self, table: str, callback: Callable[[], None], *, family: str = "", kind: str = "table"
    ) -> None:
        self._kind = kind
        self._table = table
        self._family = family
        self._callback = callback
        self._socket: socket.socket | None = None
        self._applying = False
        self._meanwhile: set[int] = set()

    def start(self) -> None:
        try:
            made = socket.socket(
                socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, _NETLINK_NETFILTER
            )
            made.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER)
            made.bind((0, 1 << (_NFNLGRP_NFTABLES - 1)))
        except OSError as error:
            log.warning("cannot watch for nftables changes by other processes: %s", error)
            return
        self._socket = made
        asyncio.get_running_loop().add_reader(made, self._on_readable)

    def stop(self) -> None:
        made, self._socket = self._socket, None
        if made is not None:
            asyncio.get_running_loop().remove_reader(made)
            made.close()

    async def apply(self, script: str) -> None:
        """One transaction of our own. Raises CommandError."""
        own = _UNKNOWN

        def started(process: int) -> None:
            nonlocal own
            own = process

        self._applying = True
        try:
            await subprocesses.run(
                "nft", "-f", "-", stdin=script.encode(), timeout=_PATIENCE, started=started
            )
        finally:
            others = (self._meanwhile | self._drain()) - {own, _UNKNOWN}
            self._meanwhile.clear()
            self._applying = False
            if others:
                # Not now: the caller has to note first what it has just applied.
                asyncio.get_running_loop().call_soon(self._tell)

    def _on_readable(self) -> None:
        found = self._drain()
        if self._applying:
            self._meanwhile |= found
        elif found:
            self._tell()

    def _tell(self) -> None:
        name = f"{self._family} {self._table}".strip()
        log.warning("%s %s was changed by another process", self._kind, name)
        self._callback()

    def _drain(self) -> set[int]:
        found: set[int] = set()
        while self._socket is not None:
            try:
                data = self._socket.recv(1 << 16)
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                found.add(_UNKNOWN)
                continue
            found.update(deletions(data, self._table, self._family))
        return found
