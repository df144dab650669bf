"""Tracks the creations and deletions that a controller has requested but not yet observed.

Without expectations, a controller with a stale cache would create the same pods twice. They expire after five
minutes so that a lost event cannot block a controller forever.

Source: k8s.io/kubernetes/pkg/controller/controller_utils.go (UIDTrackingControllerExpectations).
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Generic, TypeVar

import msgspec

from control_plane.lib.clock import Clock

Key = TypeVar("Key", bound=Hashable)

_EXPIRY = 300.0


class _Expected(msgspec.Struct):
    creations: int
    deletions: set[str]
    at: float


class Expectations(Generic[Key]):
    """For each owner, the number of pending creations and the UIDs of pending deletions."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._expectations_by_owner: dict[Key, _Expected] = {}

    def expect(self, key: Key, creations: int = 0, deletions: Iterable[str] = ()) -> None:
        expectation = self._expectations_by_owner.get(key)
        if expectation is None or self._clock.monotonic() - expectation.at > _EXPIRY:
            expectation = _Expected(0, set(), 0.0)
            self._expectations_by_owner[key] = expectation
        expectation.creations += creations
        expectation.deletions.update(deletions)
        expectation.at = self._clock.monotonic()

    def creation_observed(self, key: Key) -> None:
        """Records that a creation was observed or has failed."""
        expectation = self._expectations_by_owner.get(key)
        if expectation is not None and expectation.creations > 0:
            expectation.creations -= 1

    def deletion_observed(self, key: Key, uid: str) -> None:
        expectation = self._expectations_by_owner.get(key)
        if expectation is not None:
            expectation.deletions.discard(uid)

    def is_satisfied(self, key: Key) -> bool:
        expectation = self._expectations_by_owner.get(key)
        if expectation is None or (expectation.creations <= 0 and not expectation.deletions):
            return True
        return self._clock.monotonic() - expectation.at > _EXPIRY

    def forget(self, key: Key) -> None:
        self._expectations_by_owner.pop(key, None)
