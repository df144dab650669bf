"""Watches a directory for changes with inotify.

Source: inotify(7), linux/inotify.h.
"""

import ctypes
import logging
import os
from typing import Final

log = logging.getLogger(__name__)

MODIFY: Final = 0x2
CLOSE_WRITE: Final = 0x8
MOVED_FROM: Final = 0x40
MOVED_TO: Final = 0x80
CREATE: Final = 0x100
DELETE: Final = 0x200
_NONBLOCK: Final = 0o4000


def watch(directory: str, events: int) -> int | None:
    """Returns a descriptor that becomes readable on changes, or None if the caller has to poll."""
    libc = ctypes.CDLL(None, use_errno=True)
    descriptor = int(libc.inotify_init1(_NONBLOCK))
    if descriptor < 0:
        log.warning("no inotify for %s: %s", directory, os.strerror(ctypes.get_errno()))
        return None
    if libc.inotify_add_watch(descriptor, os.fsencode(directory), events) < 0:
        log.info("cannot watch %s: %s", directory, os.strerror(ctypes.get_errno()))
        os.close(descriptor)
        return None
    return descriptor
