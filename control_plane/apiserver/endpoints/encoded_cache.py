"""Caches what is derived from the JSON of stored objects, such as their protobuf messages."""

import threading
from collections.abc import Callable, Sequence
from typing import Final

from control_plane.apiserver.storage.interface import Entry

#: Enough for the messages of 20,000 pods.
CACHE_BYTES: Final = 128 << 20
#: Seconds between two calls of ``expire``.
PERIOD: Final = 150.0
#: Bytes that an item takes in addition to its value.
_ENTRY_OVERHEAD_BYTES: Final = 200

type Convert = Callable[[bytes], bytes]
#: The source and the result, by conversion and storage key.
type _Items = dict[tuple[Convert, str], tuple[bytes, bytes]]


class EncodedCache:
    """Keeps the result of a conversion until the object changes or a period passes without a use.

    A full cache accepts nothing new. If it evicted instead, a list that is larger than the cache would push
    out every item before its next use.
    """

    def __init__(self, limit: int = CACHE_BYTES) -> None:
        self._max_bytes = limit
        self.size_bytes = 0
        #: Large objects are converted in worker threads.
        self._lock = threading.Lock()
        self._current_period_items: _Items = {}
        self._previous_period_items: _Items = {}

    def peek(self, convert: Convert, entry: Entry) -> bytes | None:
        """The result, if it has been used in this period."""
        cached_item = self._current_period_items.get((convert, entry.key))
        return cached_item[1] if cached_item is not None and cached_item[0] is entry.data else None

    def put(self, convert: Convert, entry: Entry, result: bytes) -> None:
        """Stores a result that the caller has computed."""
        with self._lock:
            self._put_all({(convert, entry.key): (entry.data, result)})

    def get(self, convert: Convert, entry: Entry) -> bytes:
        """Returns ``convert(entry.data)``."""
        return self.peek(convert, entry) or self.get_all(convert, (entry,))[0]

    def get_all(self, convert: Convert, entries: Sequence[Entry]) -> list[bytes]:
        """Like ``get`` for each entry, without a call for each."""
        current_items, previous_items = self._current_period_items, self._previous_period_items
        results: list[bytes] = []
        new_items: _Items = {}
        for entry in entries:
            key, data = (convert, entry.key), entry.data
            item = current_items.get(key)
            if item is None or item[0] is not data:
                item = previous_items.get(key)
                item = new_items[key] = item if item and item[0] is data else (data, convert(data))
            results.append(item[1])
        with self._lock:
            self._put_all(new_items)
        return results

    def _put_all(self, items: _Items) -> None:
        current_items, previous_items = self._current_period_items, self._previous_period_items
        for key, item in items.items():
            if replaced_item := current_items.pop(key, None) or previous_items.pop(key, None):
                self.size_bytes -= _entry_size(*replaced_item)
            size = self.size_bytes + _entry_size(*item)
            if size <= self._max_bytes:
                current_items[key], self.size_bytes = item, size

    def peek_all(self, convert: Convert, entries: Sequence[Entry]) -> list[bytes | None]:
        """Like ``peek`` for each entry, without a call for each."""
        get_item = self._current_period_items.get
        return [
            item[1] if (item := get_item((convert, entry.key))) and item[0] is entry.data else None
            for entry in entries
        ]

    def expire(self) -> None:
        """Ends a period, and drops what was not used in it."""
        with self._lock:
            self.size_bytes -= sum(_entry_size(*item) for item in self._previous_period_items.values())
            self._previous_period_items, self._current_period_items = self._current_period_items, {}


def _entry_size(source: bytes, result: bytes) -> int:
    """An item keeps its source alive after the object is deleted, so a small result is not free."""
    return max(len(result), len(source) // 4) + _ENTRY_OVERHEAD_BYTES


shared_cache: Final = EncodedCache()
