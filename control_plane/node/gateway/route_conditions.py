"""What the conditions of Gateway API's objects say, and which of two objects comes first."""

from __future__ import annotations

import msgspec

from control_plane.api.meta import Object, namespace_of


class State(msgspec.Struct, frozen=True):
    """What a condition says."""

    is_true: bool
    reason: str
    message: str = ""


States = dict[str, State]
"""By the conditions' types."""


def sort_key(item: Object) -> tuple[str, str, str]:
    """The oldest comes first, as upstream has it."""
    return str(item["metadata"].get("creationTimestamp")), namespace_of(item), item["metadata"]["name"]
