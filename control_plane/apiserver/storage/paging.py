"""Reads a key range from a backend in pages whose size in bytes is bounded.

etcd limits a page by its number of keys only, and values range from 100 bytes to more than a megabyte. Each
page therefore asks for as many keys as would have filled ``_TARGET_BYTES`` at the previous page's average
size. Where values suddenly grow, the backend enforces ``PAGE_BYTES`` and returns fewer keys.
"""

import logging
from collections.abc import AsyncIterator

from control_plane.apiserver.storage.interface import PAGE_BYTES, Backend, BackendPage, BackendUnavailable

log = logging.getLogger(__name__)

MAX_KEYS = 1000
_FIRST_KEYS = 64
_TARGET_BYTES = PAGE_BYTES // 4
#: The factor by which a page may grow after a success, and by which it shrinks after a failure.
_STEP = 4


async def iter_pages(
    backend: Backend,
    prefix: str,
    *,
    start: str = "",
    revision: int = 0,
    first: int = _FIRST_KEYS,
    retries: int = 0,
) -> AsyncIterator[BackendPage]:
    """Yields all keys below ``prefix`` from ``start`` on, at one revision (0: the newest).

    Args:
        first: the number of keys to ask for in the first page.
        retries: how often in a row a later page may fail. It is requested again with fewer keys, so that a
            slow backend does not cost the pages that were already read.

    Raises:
        BackendUnavailable, RevisionCompacted.
    """
    limit, retries_left = min(first, MAX_KEYS), 0
    while True:
        try:
            page = await backend.list(prefix, start=start, limit=limit, revision=revision)
        except BackendUnavailable as error:
            if not retries_left:
                raise
            retries_left, limit = retries_left - 1, max(1, limit // _STEP)
            log.warning("cannot list from %s, retrying with %d keys: %s", start.rstrip("\0"), limit, error)
            continue
        yield page
        if not page.more:
            return
        count, size = len(page.items), sum(len(item.key) + len(item.value) for item in page.items)
        limit = max(1, min(MAX_KEYS, count * _STEP, count * _TARGET_BYTES // size))
        start, revision, retries_left = page.items[-1].key + "\0", page.revision, retries
