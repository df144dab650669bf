"""What a watch cares for, in a form by which it can be looked up: a change wakes only those whom it concerns.

Without this, each change of a pod would be offered to the watch of every kubelet. An interest may be wider
than the watch's selectors, which have the last word, but never narrower.

Source: k8s.io/apiserver/pkg/storage/cacher (indexedWatchers).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Literal

import msgspec

from control_plane.apiserver.storage.interface import Entry, Event, Interest

#: The field by which lists are looked up too: every node asks for what is its own.
NODE_NAME = "spec.nodeName"
#: No selector may name this field: a digest of the object without what changes by routine. Kinds that have
#: no routine lack it.
SUBSTANCE = "substance"


class Property(msgspec.Struct, frozen=True):
    """Sorts changes by the object's name, or by its label or field ``key``."""

    of: Literal["name", "label", "field"]
    key: str = ""

    def value(self, entry: Entry) -> str:
        if self.of == "name":
            return entry.name
        return (entry.labels if self.of == "label" else entry.fields).get(self.key, "")

    def values(self, event: Event) -> Collection[str]:
        """Whom a change concerns: also those for whom the object is gone by it."""
        now = self.value(event.entry)
        before = now if event.previous is None else self.value(event.previous)
        return (now,) if now == before else (now, before)


class Every(msgspec.Struct, frozen=True):
    """Tells no objects apart. Without ``routine``, changes that leave ``SUBSTANCE`` concern nobody."""

    routine: bool = True

    def values(self, event: Event) -> Collection[str]:
        if self.routine or event.type != "MODIFIED" or event.previous is None:
            return ("",)
        substance = event.entry.fields.get(SUBSTANCE)
        return () if substance and substance == event.previous.fields.get(SUBSTANCE) else ("",)


EVERYTHING = Interest(Every())
NO_ROUTINE = Interest(Every(routine=False))
