"""Remembers which values passed all CEL rules of a schema node and its descendants, and at what cost.

That an update leaves a value unchanged is not enough to skip its rules. The CRD may have gained rules since
the object was stored, failures on unchanged values become warnings, and the cost counts against the budget
for the rest of the object. So the rules are skipped only after this process has seen them pass for the same
input, and their cost is charged again. A changed CRD is compiled to new nodes, which share nothing with the
old ones. Transition rules are always evaluated.

Entries have a fixed size, and all CRDs share two bounded tables.
"""

import hashlib
import itertools
from typing import Any, Final

import msgspec

from control_plane.api import memo

_MAX_ENTRIES: Final = 16_384
#: The outermost values, such as a whole spec, are few and save the most. Nested values must not evict them.
_top_level_costs: Final[memo.Memo[bytes, int]] = memo.Memo(_MAX_ENTRIES)
_nested_costs: Final[memo.Memo[bytes, int]] = memo.Memo(_MAX_ENTRIES)
_node_numbers: Final = itertools.count()
_encode: Final = msgspec.json.Encoder().encode


class PassedValues:
    """The entries of one schema node."""

    __slots__ = ("_node_number", "costs")

    def __init__(self, *, is_top_level: bool) -> None:
        self._node_number = next(_node_numbers)
        self.costs = _top_level_costs if is_top_level else _nested_costs

    def key(self, namespace: Any, value: Any) -> bytes:
        """A digest of all that the rules can read. It must resist collisions, because a hit admits a value.

        Namespaces share no entries, so that response times do not reveal what others have written.
        """
        text = _encode((self._node_number, namespace, value))
        return hashlib.sha256(text).digest()
