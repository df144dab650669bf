"""Logs why credentials were rejected, which the client is not told.

Anybody can cause these lines, so their number and length are limited.
"""

import logging
import math
import time
from collections.abc import Callable
from typing import Final

log = logging.getLogger(__name__)

_INTERVAL_SECONDS: Final = 1.0
_MAX_REASON_LENGTH: Final = 300
#: A shorter token would match parts of ordinary words.
_MIN_REDACTED_LENGTH: Final = 4


class RejectionLog:
    """Writes at most one line each second."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._next_line_at = -math.inf
        self._omitted_count = 0

    def record(self, reason: str, *, token: str = "", address: str = "") -> None:
        """``token`` is removed from the reason, because a webhook's error may repeat it."""
        if (now := self._clock()) < self._next_line_at:
            self._omitted_count += 1
            return
        if len(token) >= _MIN_REDACTED_LENGTH:
            reason = reason.replace(token, "[token]")
        log.info(
            "Unable to authenticate the request%s: %r%s",
            f" from {address}" if address else "",
            reason[:_MAX_REASON_LENGTH],
            f" (rejections that were not logged: {self._omitted_count})" if self._omitted_count else "",
        )
        self._next_line_at, self._omitted_count = now + _INTERVAL_SECONDS, 0
