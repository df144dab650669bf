"""Detects the ports on which other users' processes listen."""

import os
from collections.abc import Iterator
from pathlib import Path

_LISTENING = "0A"


def ports_used_by_other_users(ports: set[int]) -> set[int]:
    """Returns those of ``ports`` on which another user's process listens.

    Source: Linux, Documentation/networking/proc_net_tcp.rst.
    """
    if not ports:
        return set()
    return {port for port, user in _listening_ports() if port in ports and user != os.getuid()}


def _listening_ports() -> Iterator[tuple[int, int]]:
    """Yields each listening port with its owner's UID."""
    for name in ("tcp", "tcp6"):
        path = Path("/proc/self/net") / name
        for line in path.read_text().splitlines()[1:] if path.exists() else ():
            fields = line.split()
            if fields[3] == _LISTENING:
                yield int(fields[1].rpartition(":")[2], 16), int(fields[7])
