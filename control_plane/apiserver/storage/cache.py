"""The watch cache of one resource: its objects in key order and its recent changes.

Objects are kept sorted in one bucket per namespace, so a list only copies existing lists. The order matches
the backend's byte order of whole keys, with ``a-b/x`` before ``a/x``. Python's code point order equals
UTF-8's.

All methods are synchronous and leave the cache consistent. The history is complete from revision ``floor``.

Source: k8s.io/apiserver/pkg/storage/cacher (watch_cache.go).
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import accumulate, chain, islice

from control_plane.api import protobuf
from control_plane.api.meta import Object
from control_plane.apiserver.storage import value
from control_plane.apiserver.storage.interface import (
    Attributes,
    Default,
    Entry,
    Event,
    Normalize,
    PartialAttributes,
)
from control_plane.apiserver.storage.watch_index import NODE_NAME

ROOT = "/registry/"
NO_LABELS: Mapping[str, str] = {}

#: Changes kept for one resource, for all resources, and the bytes they may hold.
HISTORY_PER_RESOURCE = 10_000
HISTORY_TOTAL = 40_000
HISTORY_BYTES = 48 << 20
#: The latest changes are kept regardless of age, so that watches on quiet resources can resume.
HISTORY_LATEST = 100
HISTORY_LATEST_BYTES = 64 << 10
#: Encodings of older changes are dropped: only watchers that lag behind would still use them.
_EVENTS_WITH_CACHED_ENCODINGS = 256


class Bucket:
    """The objects of one namespace: by name, and as two parallel lists in name order."""

    __slots__ = ("entries", "entries_by_name", "names")

    def __init__(self) -> None:
        self.entries_by_name: dict[str, Entry] = {}
        self.names: list[str] = []
        self.entries: list[Entry] = []

    def put(self, entry: Entry) -> Entry | None:
        name = entry.name
        previous_entry = self.entries_by_name.get(name)
        self.entries_by_name[name] = entry
        if previous_entry is None and (not self.names or name > self.names[-1]):
            self.names.append(name)
            self.entries.append(entry)
            return None
        index = bisect_left(self.names, name)
        if previous_entry is None:
            self.names.insert(index, name)
            self.entries.insert(index, entry)
        else:
            self.entries[index] = entry
        return previous_entry

    def remove(self, name: str) -> Entry | None:
        previous_entry = self.entries_by_name.pop(name, None)
        if previous_entry is not None:
            index = bisect_left(self.names, name)
            del self.names[index]
            del self.entries[index]
        return previous_entry


class ResourceCache:
    """All objects below ``/registry/<prefix>/``."""

    def __init__(
        self,
        prefix: str,
        attributes: Attributes,
        *,
        namespaced: bool,
        normalize: Normalize | None = None,
        default: Default | None = None,
    ) -> None:
        self.prefix = prefix
        self.normalize_object, self.apply_defaults = normalize, default
        #: The revisions and decrypted stored values of objects that readers see in a different form, by key.
        self.original_values_by_key: dict[str, tuple[int, bytes]] = {}
        self.key_prefix = f"{ROOT}{prefix}/"
        self.namespaced = namespaced
        self.get_attrs = attributes
        self.object_count = self.object_bytes = 0
        self.history_floor_revision = 0
        self.last_change_revision = 0
        self.history: deque[Event] = deque()
        #: Why values cannot be read, by key.
        self.unreadable_reasons: dict[str, str] = {}
        self._buckets_by_namespace: dict[str, Bucket] = {}
        self._sorted_namespaces: list[str] | None = None
        #: Entries by node name, then by key.
        self._entries_by_node: dict[str, dict[str, Entry]] = {}

    # -- keys and entries

    def key(self, namespace: str, name: str) -> str:
        return f"{self.key_prefix}{namespace}/{name}" if self.namespaced else self.key_prefix + name

    def split_key(self, key: str) -> tuple[str, str] | None:
        """Returns a key's namespace and name, or None if the key does not fit this resource."""
        namespace, slash, name = key[len(self.key_prefix) :].rpartition("/")
        if bool(slash) is not self.namespaced or not name or "/" in namespace:
            return None
        return namespace, name

    def attributes_of(self, obj: Object) -> tuple[Mapping[str, str], Mapping[str, str]]:
        """Returns the object's labels and fields, unaffected by later changes to ``obj``."""
        labels, fields = self.get_attrs(obj)
        return dict(labels) if labels else NO_LABELS, fields

    def read(self, key: str, stored: bytes, revision: int) -> Entry:
        """Builds a cache entry from a stored value.

        Raises: UnreadableValue.
        """
        namespaced_name = self.split_key(key)
        if namespaced_name is None:
            raise value.UnreadableValue(key, f"does not belong to the resource {self.prefix}")
        obj = None
        if isinstance(self.get_attrs, PartialAttributes):
            obj = value.decode_partial(stored, self.get_attrs.reads)
            if obj and obj.get("apiVersion") != self.get_attrs.api_version:
                obj = None
        obj = obj or value.decode(key, stored)
        is_protobuf = stored.startswith(protobuf.MAGIC)
        try:
            renewed_obj = value.normalize_stored_object(stored, obj)
            if renewed_obj is not obj:
                obj, stored = renewed_obj, value.encode(renewed_obj)
            if self.normalize_object is not None:
                normalized_obj = self.normalize_object(obj)
                if normalized_obj is not None:
                    if self.original_values_by_key.get(key, (0,))[0] <= revision:
                        self.original_values_by_key[key] = (revision, stored)
                    obj, stored = normalized_obj, value.encode(normalized_obj)
            if is_protobuf and self.apply_defaults is not None:
                self.apply_defaults(obj)
                stored = value.encode(obj)
            attributes = self.attributes_of(obj)
            return Entry(
                key, *namespaced_name, revision, value.to_served_json(stored, obj, revision), *attributes
            )
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            # A malformed object of another writer must not stop all others from being served.
            raise value.UnreadableValue(key, f"is malformed ({error!r})") from error

    # -- changing

    def differs_from_stored_value(self, entry: Entry) -> bool:
        """Whether the stored value is not what readers see, so that even an unchanged object is written."""
        original_value = self.original_values_by_key.get(entry.key)
        return original_value is not None and original_value[0] == entry.revision

    def stored_value(self, entry: Entry) -> bytes:
        """The value of a cached entry as it is at rest."""
        original_value = self.original_values_by_key.get(entry.key)
        if original_value is not None and original_value[0] == entry.revision:
            return original_value[1]
        return value.mark_canonical(value.encode(entry.decode()))

    def put(self, entry: Entry) -> Entry | None:
        """Stores an entry and returns the previous one."""
        if self.original_values_by_key:
            self._forget_original_value(entry.key, entry.revision)
        bucket = self._buckets_by_namespace.get(entry.namespace)
        if bucket is None:
            bucket = self._buckets_by_namespace[entry.namespace] = Bucket()
            self._sorted_namespaces = None
        previous_entry = bucket.put(entry)
        self.object_bytes += len(entry.data)
        if previous_entry is None:
            self.object_count += 1
        else:
            self.object_bytes -= len(previous_entry.data)
        node = entry.fields.get(NODE_NAME)
        if previous_entry is not None and previous_entry.fields.get(NODE_NAME) != node:
            self._remove_from_node_index(previous_entry)
        if node:
            self._entries_by_node.setdefault(node, {})[entry.key] = entry
        return previous_entry

    def _remove_from_node_index(self, entry: Entry) -> None:
        if node := entry.fields.get(NODE_NAME):
            del self._entries_by_node[node][entry.key]
            if not self._entries_by_node[node]:
                del self._entries_by_node[node]

    def _forget_original_value(self, key: str, revision: int) -> None:
        original_value = self.original_values_by_key.get(key)
        if original_value is not None and original_value[0] < revision:
            del self.original_values_by_key[key]

    def remove(self, namespace: str, name: str) -> Entry | None:
        if self.original_values_by_key:
            self.original_values_by_key.pop(self.key(namespace, name), None)
        bucket = self._buckets_by_namespace.get(namespace)
        previous_entry = bucket.remove(name) if bucket else None
        if previous_entry is not None:
            self.object_count -= 1
            self.object_bytes -= len(previous_entry.data)
            self._remove_from_node_index(previous_entry)
            if bucket and not bucket.names:
                del self._buckets_by_namespace[namespace]
                self._sorted_namespaces = None
        return previous_entry

    def record_event(self, event: Event) -> None:
        self.last_change_revision = event.entry.revision
        self.history.append(event)
        if len(self.history) > _EVENTS_WITH_CACHED_ENCODINGS:
            self.history[-_EVENTS_WITH_CACHED_ENCODINGS].forms.clear()

    def pop_oldest_event(self) -> Event:
        event = self.history.popleft()
        self.history_floor_revision = event.entry.revision
        return event

    def restart_history(self, revision: int) -> None:
        self.history.clear()
        self.history_floor_revision = self.last_change_revision = revision

    # -- reading

    def get(self, namespace: str, name: str) -> Entry | None:
        bucket = self._buckets_by_namespace.get(namespace)
        return bucket.entries_by_name.get(name) if bucket else None

    def namespaces(self) -> list[str]:
        if self._sorted_namespaces is None:
            self._sorted_namespaces = sorted(
                self._buckets_by_namespace, key=lambda namespace: f"{namespace}/"
            )
        return self._sorted_namespaces

    def scan(self, namespace: str = "", node: str = "") -> list[Entry]:
        """All entries (of one namespace, of one node) in key order; the list is the caller's."""
        if node:
            node_entries = self._entries_by_node.get(node, {}).values()
            return sorted((entry for entry in node_entries if namespace in ("", entry.namespace)), key=_key)
        if namespace or not self.namespaced:
            bucket = self._buckets_by_namespace.get(namespace)
            return bucket.entries.copy() if bucket else []
        return list(
            chain.from_iterable(self._buckets_by_namespace[name].entries for name in self.namespaces())
        )

    def scan_from_key(self, namespace: str, start_key: str, node: str = "") -> list[Entry]:
        """Like ``scan``, from ``start_key`` (inclusive) on."""
        entries = self.scan(namespace, node)
        return entries[bisect_left(entries, start_key, key=_key) :] if start_key else entries

    def scan_at_revision(self, namespace: str, start_key: str, revision: int) -> list[Entry] | None:
        """The entries as they were at ``revision``; ``None`` if the history does not reach back so far."""
        if revision >= self.last_change_revision:
            return self.scan_from_key(namespace, start_key)
        if revision < self.history_floor_revision:
            return None
        past_entries: dict[str, Entry | None] = {}
        for event in reversed(self.history):
            if event.entry.revision <= revision:
                break
            past_entries[event.entry.key] = event.previous
        entries = [
            entry for entry in self.scan_from_key(namespace, start_key) if entry.key not in past_entries
        ]
        entries += [
            entry
            for key, entry in past_entries.items()
            if entry is not None and key >= start_key and (not namespace or entry.namespace == namespace)
        ]
        entries.sort(key=_key)
        return entries

    def events_since(self, revision: int, namespace: str) -> list[Event]:
        """The changes after ``revision``, which is not below ``history_floor_revision``."""
        if revision >= self.last_change_revision:
            return []
        events: list[Event] = []
        for event in reversed(self.history):
            if event.entry.revision <= revision:
                break
            if not namespace or event.entry.namespace == namespace:
                events.append(event)
        events.reverse()
        return events

    def unreadable_reason(self, namespace: str) -> str:
        """Why a list of ``namespace`` would be incomplete; empty if it would not."""
        root = f"{self.key_prefix}{namespace}/" if namespace else self.key_prefix
        return next(
            (f"{key} {reason}" for key, reason in self.unreadable_reasons.items() if key.startswith(root)), ""
        )

    def __iter__(self) -> Iterator[Entry]:
        return iter(self.scan())


