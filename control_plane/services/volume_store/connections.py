"""Limits connections, so that neither a pod nor a node can keep the other nodes out.

Pods share their node's address, so a connection counts against a node only once it has shown that node's
certificate. Until then it is unknown, and makes way for newer ones.
"""

import collections
import contextlib
import socket
import threading
import time
from typing import Final

MAX_UNKNOWN: Final = 1024
MAX_ADMITTED: Final = 1024
MAX_PER_NODE: Final = 64
OWN: Final = ""
"""The name under which this service's own restic is admitted."""


class Connections:
    """Tracks the open connections, for use from any thread. The caller keeps each open until ``remove``."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._address_by_unknown: dict[socket.socket, str] = {}
        self._node_by_admitted: dict[socket.socket, str] = {}
        self._last_used = time.monotonic()

    def add(self, connection: socket.socket, address: str) -> None:
        """At the limit, this ends the oldest unknown connection of the address that has the most."""
        with self._lock:
            unknown = self._address_by_unknown
            if len(unknown) >= MAX_UNKNOWN:
                ((busiest, _),) = collections.Counter(unknown.values()).most_common(1)
                oldest = next(each for each in unknown if unknown[each] == busiest)
                del unknown[oldest]
                with contextlib.suppress(OSError):
                    oldest.shutdown(socket.SHUT_RDWR)
            unknown[connection] = address

    def admit(self, connection: socket.socket, node: str) -> bool:
        """Counts a connection as the node's. Returns False if the node or this service has too many."""
        with self._lock:
            admitted = self._node_by_admitted
            if connection not in admitted:
                nodes = list(admitted.values())
                if node != OWN and (len(nodes) >= MAX_ADMITTED or nodes.count(node) >= MAX_PER_NODE):
                    return False
                self._address_by_unknown.pop(connection, None)
                admitted[connection] = node
            return True

    def remove(self, connection: socket.socket) -> None:
        with self._lock:
            self._address_by_unknown.pop(connection, None)
            self._node_by_admitted.pop(connection, None)
            self._last_used = time.monotonic()

    def idle_seconds(self) -> float:
        with self._lock:
            is_busy = self._address_by_unknown or self._node_by_admitted
            return 0.0 if is_busy else time.monotonic() - self._last_used
