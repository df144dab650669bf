"""The versions of each object that a controller with a lagging cache may still be acting on."""

import math
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

from control_plane.api.meta import namespace_of, uid_of

type Predicate = Callable[[dict], object]


@dataclass
class Versions:
    """One object's recent versions, oldest first, each with the moment at which it was written."""

    created_at: float
    versions: list[tuple[float, dict]] = field(default_factory=list)
    removed_at: float = math.inf
    #: Everything before this moment is known to all controllers.
    horizon: float = -math.inf
    #: Whether its own controller has deleted it, which that controller cannot have missed.
    deleted_by_controller: bool = False

    @property
    def last(self) -> dict:
        return self.versions[-1][1]

    @property
    def exists(self) -> bool:
        return self.removed_at == math.inf

    @property
    def recent(self) -> list[dict]:
        return [obj for _, obj in self.versions]

    def now(self, predicate: Predicate) -> bool:
        return self.exists and bool(predicate(self.last))

    def maybe(self, predicate: Predicate) -> bool:
        """Whether a controller can believe that the predicate holds."""
        return not self.deleted_by_controller and any(map(predicate, self.recent))

    def surely(self, predicate: Predicate) -> bool:
        """Whether the predicate holds, and every controller knows it."""
        return self.exists and self.created_at < self.horizon and all(map(predicate, self.recent))


class RecentVersions:
    """A change may be unknown to controllers for ``lag``, in the same unit as the moments."""

    def __init__(self, lag: float) -> None:
        self._lag = lag
        self.moment = -math.inf
        self._objects: dict[tuple[str, str], dict[str, Versions]] = defaultdict(dict)

    def record(self, obj: dict, moment: float, *, removed: bool) -> tuple[dict | None, Versions]:
        """Returns the previous version, if any, and all recent ones."""
        self.moment = moment
        objects = self._objects[obj["kind"], namespace_of(obj)]
        entry = objects.setdefault(uid_of(obj), Versions(moment))
        previous = entry.last if entry.versions else None
        if removed:
            entry.removed_at = moment
        if not removed or previous is None:
            entry.versions.append((moment, obj))
        return previous, self._forget_old_versions(entry)

    def _forget_old_versions(self, entry: Versions) -> Versions:
        entry.horizon = self.moment - self._lag
        while len(entry.versions) > 1 and entry.versions[1][0] < entry.horizon:
            del entry.versions[0]
        return entry

    def of_kind(self, kind: str, namespace: str = "") -> list[Versions]:
        """Returns the objects that exist or were removed recently."""
        entries = map(self._forget_old_versions, self._objects.get((kind, namespace), {}).values())
        return [entry for entry in entries if entry.removed_at >= entry.horizon]

    def namespaces_with(self, kind: str) -> list[str]:
        return [namespace for other_kind, namespace in self._objects if other_kind == kind]
