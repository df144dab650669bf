"""Decides when to wait for the disk space of an evicted pod instead of evicting another pod.

A runtime can take minutes to delete a writable layer. Upstream waits for 30 seconds at most.
"""

from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from control_plane.node.kubelet import eviction_thresholds
from control_plane.node.kubelet.eviction_thresholds import Observation, Threshold

#: How long the disk space of an evicted pod may take to return.
_RELEASE_SECONDS: Final = 120.0
#: Pods are not worth evicting if together they use less than this share of what is being deleted.
_NEGLIGIBLE_SHARE: Final = 0.1


def is_disk_threshold(threshold: Threshold) -> bool:
    return eviction_thresholds.SIGNALS[threshold.signal][0] == "DiskPressure"


class _Release(msgspec.Struct, frozen=True):
    """The files of an evicted pod were enough to end the pressure for one threshold."""

    deadline: float
    min_available: int
    """If less than this is available, something else is filling the disk too."""


class PendingReleases:
    """Tracks the disk space that evictions have not freed yet."""

    def __init__(self) -> None:
        self._sufficient_releases: dict[Threshold, _Release] = {}
        self._last_usage_by_signal: Mapping[str, int] = {}
        self._last_deadline = 0.0

    def record_eviction(
        self,
        usage_by_signal: Mapping[str, int],
        thresholds_met: Collection[Threshold],
        observations: Mapping[str, Observation],
        now: float,
    ) -> None:
        self._last_usage_by_signal, self._last_deadline = usage_by_signal, now + _RELEASE_SECONDS
        for threshold in filter(is_disk_threshold, thresholds_met):
            current = observations[threshold.signal]
            expected = Observation(current.available + usage_by_signal[threshold.signal], current.capacity)
            if not eviction_thresholds.thresholds_met([threshold], {threshold.signal: expected}, [threshold]):
                self._sufficient_releases[threshold] = _Release(self._last_deadline, current.available // 2)

    def expire(
        self, thresholds_met: Collection[Threshold], observations: Mapping[str, Observation], now: float
    ) -> None:
        """Stops waiting for space that has returned, is overdue or is no longer enough."""
        self._sufficient_releases = {
            threshold: release
            for threshold, release in self._sufficient_releases.items()
            if threshold in thresholds_met
            and now < release.deadline
            and observations[threshold.signal].available >= release.min_available
        }
        if now >= self._last_deadline or not any(map(is_disk_threshold, thresholds_met)):
            self._last_usage_by_signal = {}

    def will_resolve(self, threshold: Threshold) -> bool:
        return threshold in self._sufficient_releases

    def is_negligible(self, signal: str, remaining_usage: int) -> bool:
        """Whether the remaining pods use far less than the pod that was evicted last.

        That pod may free much more than was measured, because the runtime measures writable layers only
        periodically, and the pod kept writing until it was killed.
        """
        return remaining_usage < self._last_usage_by_signal.get(signal, 0) * _NEGLIGIBLE_SHARE
