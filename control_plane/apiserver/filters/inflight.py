"""Limits the number of concurrent read-only and mutating requests.

Source: k8s.io/apiserver/pkg/server/filters/maxinflight.go.
"""

from collections.abc import Callable

from control_plane.apiserver import http
from control_plane.apiserver.filters.exchange import EarlyResponse, Exchange
from control_plane.apiserver.filters.shared_limits import Usage
from control_plane.apiserver.request import MASTERS_GROUP

MESSAGE = "Too many requests, please try again later.\n"
NOSNIFF = ("X-Content-Type-Options", "nosniff")
_READ_ONLY_VERBS = frozenset(("get", "list", "watch"))


class MaxInFlight:
    """Refuses with 429 above a limit (0: none), except long-running requests and ``system:masters``."""

    def __init__(self, read_only: int, mutating: int, usage: Callable[[str], Usage] | None = None) -> None:
        self._max_in_flight = {"readOnly": read_only, "mutating": mutating}
        self._shared_usage = (
            {request_kind: usage(request_kind) for request_kind in self._max_in_flight} if usage else {}
        )
        self.in_flight_counts = {"readOnly": 0, "mutating": 0}
        self.rejected_counts = {"readOnly": 0, "mutating": 0}

    async def __call__(self, exchange: Exchange) -> None:
        if exchange.long_running:
            return
        request_kind = "readOnly" if exchange.info.verb in _READ_ONLY_VERBS else "mutating"
        limit = self._max_in_flight[request_kind]
        if limit and self._shared_usage:
            limit = self._shared_usage[request_kind].available_capacity(limit)
        if (
            limit
            and self.in_flight_counts[request_kind] >= limit
            and MASTERS_GROUP not in exchange.user.groups
        ):
            self.rejected_counts[request_kind] += 1
            raise EarlyResponse(http.text_response(429, MESSAGE, (("Retry-After", "1"), NOSNIFF)))
        self._add_in_flight(request_kind, 1)
        exchange.release.append(
            self._release_read_only if request_kind == "readOnly" else self._release_mutating
        )

    def _release_read_only(self) -> None:
        self._add_in_flight("readOnly", -1)

    def _release_mutating(self) -> None:
        self._add_in_flight("mutating", -1)

    def _add_in_flight(self, request_kind: str, amount: int) -> None:
        self.in_flight_counts[request_kind] += amount
        if self._shared_usage:
            self._shared_usage[request_kind].add(amount)
