"""Every change in the datastore, in order."""

import time
from collections.abc import Callable
from typing import NamedTuple

from control_plane.api.meta import controller_of, name_of, namespace_of, uid_of

NAMESPACE = "test"
#: What the API server keeps for itself.
_INTERNAL = ("/registry/leases/kube-system/", "/registry/ranges/", "/registry/masterleases/")


class Change(NamedTuple):
    time: float
    old: dict | None
    new: dict | None

    @property
    def object(self) -> dict:
        return self.new or self.old

    def __str__(self) -> str:
        if self.old and self.new:
            return f"changed {label(self.new)}: {', '.join(_differences(self.old, self.new))}"
        return f"{'created' if self.new else 'removed'} {label(self.object)} ({uid_of(self.object)[:4]})"


def label(obj: dict) -> str:
    return f"{obj['kind']}/{name_of(obj)}"


def _differences(old, new, path: str = ""):
    if isinstance(new, list) and new and all(isinstance(item, dict) and "type" in item for item in new):
        old, new = ({item["type"]: item for item in items or ()} for items in (old, new))
    if isinstance(old, dict) and isinstance(new, dict):
        for key in sorted((old.keys() | new.keys()) - {"managedFields"}):
            yield from _differences(old.get(key), new.get(key), f"{path}.{key}".lstrip("."))
    elif old != new:
        yield f"{path}={new!s:.80}"


class History:
    def __init__(self) -> None:
        self.changes: list[Change] = []
        self.on_change: Callable[[Change], None] = lambda _: None
        #: The last state of every object that has existed, by UID.
        self.last_states: dict[str, dict] = {}
        self._objects: dict[str, dict] = {}

    def record(self, key: str, obj: dict | None) -> None:
        if key.startswith(_INTERNAL) or "kind" not in (obj or self._objects.get(key, ())):
            return
        change = Change(time.monotonic(), self._objects.pop(key, None), obj)
        if obj is not None:
            self._objects[key] = self.last_states[uid_of(obj)] = obj
        self.changes.append(change)
        self.on_change(change)

    def live(self, kind: str = "") -> list[dict]:
        return [obj for obj in self._objects.values() if kind in ("", obj["kind"])]

    def find(self, wanted_label: str) -> dict | None:
        """The live object with a label such as `Job/backup`, preferably in the scenario's namespace."""
        kind, _, name = wanted_label.partition("/")
        found = [obj for obj in self.live(kind) if name_of(obj) == name]
        return max(found, key=lambda obj: namespace_of(obj) == NAMESPACE, default=None)

    def by_uid(self, uid: str) -> dict | None:
        return next((obj for obj in self._objects.values() if uid_of(obj) == uid), None)

    def ever_controlled_by(self, owner: dict, kind: str) -> list[dict]:
        """The last state under this owner of each object that it has controlled."""
        states = {
            uid_of(change.new): change.new
            for change in self.changes
            if change.new
            and change.new["kind"] == kind
            and (controller_of(change.new) or {}).get("uid") == uid_of(owner)
        }
        return list(states.values())
