"""Detects a watch cache that differs from the datastore, as after a restore of etcd under a running server.

A restore that lowers the revision is noticed at once. If other writers have raised it again by the time this
server reconnects, only a comparison shows it. It compares keys and their revisions, and reads no values.

Source: k8s.io/apiserver/pkg/storage/cacher (the DetectCacheInconsistency feature gate).
"""

import asyncio
import contextlib
import logging
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from control_plane.apiserver.storage import paging
from control_plane.apiserver.storage.cache import ROOT
from control_plane.apiserver.storage.interface import (
    PAGE_BYTES,
    Backend,
    BackendUnavailable,
    RevisionCompacted,
)

log = logging.getLogger(__name__)

INTERVAL: Final = 300.0
SMALL_VALUE_BYTES: Final = PAGE_BYTES // paging.MAX_KEYS
_RETRY_SECONDS: Final = 1.0


class Snapshot(msgspec.Struct, frozen=True):
    """The cache's keys at one revision. The revision of an unreadable value is unknown, and is 0."""

    revision: int
    revisions_by_key: dict[str, int]
    #: The sizes of the values above ``SMALL_VALUE_BYTES``.
    large_sizes_by_key: dict[str, int] = {}


def _page_length(keys: list[str], start: str, large_sizes: dict[str, int]) -> int:
    """How many of the sorted keys to ask for, because etcd loads their values even if it sends none."""
    first, size = bisect_left(keys, start), 0
    for count, key in enumerate(keys[first : first + paging.MAX_KEYS], 1):
        size += large_sizes.get(key, 0)
        if size > PAGE_BYTES // 2:
            return count
    return paging.MAX_KEYS


async def find_difference(backend: Backend, snapshot: Snapshot) -> str:
    """Describes a key in which the backend differs, or returns an empty string. Consumes the snapshot.

    Raises: BackendUnavailable, RevisionCompacted.
    """
    cached, start = snapshot.revisions_by_key, ""
    keys = sorted(cached) if snapshot.large_sizes_by_key else []
    while True:
        limit = _page_length(keys, start, snapshot.large_sizes_by_key)
        page = await backend.list(ROOT, start=start, limit=limit, revision=snapshot.revision, keys_only=True)
        for item in page.items:
            if cached.pop(item.key, None) not in (item.revision, 0):
                return f"{item.key} is missing or has another revision than {item.revision}"
        if not page.more:
            return f"{next(iter(cached))} does not exist" if cached else ""
        start = page.items[-1].key + "\0"


class ConsistencyChecker:
    """Compares the cache with the backend periodically and on request, and has it repaired."""

    def __init__(
        self, backend: Backend, snapshot: Callable[[], Snapshot | None], repair: Callable[[], Awaitable[None]]
    ) -> None:
        """``snapshot`` returns None while the cache is being reloaded anyway."""
        self._backend, self._take_snapshot, self._repair = backend, snapshot, repair
        self._requested = asyncio.Event()

    def request_check(self) -> None:
        self._requested.set()

    async def run(self) -> None:
        retry_seconds = 0.0
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(retry_seconds or INTERVAL):
                    await self._requested.wait()
            self._requested.clear()
            if (snapshot := self._take_snapshot()) is None:
                continue
            try:
                difference = await find_difference(self._backend, snapshot)
            except (BackendUnavailable, RevisionCompacted) as error:
                log.info("cannot compare the watch cache with the datastore, trying again: %s", error)
                retry_seconds = min(2 * retry_seconds or _RETRY_SECONDS, INTERVAL)
                continue
            retry_seconds = 0.0
            if difference:
                log.error(
                    "reloading the watch cache, which differs from the datastore at revision %d: %s",
                    snapshot.revision,
                    difference,
                )
                await self._repair()
