"""The storage interfaces: ``Backend`` stores bytes, and ``Store`` serves objects from a cache.

The store caches everything under ``/registry/`` from one backend watch. A consistent read first gets the
backend's revision and waits for the cache to reach it (see ``consistent_reads``).

Stored values have no ``metadata.resourceVersion``. ``Entry.data`` has one, equal to the key's mod revision.
Events are delivered exactly once, in revision order.

Source: k8s.io/apiserver/pkg/storage (interfaces.go, cacher, etcd3), KEP-2340 (consistent reads from cache).
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Literal, Protocol

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object

type EventType = Literal["ADDED", "MODIFIED", "DELETED"]
#: The most bytes in a page that a backend returns for a list with a limit, unless it has a single key.
PAGE_BYTES = 16 << 20


class KeyValue(msgspec.Struct, frozen=True, gc=False):
    """A stored value; ``revision`` is the mod revision."""

    key: str
    value: bytes
    revision: int
    create_revision: int = 0


class BackendEvent(msgspec.Struct, frozen=True, gc=False):
    """One change in the backend. ``value`` is empty for a deletion."""

    key: str
    value: bytes
    revision: int
    deleted: bool
    created: bool


#: A precondition of a write: another key is absent, or has not been written after this revision.
type Guard = tuple[str, int]


class GuardFailed(Exception):
    """A write was not applied because one of its guards no longer holds."""


class NotFound(KeyError):
    """The object does not exist. Catch this and not KeyError, which any bug can raise."""


class KeyExists(Exception):
    """The key to create already exists."""


class RevisionMismatch(Exception):
    """A compare-and-swap failed. ``current`` is the key's present value, or None."""

    def __init__(self, current: KeyValue | None) -> None:
        super().__init__("revision mismatch")
        self.current_value = current


class RevisionCompacted(Exception):
    """The asked-for revision is gone; ``compact_revision`` is the oldest still there (0: unknown)."""

    def __init__(self, compact_revision: int = 0) -> None:
        super().__init__(f"required revision has been compacted (oldest: {compact_revision})")
        self.compact_revision = compact_revision


class EventsLost(RevisionCompacted):
    """A watch skipped revisions. As after a compaction, the reader has to list again."""

    def __init__(self, expected: int, received: int) -> None:
        super().__init__()
        self.args = (f"the watch lost events: expected revision {expected}, received {received}",)


class ValueTooLarge(errors.StatusError):
    """The datastore rejected a write because of its size."""


class BackendUnavailable(Exception):
    """The backend did not answer in time, or not at all. Whether a write took effect is unknown."""


class OutcomeUnknown(BackendUnavailable):
    """A write's response was lost, and an identical change at ``revision`` may be another client's."""

    def __init__(self, key: str, revision: int) -> None:
        super().__init__(
            f"a response was lost, and the change of {key} at revision {revision} may be another"
        )
        self.revision = revision


class NotRegistered(ValueError):
    """No resource is registered for the prefix: its CRD was deleted while the request was in progress."""


class BackendPage(msgspec.Struct, frozen=True):
    """Part of a range in key order, all at ``revision``; ``more``: keys after the last one exist."""

    items: list[KeyValue]
    revision: int
    more: bool


class Backend(Protocol):
    """A revisioned key-value store. Every method may raise ``BackendUnavailable``."""

    async def start(self) -> None: ...

    async def close(self) -> None: ...

    async def get(self, key: str) -> tuple[KeyValue | None, int]:
        """The value (linearizable) and the store's revision."""

    async def list(
        self, prefix: str, *, start: str = "", limit: int = 0, revision: int = 0, keys_only: bool = False
    ) -> BackendPage:
        """Keys below ``prefix`` from ``start`` on (inclusive), at ``revision`` (0: newest).

        With a ``limit``, the page has fewer keys if they would exceed ``PAGE_BYTES``. With ``keys_only``,
        the values may be empty.

        Raises:
            RevisionCompacted: that revision is gone.
        """

    async def create(self, key: str, value: bytes, *, ttl: int = 0, guards: Sequence[Guard] = ()) -> int:
        """Writes a new key and returns its revision; ``ttl`` is in seconds.

        Raises ``KeyExists``, ``GuardFailed``.
        """

    async def update(
        self, key: str, value: bytes, expected: int, *, ttl: int = 0, guards: Sequence[Guard] = ()
    ) -> int:
        """Replaces the value if its mod revision is ``expected``.

        Raises ``RevisionMismatch``, ``GuardFailed``.
        """

    async def delete(self, key: str, expected: int) -> int:
        """Deletes the key if its mod revision is ``expected``; returns the deletion's revision.

        Raises:
            RevisionMismatch: the key is missing or has another revision.
        """

    @property
    def has_local_revision(self) -> bool:
        """Whether ``revision`` returns without I/O, which makes batching its calls pointless."""

    async def revision(self) -> int:
        """The newest revision (linearizable)."""

    def watch(self, start: int) -> AsyncIterator[Sequence[BackendEvent]]:
        """Every change from revision ``start`` on, in order, in batches that never split a revision.

        An empty batch means that the connection was lost, and that the data may have been replaced meanwhile.

        Raises:
            RevisionCompacted: changes since ``start`` are gone.
        """

    async def compact(self, revision: int) -> None: ...

    async def reclaim_space(self) -> str:
        """Tries to free space in a full database, and returns why it is still full, or an empty string."""

    def pop_out_of_space_flag(self) -> bool:
        """Whether a write has failed for lack of space since the last call."""

    async def ping(self) -> None:
        """Health check with a short deadline; raises when the backend cannot serve."""

    async def db_size_bytes(self) -> int:
        """Bytes that the database occupies on its disk."""


