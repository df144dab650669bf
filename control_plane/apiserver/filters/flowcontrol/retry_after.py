"""Computes Retry-After, which grows while many requests are rejected.

Source: k8s.io/apiserver/pkg/util/flowcontrol/dropped_requests_tracker.go.
"""

MINIMUM, MAXIMUM = 1, 32


class DroppedRequests:
    """Tracks the rejection rate of one priority level."""

    def __init__(self) -> None:
        self.retry_after_seconds = MINIMUM
        self._raised_at = -MAXIMUM
        #: The rejections in each recent second.
        self._counts: dict[int, int] = {}

    def record_rejection(self, now: float) -> int:
        """Counts a rejection and returns its Retry-After in seconds."""
        second, delay = int(now), self.retry_after_seconds
        if second not in self._counts:
            self._counts = {past: count for past, count in self._counts.items() if second - past <= MAXIMUM}
            recent_count = sum(count for past, count in self._counts.items() if second - past <= delay)
            if recent_count >= 3 * delay and second - self._raised_at >= delay:
                self.retry_after_seconds, self._raised_at = min(delay * 2, MAXIMUM), second
            elif recent_count < delay:
                self.retry_after_seconds = max(delay - 1, MINIMUM)
        self._counts[second] = self._counts.get(second, 0) + 1
        return self.retry_after_seconds