def _key(entry: Entry) -> str:
    return entry.key


class History:
    """Bounds the changes that all resources keep together: the oldest go first."""

    def __init__(
        self,
        per_resource: int = HISTORY_PER_RESOURCE,
        total: int = HISTORY_TOTAL,
        total_bytes: int = HISTORY_BYTES,
    ) -> None:
        self._max_events_per_resource = per_resource
        self._max_total_events = total
        self._max_total_bytes = total_bytes
        self._eviction_queue: deque[tuple[ResourceCache, int]] = deque()
        self._history_bytes = 0

    def record_event(self, resource: ResourceCache, event: Event) -> None:
        resource.record_event(event)
        self._eviction_queue.append((resource, event.entry.revision))
        self._history_bytes += len(event.entry.data)
        if len(resource.history) > self._max_events_per_resource:
            self._history_bytes -= len(resource.pop_oldest_event().entry.data)
        while (
            len(self._eviction_queue) > self._max_total_events or self._history_bytes > self._max_total_bytes
        ):
            oldest_resource, revision = self._eviction_queue.popleft()
            # The resource may already have dropped this change.
            if oldest_resource.history and oldest_resource.history[0].entry.revision == revision:
                self._history_bytes -= len(oldest_resource.pop_oldest_event().entry.data)

    def forget_until_revision(self, revision: int) -> None:
        """Drops the changes up to ``revision``, except each resource's latest ones."""
        for resource in {resource for resource, _ in self._eviction_queue}:
            sizes = (len(event.entry.data) for event in islice(reversed(resource.history), HISTORY_LATEST))
            retained_count = sum(total <= HISTORY_LATEST_BYTES for total in accumulate(sizes))
            while len(resource.history) > retained_count and resource.history[0].entry.revision <= revision:
                self._history_bytes -= len(resource.pop_oldest_event().entry.data)
        self._eviction_queue = deque(
            item for item in self._eviction_queue if item[1] > item[0].history_floor_revision
        )

    def forget_resource(self, resource: ResourceCache) -> None:
        """Drops a resource's entire history."""
        self._history_bytes -= sum(len(event.entry.data) for event in resource.history)
        resource.history.clear()
        # Do not keep a removed resource alive through this queue.
        self._eviction_queue = deque(item for item in self._eviction_queue if item[0] is not resource)

    def clear(self) -> None:
        self._eviction_queue.clear()
        self._history_bytes = 0
