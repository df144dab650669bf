"""Encoded DNS responses, keyed by the query's bytes without its ID."""

import math

from control_plane.services.cluster_dns import limits
from control_plane.services.cluster_dns.packets import UDP_LIMIT, Response

type _Key = tuple[bytes, bool]


class ResponseCache:
    """A response cache that is invalidated by group, and emptied when it reaches a limit."""

    def __init__(self) -> None:
        self._cached_responses: dict[_Key, tuple[Response, float]] = {}
        self._keys_by_group: dict[str, set[_Key]] = {}
        self._cached_bytes = 0

    def get(self, query: bytes, tcp: bool) -> tuple[Response, float] | None:
        """The response and the time at which it expires."""
        return self._cached_responses.get((query[2:], tcp))

    def responses(self) -> list[Response]:
        """All cached responses, including those that have expired."""
        return [response for response, _ in self._cached_responses.values()]

    def put(
        self, query: bytes, tcp: bool, response: Response, *, group: str = "", expires: float = math.inf
    ) -> None:
        """Caches a response. The same query must always use the same group."""
        if len(query) > UDP_LIMIT:
            return
        key = (query[2:], tcp)
        self._remove_entry(key)
        size = len(key[0]) + response.size_bytes
        if (
            len(self._cached_responses) >= limits.DNS_CACHE_ENTRIES
            or self._cached_bytes + size > limits.DNS_CACHE_BYTES
        ):
            self.clear()
        self._cached_responses[key] = (response, expires)
        self._keys_by_group.setdefault(group, set()).add(key)
        self._cached_bytes += size

    def invalidate_group(self, group: str) -> None:
        for key in self._keys_by_group.pop(group, ()):
            self._remove_entry(key)

    def clear(self) -> None:
        self._cached_responses.clear()
        self._keys_by_group.clear()
        self._cached_bytes = 0

    def _remove_entry(self, key: _Key) -> None:
        if entry := self._cached_responses.pop(key, None):
            self._cached_bytes -= len(key[0]) + entry[0].size_bytes
