"""Exponential backoff: the delays of a retry loop, and a tracker of the delays of many keys. No I/O.

All times are in seconds. Callers add jitter where they need it.

Source: k8s.io/client-go/util/flowcontrol/backoff.go, k8s.io/apimachinery/pkg/util/wait/backoff.go.
"""

from collections.abc import Hashable, Iterator
from typing import Final

#: Keeps the power of two finite. Every maximum is reached long before.
_MAX_DOUBLINGS: Final = 60


def exponential_delay(initial: float, maximum: float, doublings: int) -> float:
    """Returns ``initial``, doubled ``doublings`` times and limited to ``maximum``."""
    return min(initial * 2.0 ** min(doublings, _MAX_DOUBLINGS), maximum)


def exponential_delays(initial: float, maximum: float, factor: float = 2.0) -> Iterator[float]:
    """Yields the delays of one retry loop, without end. To reset the backoff, call it again."""
    delay = initial
    while True:
        yield min(delay, maximum)
        delay = min(delay * factor, maximum)


class Backoff:
    """Doubles each key's delay from ``initial`` up to ``maximum``.

    A delay resets after ``reset`` seconds without a failure, by default twice the maximum. Beyond
    ``max_keys``, the key with the oldest failure is dropped. The caller passes all times from one clock.
    """

    def __init__(
        self, initial: float, maximum: float, reset: float | None = None, *, max_keys: int | None = None
    ) -> None:
        self.initial_seconds = min(initial, maximum)
        self.max_seconds = maximum
        self._reset_after_seconds = 2 * maximum if reset is None else reset
        self._max_keys = max_keys
        #: Each key's delay and the time of its last update, oldest first.
        self._entries_by_key: dict[Hashable, tuple[float, float]] = {}

    def current_delay(self, key: Hashable) -> float:
        entry = self._entries_by_key.get(key)
        return entry[0] if entry else 0.0

    def remaining_seconds(self, key: Hashable, since: float, now: float) -> float:
        """Returns the seconds left to wait after a failure at ``since``, or 0."""
        entry = self._entries_by_key.get(key)
        if entry is None or self._has_expired(entry[1], since):
            return 0.0
        return max(0.0, since + entry[0] - now)

    def remaining_since_update(self, key: Hashable, now: float) -> float:
        """Returns the seconds left to wait after the last ``record_attempt``, or 0."""
        entry = self._entries_by_key.get(key)
        return 0.0 if entry is None else self.remaining_seconds(key, entry[1], now)

    def record_attempt(self, key: Hashable, moment: float, now: float | None = None) -> None:
        """Records an attempt at ``now`` after a failure at ``moment``. The reset period starts at the
        attempt.
        """
        entry = self._entries_by_key.pop(key, None)
        if entry is None or self._has_expired(entry[1], moment):
            delay = self.initial_seconds
        else:
            delay = exponential_delay(entry[0], self.max_seconds, 1)
        self._entries_by_key[key] = delay, moment if now is None else now
        if self._max_keys is not None and len(self._entries_by_key) > self._max_keys:
            del self._entries_by_key[next(iter(self._entries_by_key))]

    def forget_keys_with_prefix(self, prefix: str) -> None:
        """Drops the entries whose key is a string that starts with ``prefix``."""
        for key in [key for key in self._entries_by_key if isinstance(key, str) and key.startswith(prefix)]:
            del self._entries_by_key[key]

    def _has_expired(self, last_failure_time: float, now: float) -> bool:
        return now - last_failure_time > self._reset_after_seconds
