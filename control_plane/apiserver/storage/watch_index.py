"""Indexes watches so that a change only wakes those that it can match.

Otherwise every pod change would reach every kubelet's watch. An interest can be broader than the watch's
selectors, which are still applied, but never narrower.

Source: k8s.io/apiserver/pkg/storage/cacher (indexedWatchers).
"""

from collections.abc import Collection
from typing import Literal

import msgspec

from control_plane.apiserver.storage.interface import Entry, Event, Interest

#: Lists are indexed by this field too, because every node lists its own objects.
NODE_NAME = "spec.nodeName"
#: An internal field that selectors cannot use: a digest of the object without routine changes such as
#: heartbeats. Only some kinds have it.
SIGNIFICANT_FIELDS_DIGEST = "substance"


class PropertyIndex(msgspec.Struct, frozen=True):
    """Indexes events by the object's name, or by the label or field ``key``."""

    of: Literal["name", "label", "field"]
    key: str = ""

    def index_value(self, entry: Entry) -> str:
        if self.of == "name":
            return entry.name
        return (entry.labels if self.of == "label" else entry.fields).get(self.key, "")

    def values(self, event: Event) -> Collection[str]:
        """Returns the new and the old value, so that watches also see objects that stop matching."""
        new_value = self.index_value(event.entry)
        previous_value = new_value if event.previous is None else self.index_value(event.previous)
        return (new_value,) if new_value == previous_value else (new_value, previous_value)


class MatchAllIndex(msgspec.Struct, frozen=True):
    """Matches all objects.

    Without ``routine``, it skips updates that leave ``SIGNIFICANT_FIELDS_DIGEST`` unchanged.
    """

    routine: bool = True

    def values(self, event: Event) -> Collection[str]:
        if self.routine or event.type != "MODIFIED" or event.previous is None:
            return ("",)
        fields_digest = event.entry.fields.get(SIGNIFICANT_FIELDS_DIGEST)
        return (
            ()
            if fields_digest and fields_digest == event.previous.fields.get(SIGNIFICANT_FIELDS_DIGEST)
            else ("",)
        )


EVERYTHING = Interest(MatchAllIndex())
SKIP_ROUTINE_UPDATES = Interest(MatchAllIndex(routine=False))
