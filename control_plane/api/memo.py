"""Caches with client-controlled keys, bounded by both entry count and key size.

A count alone would not bound memory, because thousands of keys could each be a rejected 3 MB label. Key sizes
are counted on insertion, so lookups cost nothing extra.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Hashable, Iterable
from typing import Any, Final, TypeVar, cast

#: The limits on key characters in one cache: per allowed entry, and in total.
_EACH: Final = 1024
_ALL: Final = 4 << 20

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")
F = TypeVar("F", bound=Callable[..., Any])

#: Memos, functions with a cache, and other objects with a ``cache_clear`` method.
_caches: Final[weakref.WeakValueDictionary[int, Any]] = weakref.WeakValueDictionary()


def register(cache: V) -> V:
    """Has ``clear_all`` call ``cache.cache_clear()`` for as long as the cache exists."""
    _caches[id(cache)] = cache
    return cache


def clear_all() -> None:
    for reference in _caches.valuerefs():
        if (cache := reference()) is not None:
            cache.cache_clear()


def length_of(parts: Iterable[object]) -> int:
    """Returns the total length of the strings and bytes in ``parts`` and in nested tuples."""
    length = 0
    for part in parts:
        if isinstance(part, (str, bytes)):
            length += len(part)
        elif isinstance(part, tuple):
            length += length_of(part)
    return length


class Memo(dict[K, V]):
    """A dict that clears itself when it has ``most`` entries or its keys are too large."""

    __slots__ = ("__weakref__", "_length", "_most")

    def __init__(self, most: int) -> None:
        self._most = most
        self._length = 0
        register(self)

    def keep(self, key: K, value: V) -> V:
        """Stores and returns ``value``, clearing the cache first if it is full."""
        length = length_of((key,))
        if len(self) >= self._most or self._length + length > min(self._most * _EACH, _ALL):
            self.clear()
        self._length += length
        self[key] = value
        return value

    def clear(self) -> None:
        super().clear()
        self._length = 0

    def cache_clear(self) -> None:
        self.clear()


def bounded_cache(most: int) -> Callable[[F], F]:
    """Works like ``functools.lru_cache``, with the bounds of a ``Memo``."""

    def decorate(function: F) -> F:
        held = 0

        @functools.lru_cache(most)
        @functools.wraps(function)
        def cached(*arguments: object, **named: object) -> object:
            nonlocal held
            answer = function(*arguments, **named)
            length = length_of((*arguments, *named.values()))
            held += length
            if held > min(most * _EACH, _ALL):
                cached.cache_clear()
                held = length
            return answer

        return cast(F, register(cached))

    return decorate