class Entry(msgspec.Struct, frozen=True, gc=False):
    """A cached object. ``data`` is the JSON to serve (storage version, with resourceVersion)."""

    key: str
    namespace: str
    name: str
    revision: int
    data: bytes
    labels: Mapping[str, str]
    fields: Mapping[str, str]

    def decode(self) -> Object:
        """A fresh dict that the caller owns."""
        return msgspec.json.decode(self.data, type=dict)


class Event(msgspec.Struct, frozen=True):
    """One change of one object. For DELETED, ``entry`` is the last state with the deletion's revision.

    ``previous`` is the state before (None for ADDED): selectors need it to tell objects that move in or out.
    ``forms`` memoises encodings, one per watch form, so that an event is encoded once for all watchers of
    that form.
    """

    type: EventType
    entry: Entry
    previous: Entry | None
    forms: dict[object, bytes] = msgspec.field(default_factory=dict)


class Index(Protocol):
    """Maps events to index values. Indexes are hashable and are defined in ``watch_index.py``."""

    def values(self, event: Event) -> Collection[str]: ...


class Interest(msgspec.Struct, frozen=True):
    """Selects the events whose ``index`` yields ``value``, a superset of a watch's matches."""

    index: Index
    value: str = ""


class Page(msgspec.Struct, frozen=True):
    """A list result in key order. ``next_key`` starts the next page ("" at the end); ``remaining`` counts the
    objects after it, ``None`` if a filter makes that unknown."""

    entries: list[Entry]
    revision: int
    next_key: str = ""
    remaining: int | None = None


type Filter = Callable[[Entry], bool]
#: Gets a fresh dict of the current object (with resourceVersion; None where there is none) and its revision;
#: returns the object to store, or raises. Called again after a lost race.
type Transform = Callable[[Object | None, int], Awaitable[Object]]
#: Raises StatusError when the deletion must not happen (preconditions, admission). Called again after a lost
#: race.
type Validate = Callable[[Object, int], Awaitable[None]]
type Attributes = Callable[[Object], tuple[Mapping[str, str], Mapping[str, str]]]


class PartialAttributes(msgspec.Struct, frozen=True):
    """Extracts attributes from only the metadata and the fields at the dotted paths in ``reads``.

    Objects that are stored as ``api_version`` must not need to be normalized.
    """

    function: Attributes
    reads: tuple[str, ...]
    api_version: str

    def __call__(self, obj: Object) -> tuple[Mapping[str, str], Mapping[str, str]]:
        return self.function(obj)


#: Converts a stored object, which it may modify, to what readers see. None means unchanged.
type Normalize = Callable[[Object], Object | None]
#: Fills in an object's defaults, in place.
type Default = Callable[[Object], None]


class WatchEnded(Exception):
    """A watch ended normally because its resource was removed or redefined."""


class Watch(Protocol):
    """A running watch. Not shared between tasks; ``close`` when done."""

    async def next(self, timeout: float | None = None) -> Sequence[Event]:
        """The next events (at least one), or an empty sequence after ``timeout`` seconds (for bookmarks).

        Raises:
            control_plane.api.errors.StatusError: 410 Expired when this watcher fell too far behind or the
            cache had to be rebuilt.
            WatchEnded: the resource was registered anew or unregistered.
        """

    @property
    def revision(self) -> int:
        """The revision up to which all events were delivered, for bookmarks."""

    def end_with_error(self, error: Exception) -> None:
        """Makes ``next`` raise this StatusError or WatchEnded."""

    def close(self) -> None: ...


