"""Tracks the creations and deletions that a controller has requested but not yet observed.

Without expectations, a controller with a stale cache would create the same pods twice. They expire after five
minutes so that a lost event cannot block a controller forever.

Source: k8s.io/kubernetes/pkg/controller/controller_utils.go (UIDTrackingControllerExpectations).
"""

from collections.abc import Hashable, Iterable

import msgspec

from control_plane.lib.clock import Clock

_EXPIRY = 300.0


class _Expected(msgspec.Struct):
    creations: int
    deletions: set[str]
    at: float
    owner_uid: str


class Expectations[Key: Hashable]:
    """For each owner, the number of pending creations and the UIDs of pending deletions.

    An owner with another ``owner_uid`` starts afresh, because it never observes the pods of the old one.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._expectations_by_owner: dict[Key, _Expected] = {}

    def expect(
        self, key: Key, creations: int = 0, deletions: Iterable[str] = (), *, owner_uid: str = ""
    ) -> None:
        expectation = self._current(key, owner_uid)
        if expectation is None:
            expectation = _Expected(0, set(), 0.0, owner_uid)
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

    def is_satisfied(self, key: Key, owner_uid: str = "") -> bool:
        expectation = self._current(key, owner_uid)
        return expectation is None or (expectation.creations <= 0 and not expectation.deletions)

    def _current(self, key: Key, owner_uid: str) -> _Expected | None:
        expectation = self._expectations_by_owner.get(key)
        if expectation is None or owner_uid not in ("", expectation.owner_uid):
            return None
        return None if self._clock.monotonic() - expectation.at > _EXPIRY else expectation

    def forget(self, key: Key) -> None:
        self._expectations_by_owner.pop(key, None)
