"""The backup's objects, the cluster's objects, and the result of merging them, each by storage key."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final, Literal

import msgspec

from control_plane.api import meta, scheme
from control_plane.api.meta import Object
from control_plane.lib.datastore_files import entries, keys

PODS, NODES, NAMESPACES = "/registry/pods/", "/registry/minions/", "/registry/namespaces/"
Outcome = Literal["stops", "replaced", "rolls back", "scales", "starts", "stays", "changes", "data kept"]


class Effect(msgspec.Struct, frozen=True, order=True):
    """What a restore does to one workload, Service or volume."""

    outcome: Outcome
    text: str


class Unreadable(Exception):
    """An object that has to be merged cannot be decrypted."""


class Dataset:
    """The objects that have been loaded from a datastore's file, with `changes` applied.

    `examples` has one stored entry of each resource, which shows how that resource is encrypted.
    """

    def __init__(
        self, stored: entries.Entries, ciphers: keys.Keys, changes: Mapping[str, bytes | None] | None = None
    ) -> None:
        self._stored, self._ciphers, self._changes = stored, ciphers, changes or {}
        self.objects: dict[str, Object] = {}
        self.examples: dict[str, tuple[str, bytes]] = {}
        self.all_keys: set[str] = set()
        self._loaded_keys: set[str] = set()

    def _entries(self) -> Iterator[tuple[str, bytes]]:
        yield from ((key, value) for key, value in self._stored if key not in self._changes)
        yield from ((key, value) for key, value in self._changes.items() if value is not None)

    def load(self, selects: Callable[[str], bool], *, is_required: bool = False) -> None:
        """Read the file once, and decode the selected objects. Those that cannot be decrypted are left out.

        Raises: entries.Damaged, and Unreadable if each object `is_required`.
        """
        for key, value in self._entries():
            self.all_keys.add(key)
            if key in self._loaded_keys or not selects(key):
                continue
            if (plaintext := self._ciphers.decrypt(key, value)) is not None:
                self.objects[key] = entries.decode(plaintext)
                self._loaded_keys.add(key)
                self.examples.setdefault(resource_of(key), (key, value))
            elif is_required:
                raise Unreadable(resource_of(key))

    def below(self, *prefixes: str) -> dict[str, Object]:
        return {key: obj for key, obj in self.objects.items() if key.startswith(prefixes)}


class Merge:
    """`changes` has the objects that differ from the `saved` ones, or None for those to leave out."""

    def __init__(self, saved: Dataset, live: Dataset) -> None:
        self.saved, self.live = saved, live
        self.changes: dict[str, Object | None] = {}
        self.effects: list[Effect] = []

    def get(self, key: str) -> Object | None:
        """Return an object as it will be restored."""
        return self.changes[key] if key in self.changes else self.saved.objects.get(key)

    def put(self, key: str, obj: Object | None) -> None:
        if obj == self.saved.objects.get(key):
            self.changes.pop(key, None)
        else:
            self.changes[key] = obj

    def report(self, outcome: Outcome, text: str) -> None:
        self.effects.append(Effect(outcome, text))


_REGISTRY: Final = "/registry/"


def resource_of(key: str) -> str:
    """Return the part of a key that names its resource. That of a custom resource begins with its group."""
    first, _, rest = key.removeprefix(_REGISTRY).partition("/")
    return f"{first}/{rest.partition('/')[0]}" if "." in first or first == "services" else first


def builtin_owner_key(namespace: str, reference: Mapping[str, object]) -> str | None:
    """Return the key of an owner, or None if it is a custom resource."""
    group, _, version = str(reference["apiVersion"]).rpartition("/")
    if not (resource := scheme.resource_for_kind(group, version, str(reference["kind"]))):
        return None
    scope = f"{namespace}/" if resource.namespaced else ""
    return f"{_REGISTRY}{resource.storage_prefix}/{scope}{reference['name']}"


def title(obj: Object) -> str:
    return f"{obj.get('kind')} {meta.key_of(obj)}"


def with_live_status(saved: Object, live: Object) -> Object:
    """Return the saved object with the present status, and a generation that shows if that is current."""
    generation = live["metadata"].get("generation")
    if generation and saved.get("spec") != live.get("spec"):
        generation += 1
    return meta.with_metadata(saved, generation=generation) | {"status": live.get("status") or {}}
