"""Caches the decoded objects that admission plugins look up repeatedly.

Source: the listers of client-go's shared informers.
"""

from collections.abc import Iterator

from control_plane.api import memo
from control_plane.api.meta import Object
from control_plane.apiserver.storage.interface import Entry, Store
from control_plane.lib.clock import Clock, RealClock

CACHE_SIZE = 4096
#: How long the cache is trusted after the datastore has confirmed that a namespace has no such objects.
_CONFIRMED_SECONDS = 30.0


class Objects:
    """A cache of decoded objects. They are shared, so callers must copy them before a change."""

    def __init__(self, store: Store, clock: Clock | None = None) -> None:
        self.store = store
        self._clock = clock or RealClock()
        self._confirmed_until: memo.Memo[tuple[str, str], float] = memo.Memo(CACHE_SIZE)
        self._decoded_objects: memo.Memo[tuple[str, str, str], tuple[Entry, Object]] = memo.Memo(CACHE_SIZE)

    def peek(self, prefix: str, namespace: str, name: str) -> Object | None:
        """Returns the cached object without reading the datastore."""
        entry = self.store.peek(prefix, namespace, name)
        return None if entry is None else self._decode(prefix, entry)

    async def get(self, prefix: str, namespace: str, name: str) -> Object | None:
        """Returns the object, and reads the datastore on a cache miss because the cache can lag."""
        cached_obj = self.peek(prefix, namespace, name)
        if cached_obj is not None:
            return cached_obj
        entry = await self.store.get(prefix, namespace, name)
        return None if entry is None else self._decode(prefix, entry)

    async def confirm_if_empty(self, prefix: str, namespace: str) -> None:
        """Lets the cache catch up if it has no such objects, which another server may have just stored."""
        now = self._clock.monotonic()
        if now < self._confirmed_until.get((prefix, namespace), now) or self.store.scan(prefix, namespace):
            return
        await self.store.wait_until_fresh()
        self._confirmed_until.store((prefix, namespace), now + _CONFIRMED_SECONDS)

    def list(self, prefix: str, namespace: str = "") -> Iterator[Object]:
        for entry in self.store.scan(prefix, namespace):
            yield self._decode(prefix, entry)

    def _decode(self, prefix: str, entry: Entry) -> Object:
        key = (prefix, entry.namespace, entry.name)
        cached_entry = self._decoded_objects.get(key)
        if cached_entry is not None and cached_entry[0] is entry:
            return cached_entry[1]
        obj = entry.decode()
        self._decoded_objects.store(key, (entry, obj))
        return obj
