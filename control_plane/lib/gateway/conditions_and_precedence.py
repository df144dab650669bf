"""The condition type and the conflict order that all Gateway API objects share."""

import msgspec

from control_plane.api.meta import Object, namespace_of


class ConditionState(msgspec.Struct, frozen=True):
    """The status, reason and message of a condition."""

    is_true: bool
    reason: str
    message: str = ""


type States = dict[str, ConditionState]
"""Conditions by type."""


def sort_key(item: Object) -> tuple[str, str, str]:
    """Orders objects oldest first, as Gateway API requires for conflicts."""
    return str(item["metadata"].get("creationTimestamp")), namespace_of(item), item["metadata"]["name"]
