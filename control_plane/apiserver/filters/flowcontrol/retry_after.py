"""Computes Retry-After, which grows while many requests are rejected.

Source: k8s.io/apiserver/pkg/util/flowcontrol/dropped_requests_tracker.go.
"""

from __future__ import annotations

MINIMUM, MAXIMUM = 1, 32


class DroppedRequests:
    """Tracks the rejection rate of one priority level."""

    def __init__(self) -> None:
        self.retry_after = MINIMUM
        self._second = 0
        self._dropped = 0

    def record(self, now: float) -> int:
        """Counts a rejection and returns its Retry-After in seconds."""
        second = int(now)
        if not self._second:
            self._second = second
        passed = second - self._second
        if passed >= self.retry_after:
            if self._dropped >= 3 * passed:
                self.retry_after = min(self.retry_after * 2, MAXIMUM)
            elif self._dropped < passed:
                self.retry_after = max(self.retry_after // 2, MINIMUM)
            self._second, self._dropped = second, 0
        self._dropped += 1
        return self.retry_after
