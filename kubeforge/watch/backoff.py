"""Exponential backoff for failed actions, and suppression of repeated messages. No I/O."""

from control_plane.lib.backoff import exponential_delay

INITIAL_DELAY, MAX_DELAY = 30.0, 1800.0
"""The initial and maximum delay, in seconds."""


class RetrySchedule:
    """Tracks failures by key and decides when each action may be retried."""

    def __init__(self) -> None:
        self._failures: dict[str, tuple[int, float]] = {}

    def can_retry(self, key: str, now: float) -> bool:
        return now >= self._failures.get(key, (0, now))[1]

    def has_failed(self, key: str) -> bool:
        return self._failures.get(key, (0, 0.0))[0] > 0

    def record_failure(self, key: str, now: float, *, grows: bool = True) -> float:
        """Record a failure and return the seconds until the next attempt."""
        count = self._failures.get(key, (0, now))[0]
        pause_seconds = exponential_delay(INITIAL_DELAY, MAX_DELAY, count) if grows else INITIAL_DELAY
        self._failures[key] = (max(1, count + grows), now + pause_seconds)
        return pause_seconds

    def delay_until(self, key: str, until: float) -> None:
        """Delay a related action without counting a failure for it."""
        self._failures[key] = (self._failures.get(key, (0, until))[0], until)

    def record_success(self, key: str) -> None:
        self._failures.pop(key, None)


class MessageDeduplicator:
    """Suppresses a message that repeats the last one about the same subject."""

    def __init__(self) -> None:
        self._last_message_by_subject: dict[str, str] = {}

    def is_new_message(self, subject: str, text: str) -> bool:
        if self._last_message_by_subject.get(subject, "") == text:
            return False
        self._last_message_by_subject[subject] = text
        return True
