"""A Store in memory for tests of its in-process consumers, without a backend."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.storage.interface import (
    Entry,
    Event,
    Guard,
    KeyExists,
    NotFound,
    Transform,
    Validate,
)


class FakeStore:
    def __init__(self) -> None:
        self.revision = 0
        self.entries: dict[tuple[str, str, str], Entry] = {}
        self.callbacks: dict[str, list[Callable[[Event], None]]] = {}
        #: Writes through another API server, which the cache shows only after a consistent read.
        self.unseen_writes: list[tuple[str, Object]] = []

    def put(self, prefix: str, obj: Object) -> Entry:
        """Sets an object as if it had been written by someone else."""
        metadata = obj["metadata"]
        key = (prefix, metadata.get("namespace", ""), metadata["name"])
        previous = self.entries.get(key)
        self.revision += 1
        stored = {**obj, "metadata": {**metadata, "resourceVersion": str(self.revision)}}
        fields = {"spec.nodeName": (obj.get("spec") or {}).get("nodeName") or ""}
        entry = Entry(
            "/".join(("/registry", *filter(None, key))),
            key[1],
            key[2],
            self.revision,
            msgspec.json.encode(stored),
            metadata.get("labels") or {},
            fields,
        )
        self.entries[key] = entry
        self._notify_subscribers(prefix, Event("MODIFIED" if previous else "ADDED", entry, previous))
        return entry

    def remove(self, prefix: str, namespace: str, name: str) -> Entry:
        entry = self.entries.pop((prefix, namespace, name))
        self._notify_subscribers(prefix, Event("DELETED", entry, entry))
        return entry

    def _notify_subscribers(self, prefix: str, event: Event) -> None:
        for callback in list(self.callbacks.get(prefix, ())):
            callback(event)

    def get_object(self, prefix: str, namespace: str, name: str) -> Object:
        return self.entries[prefix, namespace, name].decode()

    # -- the protocol

    def peek(self, prefix: str, namespace: str, name: str) -> Entry | None:
        return self.entries.get((prefix, namespace, name))

    async def get(self, prefix: str, namespace: str, name: str) -> Entry | None:
        self._catch_up()
        return self.peek(prefix, namespace, name)

    def _catch_up(self) -> None:
        while self.unseen_writes:
            self.put(*self.unseen_writes.pop(0))

    async def wait_until_fresh(self) -> int:
        self._catch_up()
        return self.revision

    def scan(self, prefix: str, namespace: str = "") -> Sequence[Entry]:
        return [
            entry
            for (owner, scope, _), entry in sorted(self.entries.items())
            if owner == prefix and (not namespace or scope == namespace)
        ]

    def is_registered(self, prefix: str) -> bool:
        return True

    def count(self, prefix: str) -> int:
        return len(self.scan(prefix))

    def size(self, prefix: str) -> int:
        return sum(len(entry.data) for entry in self.scan(prefix))

    async def create(
        self,
        prefix: str,
        namespace: str,
        name: str,
        obj: Object,
        *,
        ttl: int = 0,
        guards: Sequence[Guard] = (),
    ) -> Entry:
        if (prefix, namespace, name) in self.entries:
            raise KeyExists(name)
        return self.put(prefix, obj)

    async def update(
        self,
        prefix: str,
        namespace: str,
        name: str,
        transform: Transform,
        *,
        ttl: int = 0,
        upsert: bool = False,
        guards: Sequence[Guard] = (),
    ) -> Entry:
        entry = self.peek(prefix, namespace, name)
        if entry is None and not upsert:
            raise NotFound(name)
        old = entry.decode() if entry else None
        changed = await transform(entry.decode() if entry else None, entry.revision if entry else 0)
        if entry is not None and changed == old:
            return entry
        return self.put(prefix, changed)

    async def fence(self, key: str, guard: Guard) -> bool:
        return all(entry.revision <= guard[1] for entry in self.entries.values() if entry.key == guard[0])

    async def delete(self, prefix: str, namespace: str, name: str, validate: Validate | None = None) -> Entry:
        entry = self.peek(prefix, namespace, name)
        if entry is None:
            raise NotFound(name)
        if validate is not None:
            await validate(entry.decode(), entry.revision)
        return self.remove(prefix, namespace, name)

    def subscribe(self, prefix: str, callback: Callable[[Event], None]) -> Callable[[], None]:
        self.callbacks.setdefault(prefix, []).append(callback)
        for entry in self.scan(prefix):
            callback(Event("ADDED", entry, None))
        return lambda: self.callbacks[prefix].remove(callback)

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"the fake store has no {name}")
