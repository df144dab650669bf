"""Caches with client-controlled keys, bounded by both entry count and key size.

A count alone would not bound memory, because thousands of keys could each be a rejected 3 MB label. Key sizes
are counted on insertion, so lookups cost nothing extra.
"""

import functools
import weakref
from collections.abc import Callable, Hashable, Iterable
from typing import Any, Final, cast

#: The limits on key characters in one cache: per allowed entry, and in total.
_MAX_KEY_CHARS_PER_ENTRY: Final = 1024
_MAX_TOTAL_KEY_CHARS: Final = 4 << 20


#: Memos, functions with a cache, and other objects with a ``cache_clear`` method.
_caches: Final[weakref.WeakValueDictionary[int, Any]] = weakref.WeakValueDictionary()


def register_cache[V](cache: V) -> V:
    """Has ``clear_all_caches`` call ``cache.cache_clear()`` for as long as the cache exists."""
    _caches[id(cache)] = cache
    return cache


def clear_all_caches() -> None:
    for reference in _caches.valuerefs():
        if (cache := reference()) is not None:
            cache.cache_clear()


def total_key_length(parts: Iterable[object]) -> int:
    """Returns the total length of the strings and bytes in ``parts`` and in nested tuples."""
    length = 0
    for key_part in parts:
        if isinstance(key_part, (str, bytes)):
            length += len(key_part)
        elif isinstance(key_part, tuple):
            length += total_key_length(key_part)
    return length


class Memo[K: Hashable, V](dict[K, V]):
    """A dict that clears itself when it has ``max_entries`` entries or its keys are too large."""

    __slots__ = ("__weakref__", "_max_entries", "_total_key_length")

    def __init__(self, max_entries: int) -> None:
        self._max_entries = max_entries
        self._total_key_length = 0
        register_cache(self)

    def store(self, key: K, value: V) -> V:
        """Stores and returns ``value``, clearing the cache first if it is full."""
        length = total_key_length((key,))
        if len(self) >= self._max_entries or self._total_key_length + length > min(
            self._max_entries * _MAX_KEY_CHARS_PER_ENTRY, _MAX_TOTAL_KEY_CHARS
        ):
            self.clear()
        self._total_key_length += length
        self[key] = value
        return value

    def clear(self) -> None:
        super().clear()
        self._total_key_length = 0

    def cache_clear(self) -> None:
        self.clear()


def bounded_cache[F: Callable[..., Any]](max_entries: int) -> Callable[[F], F]:
    """Works like ``functools.lru_cache``, with the bounds of a ``Memo``."""

    def decorate(function: F) -> F:
        key_chars = 0

        @functools.lru_cache(max_entries)
        @functools.wraps(function)
        def call_with_cache(*arguments: object, **kwargs: object) -> object:
            nonlocal key_chars
            result = function(*arguments, **kwargs)
            length = total_key_length((*arguments, *kwargs.values()))
            key_chars += length
            if key_chars > min(max_entries * _MAX_KEY_CHARS_PER_ENTRY, _MAX_TOTAL_KEY_CHARS):
                call_with_cache.cache_clear()
                key_chars = length
            return result

        return cast(F, register_cache(call_with_cache))

    return decorate
