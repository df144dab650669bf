"""Exponential waiting times by key, as upstream's flowcontrol.Backoff: for crash loops, image pulls and
retries.

Source: k8s.io/client-go/util/flowcontrol/backoff.go.
"""

from __future__ import annotations


class Backoff:
    """Seconds to wait after each failure: ``initial``, doubled up to ``maximum``; forgotten after two maxima
    of quiet.

    Moments are seconds of one clock, handed in by the caller.
    """

    def __init__(self, initial: float, maximum: float) -> None:
        self.initial = initial
        self.maximum = maximum
        self._entries: dict[str, tuple[float, float]] = {}

    def delay(self, key: str) -> float:
        entry = self._entries.get(key)
        return entry[0] if entry else 0.0

    def remaining(self, key: str, since: float, now: float) -> float:
        """Seconds still to wait for a failure that happened at ``since``.

        0 when the next attempt may be made.
        """
        entry = self._entries.get(key)
        if entry is None or self._expired(entry[1], since):
            return 0.0
        return max(0.0, since + entry[0] - now)

    def advance(self, key: str, moment: float, now: float | None = None) -> None:
        """Counts an attempt after a failure at ``moment``, made ``now`` where that is later.

        Quiet counts from the attempt.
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
        return moment - last > 2 * self.maximum
