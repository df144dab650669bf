"""Following configuration files that may change while the process runs.

Looking at the file's status every few seconds misses neither renames nor symbolic links nor network file
systems. Source: k8s.io/apiserver/pkg/util/filesystem/watcher.go.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable

#: Seconds between two looks.
INTERVAL = 2.0

Stamp = tuple[int, int, int]


def stamp(path: str) -> Stamp | None:
    """Another value when the file is another; ``None`` when it is not there."""
    with contextlib.suppress(OSError):
        found = os.stat(path)
        return found.st_mtime_ns, found.st_ino, found.st_size
    return None


def stamps(folder: str) -> dict[str, Stamp | None]:
    """The stamps of all files of a folder; empty when it is not there."""
    with contextlib.suppress(OSError):
        return {entry.name: stamp(entry.path) for entry in os.scandir(folder)}
    return {}


async def follow(
    path: str,
    changed: Callable[[], Awaitable[None]],
    since: object,
    interval: float = INTERVAL,
    look: Callable[[str], object] = stamp,
) -> None:
    """Awaits ``changed`` after every change of the file. Runs until cancelled.

    Args:
        since: the file's stamp when it was read first.
        look: ``stamps`` where ``path`` is a folder.
    """
    while True:
        await asyncio.sleep(interval)
        now = look(path)
        if now != since:
            since = now
            await changed()
