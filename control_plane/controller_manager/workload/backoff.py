"""Exponential backoff for each key, which resets after a long time without failures.

Source: client-go/util/flowcontrol/backoff.go.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Generic, TypeVar

import msgspec

from control_plane.lib.clock import Clock

Key = TypeVar("Key", bound=Hashable)
_ENTRIES = 10_000


class _Entry(msgspec.Struct):
    delay: float
    at: float


class Backoff(Generic[Key]):
    """Doubles a key's delay after each failure, from ``first`` to ``longest`` seconds."""

    def __init__(self, clock: Clock, *, first: float, longest: float) -> None:
        self._clock = clock
        self._first = first
        self._longest = longest
        self._entries: dict[Key, _Entry] = {}

    def seconds_left(self, key: Key) -> float:
        entry = self._entries.get(key)
        return 0.0 if entry is None else max(0.0, entry.at + entry.delay - self._clock.monotonic())

    def next(self, key: Key) -> None:
        """Records a failure and starts the key's next delay."""
        now = self._clock.monotonic()
        entry = self._entries.pop(key, None)
        calm = entry is None or now - entry.at > 2 * self._longest
        delay = self._first if calm or entry is None else min(entry.delay * 2, self._longest)
        self._entries[key] = _Entry(delay, now)
        if len(self._entries) > _ENTRIES:
            del self._entries[next(iter(self._entries))]
