"""Chooses the writes at which a command is interrupted, and recognizes them again after a rerun."""

import collections
import itertools
import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

_PROBE = re.compile(
    r"^api .*(/kubeforge-(check|verify|canary)|/api/v1/namespaces$|POST \S+/kube-system/pods$)"
)
_DERIVED_FILE = re.compile(r"^state \w+ (files/(?!_journal/)|ansible/)")
_SYNC_RECORD = "state write revision.json"
_NEARBY = 4
"""Threads and reruns change the order of writes by up to this many places."""


class Write(NamedTuple):
    """A write that had an effect. One that publishes the state has a digest of it as its `milestone`."""

    description: str
    milestone: str = ""

    @property
    def is_local(self) -> bool:
        return self.description.startswith("state ")

    @property
    def is_probe(self) -> bool:
        """Whether it creates or deletes a test object of the installer's checks."""
        return bool(_PROBE.search(self.description))


class Point(NamedTuple):
    """`name` is a write's description with its occurrence, such as `api PATCH /api/v1/nodes/w1 #2`."""

    name: str
    write: Write


def distinct_points(writes: Iterable[Write], admin_host: str) -> list[Point]:
    """Return the writes of an uninterrupted run that leave a different situation for the next run.

    The checks create and delete the same test objects many times, and each run derives the same files from
    the keys and the inventory, so only the first of each counts. Each upload of the state is recorded before
    and after in the same way. A new admin host never sees what the previous one wrote to its own disk.
    """
    counts, points = collections.Counter[str](), []
    for write in writes:
        counts[write.description] += 1
        count = counts[write.description]
        is_repeated = (
            write.is_probe or _DERIVED_FILE.match(write.description) or write.description == _SYNC_RECORD
        )
        is_equivalent = is_repeated and count > (2 if write.description == _SYNC_RECORD else 1)
        if not is_equivalent and not (write.is_local and admin_host == "new"):
            points.append(Point(f"{write.description} #{count}", write))
    return points


class Position:
    """Follows the runs of a case through the points of the uninterrupted run.

    Counting is enough only for the first run. A rerun reverts and repeats some writes, and omits others, so
    its write is taken for a point only near the furthest one so far. A rerun that takes another way is found
    again at the next milestone. The points in between are not reached, and are left to another case.
    """

    def __init__(self, points: Sequence[Point]) -> None:
        self._points = points
        # A rerun can omit whole checks, so their writes take no place.
        self._places = list(itertools.accumulate(int(not point.write.is_probe) for point in points))
        self._passed = set[int]()
        self._furthest, self._milestone = 0, -1
        self.is_rerun = False

    def upcoming(self, write: Write) -> str:
        """Return the point that a write is about to be, although it may turn out to have no effect."""
        index = self._find(write, is_exact=False)
        return "" if index is None else self._points[index].name

    def advance(self, write: Write) -> str:
        """Note a write that had an effect, and return its point, if it is one."""
        if (index := self._find(write, is_exact=not self.is_rerun)) is None:
            return ""
        self._passed.add(index)
        self._furthest = max(self._furthest, self._places[index])
        if write.milestone:
            self._milestone = index
        return self._points[index].name

    def _find(self, write: Write, *, is_exact: bool) -> int | None:
        for index in range(self._milestone + 1, len(self._points)):
            expected = self._points[index].write
            is_possible = is_exact or write.milestone or abs(self._places[index] - self._furthest) <= _NEARBY
            if expected == write and is_possible and index not in self._passed:
                return index
            if expected.milestone and not (write.milestone or is_exact):
                break
        return None


class FirstOccurrence(Position):
    """Names a write by its description alone, which needs no uninterrupted run."""

    def advance(self, write: Write) -> str:
        return write.description

    upcoming = advance