class Store(Protocol):
    """All objects of the cluster. Keys are ``/registry/<prefix>/[<namespace>/]<name>``."""

    def register(
        self,
        prefix: str,
        attributes: Attributes,
        *,
        namespaced: bool,
        normalize: Normalize | None = None,
        default: Default | None = None,
    ) -> None:
        """Registers how to index and normalize the objects under ``/registry/<prefix>/``.

        Call it before ``start``, or later for custom resources, whose stored objects are then available on
        return. Registering a prefix again reprocesses its objects and ends its watches. ``prefix`` has no
        outer slashes.

        ``default`` is applied to protobuf values. Their writer may have had fewer defaults, and that format
        omits some, such as the kind of a StatefulSet's PVC templates.
        """

    def unregister(self, prefix: str) -> None:
        """Stops serving ``prefix`` and ends its watches. Its objects remain stored."""

    def is_registered(self, prefix: str) -> bool: ...

    async def start(self) -> None:
        """Loads the cache and follows the backend. Returns when the first load is complete."""

    async def close(self) -> None: ...

    def not_ready_reason(self) -> str:
        """Empty when reads can be served, else the reason why not."""

    def check_cache_not_stale(self) -> None:
        """Raises StatusError 429 if the cache has been unable to follow the backend for too long."""

    async def ping(self) -> None: ...

    @property
    def revision(self) -> int:
        """The revision the cache has reached."""

    async def wait_until_fresh(self) -> int:
        """Waits until the cache is as new as the backend was when this was called; returns its revision."""

    async def wait_for_revision(self, revision: int, timeout: float = 3.0) -> None:
        """Waits until the cache has reached ``revision``; StatusError 504 (Too large resource version) if
        not."""

    def peek(self, prefix: str, namespace: str, name: str) -> Entry | None:
        """Returns an entry from the cache, which may be stale."""

    def scan(self, prefix: str, namespace: str = "", node: str = "") -> Sequence[Entry]:
        """All entries of the cache as it is, or those whose ``spec.nodeName`` is ``node``, in key order.
        Synchronous."""

    def count(self, prefix: str) -> int: ...

    def size(self, prefix: str) -> int:
        """The bytes of all cached objects, as JSON."""

    async def get(self, prefix: str, namespace: str, name: str) -> Entry | None:
        """Returns an entry with a consistent read."""

    async def list(
        self,
        prefix: str,
        namespace: str = "",
        *,
        matches: Filter | None = None,
        node: str = "",
        limit: int = 0,
        start_key: str = "",
        revision: int = 0,
        exact: bool = False,
    ) -> Page:
        """Lists from the cache, or with ``exact`` at one revision, which may need the backend.

        Call ``wait_until_fresh`` or ``wait_for_revision`` first. ``node`` is the ``spec.nodeName`` that
        ``matches`` requires, for the index.

        Raises: StatusError 410 when an exact revision is compacted.
        """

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
        """Stores a new object and waits until it is cached. Its resourceVersion is ignored.

        Raises: KeyExists, GuardFailed.
        """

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
        """Optimistic read-modify-write, retried on races. An unchanged object is not written.

        The first try may use the cache; ``transform`` is told the revision and checks preconditions itself.
        When it raises after having seen a cached object that turns out stale, it is called once more with the
        newest. With a missing object: ``transform(None, 0)`` with ``upsert``, else ``NotFound`` is raised.
        ``guards`` is read after each ``transform``, which may fill it. One that fails raises ``GuardFailed``.
        """

    async def fence(self, key: str, guard: Guard) -> bool:
        """Writes ``key`` if ``guard`` holds, so that all earlier guards on ``key`` fail from now on.

        On success the cache has every write that passed such a guard. Returns False after a lost race.
        """

    async def delete(self, prefix: str, namespace: str, name: str, validate: Validate | None = None) -> Entry:
        """Deletes an object; returns its last state with the deletion's revision. Raises ``NotFound`` if
        missing."""

    async def delete_unreadable(
        self, prefix: str, namespace: str, name: str, *, dry_run: bool = False
    ) -> bool:
        """Removes an object that cannot be decrypted or decoded. False if there is no such object."""

    def watch(
        self, prefix: str, namespace: str = "", *, start: int = 0, interest: Interest | None = None
    ) -> Watch:
        """Changes after revision ``start`` (0: from the cache's present revision); all, or those of interest.

        Raises:
            StatusError: 410 Expired, "too old resource version: <start> (<oldest>)".
        """

    def subscribe(self, prefix: str, callback: Callable[[Event], None]) -> Callable[[], None]:
        """Calls ``callback`` synchronously for each cached object and each later change.

        Existing objects arrive as ADDED, and a cache rebuild as its differences. Returns a function that
        unsubscribes.
        """


class Transformer(Protocol):
    """Encrypts and decrypts values on their way to and from the backend."""

    def to_storage(self, key: str, value: bytes) -> bytes: ...

    def from_storage(self, key: str, value: bytes) -> bytes:
        """Decrypts a stored value.

        Raises: ValueError when the value cannot be read.
        """

    def has_provider_for(self, key: str) -> bool:
        """Whether values at ``key`` have an encryption provider configured."""

    def is_stale(self, key: str, value: bytes) -> bool:
        """Whether a value uses an outdated provider or key, so that even a no-op update rewrites it.

        Raises: ValueError.
        """

    async def prefetch_keys(self, values: Iterable[tuple[str, bytes]]) -> None:
        """Fetches what ``from_storage`` needs for these keys and values; called before it."""

    def subscribe(self, changed: Callable[[], None]) -> None:
        """Calls ``changed`` when previously unreadable values may have become readable."""

    async def start(self) -> None: ...

    async def close(self) -> None: ...
