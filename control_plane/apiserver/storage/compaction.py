"""Periodically compacts the datastore's history up to the revision of one interval ago.

API servers coordinate through ``compact_rev_key``, compatibly with upstream. The winner of its
compare-and-swap compacts, and the others record the current revision for the next round.

Source: k8s.io/apiserver/pkg/storage/etcd3/compact.go.
"""

import logging

from control_plane.apiserver.storage.interface import (
    Backend,
    BackendUnavailable,
    KeyExists,
    RevisionCompacted,
    RevisionMismatch,
)
from control_plane.lib import clock as clocks

log = logging.getLogger(__name__)

KEY = "compact_rev_key"
DEFAULT_INTERVAL = 300.0


class Compactor:
    """The compaction task. ``interval`` is in seconds, and 0 disables it."""

    def __init__(
        self, backend: Backend, *, interval: float = DEFAULT_INTERVAL, clock: clocks.Clock | None = None
    ) -> None:
        self._backend = backend
        self._interval_seconds = interval
        self._clock = clock or clocks.RealClock()
        self._last_key_revision = 0  # mod revision of KEY at the last round
        self._target_revision = 0  # what the next round may compact to

    async def run(self) -> None:
        if not self._interval_seconds:
            return
        while True:
            try:
                await self.round()
            except BackendUnavailable as error:
                log.warning("compaction is postponed: %s", error)
            await self._clock.sleep(self._interval_seconds)

    async def round(self) -> int:
        """Runs one round and returns the compacted revision, or 0 if this server did not compact."""
        target = self._target_revision
        try:
            if self._last_key_revision:
                self._last_key_revision = await self._backend.update(
                    KEY, b"%d" % target, self._last_key_revision
                )
            else:
                self._last_key_revision = await self._backend.create(KEY, b"0")
                target = 0
        except RevisionMismatch, KeyExists:
            stored_marker, self._target_revision = await self._backend.get(KEY)
            self._last_key_revision = stored_marker.revision if stored_marker else 0
            return 0
        self._target_revision = self._last_key_revision
        if not target:
            return 0
        try:
            await self._backend.compact(target)
        except RevisionCompacted:
            return 0
        log.info("compacted the store up to revision %d", target)
        return target
