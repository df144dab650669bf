"""Per-key exponential backoff for crash loops, image pulls and retries.

Source: k8s.io/client-go/util/flowcontrol/backoff.go.
"""

from __future__ import annotations


class Backoff:
    """Doubles a delay from ``initial`` up to ``maximum`` seconds.

    The delay resets after ``reset`` seconds without a failure, by default twice the maximum. The caller
    passes all times in seconds of one clock.
    """

    def __init__(self, initial: float, maximum: float, reset: float | None = None) -> None:
        self.initial = min(initial, maximum)
        self.maximum = maximum
        self._reset = 2 * maximum if reset is None else reset
        self._entries: dict[str, tuple[float, float]] = {}

    def delay(self, key: str) -> float:
        entry = self._entries.get(key)
        return entry[0] if entry else 0.0

    def remaining(self, key: str, since: float, now: float) -> float:
        """Returns the seconds left to wait after a failure at ``since``, or 0."""
        entry = self._entries.get(key)
        if entry is None or self._expired(entry[1], since):
            return 0.0
        return max(0.0, since + entry[0] - now)

    def advance(self, key: str, moment: float, now: float | None = None) -> None:
        """Records an attempt at ``now`` after a failure at ``moment``. The reset period starts at the
        attempt.
        """
        entry = self._entries.get(key)
        if entry is None or self._expired(entry[1], moment):
            delay = self.initial
        else:
            delay = min(entry[0] * 2, self.maximum)
        self._entries[key] = delay, moment if now is None else now

    def forget(self, prefix: str) -> None:
        """Drops the entries whose key starts with ``prefix``."""
        for key in [key for key in self._entries if key.startswith(prefix)]:
            del self._entries[key]

    def _expired(self, last: float, moment: float) -> bool:
        return moment - last > self._reset
