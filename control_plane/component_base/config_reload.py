"""Watches configuration files for changes.

It polls the file status, which also works with renames, symlinks and network file systems.

Source: k8s.io/apiserver/pkg/util/filesystem/watcher.go.
"""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable

#: Seconds between polls.
INTERVAL = 2.0

type Stamp = tuple[int, int, int]


def file_stamp(path: str) -> Stamp | None:
    """Returns a value that changes when the file does, or None if it does not exist."""
    with contextlib.suppress(OSError):
        stat = os.stat(path)
        return stat.st_mtime_ns, stat.st_ino, stat.st_size
    return None


def directory_stamps(directory: str) -> dict[str, Stamp | None]:
    """Returns the stamps of a directory's files, or none if it does not exist."""
    with contextlib.suppress(OSError):
        return {entry.name: file_stamp(entry.path) for entry in os.scandir(directory)}
    return {}


async def watch_file_changes(
    path: str,
    changed: Callable[[], Awaitable[None]],
    since: object,
    interval: float = INTERVAL,
    look: Callable[[str], object] = file_stamp,
) -> None:
    """Awaits ``changed`` after every change to the file, until cancelled.

    ``since`` is the stamp from the initial read. Pass ``directory_stamps`` as ``look`` to watch a directory.
    """
    while True:
        await asyncio.sleep(interval)
        current_stamp = look(path)
        if current_stamp != since:
            since = current_stamp
            await changed()
