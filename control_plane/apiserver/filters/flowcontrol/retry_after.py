"""How long a refused client should stay away: longer while many are refused. Pure.

Source: k8s.io/apiserver/pkg/util/flowcontrol/dropped_requests_tracker.go.
"""

from __future__ import annotations

MINIMUM, MAXIMUM = 1, 32


class DroppedRequests:
    """Of one level."""

    def __init__(self) -> None:
        self.retry_after = MINIMUM
        self._second = 0
        self._dropped = 0

    def record(self, now: float) -> int:
        """Counts one refusal; returns the seconds to tell its client."""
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
