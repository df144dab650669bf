"""Detects the ports on which other users' processes listen."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

_LISTENING = "0A"


def by_others(ports: set[int]) -> set[int]:
    """Returns those of ``ports`` on which another user's process listens.

    Source: Linux, Documentation/networking/proc_net_tcp.rst.
    """
    if not ports:
        return set()
    return {port for port, user in _listening() if port in ports and user != os.getuid()}


def _listening() -> Iterator[tuple[int, int]]:
    """Yields each listening port with its owner's UID."""
    for name in ("tcp", "tcp6"):
        path = Path("/proc/self/net") / name
        for line in path.read_text().splitlines()[1:] if path.exists() else ():
            words = line.split()
            if words[3] == _LISTENING:
                yield int(words[1].rpartition(":")[2], 16), int(words[7])
