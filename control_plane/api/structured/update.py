"""Computes how an update or apply changes an object and its field managers.

A manager is any hashable value. Its fields are compared in the API version in which they were recorded.
Managers of versions that are no longer served are dropped.

Source: sigs.k8s.io/structured-merge-diff merge/{update,conflict}.go.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from typing import Any, Final, Protocol

import msgspec

from control_plane.api.structured import fieldset
from control_plane.api.structured.fieldset import EMPTY, FieldSet
from control_plane.api.structured.types import Difference, Type

#: Removes the fields that a write cannot change from a set.
Filter = Callable[[FieldSet], FieldSet]
_MAX_SETTLED: Final = 4096


class Owned(msgspec.Struct, frozen=True, gc=False):
    """A manager's fields in an API version. `applied` distinguishes Apply from Update."""

    fields: FieldSet
    version: str
    applied: bool


Managers = dict[Hashable, Owned]


class Versions(Protocol):
    """Converts objects to the other versions of their kind."""

    async def in_version(self, obj: Any, version: str) -> tuple[Any, Type] | None:
        """The object as of another version, with that version's type; None where it is not served."""


class Conflicts(Exception):
    """An apply would change other managers' fields, listed as (manager, path) pairs."""

    def __init__(self, found: list[tuple[Hashable, fieldset.Path]]) -> None:
        super().__init__(f"{len(found)} conflicts")
        self.found = found


class _Changes(msgspec.Struct, frozen=True):
    """The fields that a write set and removed."""

    changed: FieldSet
    removed: FieldSet


def _changes(of: Type, old: Any, new: Any, reset: Filter | None) -> _Changes:
    if old is new:
        return _NOTHING
    found: Difference = of.compare(old, new)
    changed = fieldset.union(found.added or EMPTY, found.modified or EMPTY)
    removed = found.removed or EMPTY
    if reset is not None:
        changed, removed = reset(changed), reset(removed)
    return _Changes(changed, removed)


_NOTHING: Final = _Changes(EMPTY, EMPTY)


class Updater:
    """Tracks field ownership for objects of one type and API version.

    `reset` filters out the fields that a write cannot change. `unowned` fields never get a manager.
    """

    def __init__(
        self,
        of: Type,
        version: str,
        versions: Versions,
        reset: Filter | None = None,
        unowned: FieldSet = EMPTY,
    ) -> None:
        self._type = of
        self._version = version
        self._versions = versions
        self._reset = reset
        self._unowned = unowned
        # Hashes of sets that are known to fit the schema as they are.
        self._settled: set[int] = set()

    async def update(self, live: Any, new: Any, managers: Managers) -> tuple[Managers, FieldSet]:
        """Returns the managers after an update, and the fields that it set.

        All managers lose the changed fields. The caller assigns them to the updater.
        """
        changes = _changes(self._type, live, new, self._reset)
        managers = await self._reconciled(managers)
        return await self._after(live, new, changes, managers, None, True), changes.changed

    async def apply(
        self, live: Any, config: Any, managers: Managers, manager: Hashable, force: bool
    ) -> tuple[Any, Managers]:
        """Applies a configuration and returns the object (`live` itself if unchanged) and its managers.

        Raises: Conflicts, or types.Unfit if the configuration does not match the schema.
        """
        stated = self._type.stated(config, False, True) or EMPTY
        managers = await self._reconciled(managers)
        new = self._type.merged(live, config)
        if self._reset is not None:
            stated = self._reset(stated)
        owned = fieldset.difference(stated, self._unowned)
        last = managers.get(manager)
        if last is not None and last.fields == owned:
            owned = last.fields
        if last is not None and (owned is not last.fields or last.version != self._version):
            # Unowned fields such as the name count as applied, so that they and their parents are not pruned.
            whole = {**managers, manager: Owned(stated, self._version, True)}
            new = await self._pruned(new, whole, manager, last)
        managers = {**managers, manager: Owned(owned, self._version, True)}
        return new, await self._after(live, new, None, managers, manager, force)

    # ---- owners

    async def _after(
        self,
        live: Any,
        new: Any,
        changes: _Changes | None,
        managers: Managers,
        manager: Hashable,
        force: bool,
    ) -> Managers:
        """Removes the changed fields from all other managers, computing `changes` only if needed."""
        by_version: dict[str, _Changes | None] = {}
        if changes is not None:
            by_version[self._version] = changes
        lost: list[tuple[Hashable, FieldSet]] = []
        result: Managers = {}
        for name, owned in managers.items():
            if name == manager:
                if owned.fields:
                    result[name] = owned
                continue
            if owned.version not in by_version:
                by_version[owned.version] = await self._changes_in(owned.version, live, new)
            theirs = by_version[owned.version]
            if theirs is None:
                continue
            kept = owned.fields
            if theirs.changed:
                kept = fieldset.difference(kept, theirs.changed)
                if kept is not owned.fields and not force:
                    lost.append((name, fieldset.intersection(owned.fields, theirs.changed)))
            if theirs.removed:
                kept = fieldset.difference(kept, theirs.removed)
            if kept is owned.fields:
                if kept:
                    result[name] = owned
            elif kept:
                result[name] = Owned(kept, owned.version, owned.applied)
        if lost:
            raise Conflicts([(name, path) for name, fields in lost for path in fieldset.paths(fields)])
        return result

    async def _changes_in(self, version: str, live: Any, new: Any) -> _Changes | None:
        if version == self._version:
            return _changes(self._type, live, new, self._reset)
        before = await self._versions.in_version(live, version)
        after = await self._versions.in_version(new, version)
        if before is None or after is None:
            return None
        return _changes(before[1], before[0], after[0], self._reset)

    async def _reconciled(self, managers: Mapping[Hashable, Owned]) -> Managers:
        """Adapts field sets to the current schema, and drops the managers of unserved versions."""
        result: Managers = {}
        for name, owned in managers.items():
            if owned.version == self._version:
                of = self._type
            else:
                found = await self._versions.in_version({}, owned.version)
                if found is None:
                    continue
                of = found[1]
            result[name] = self._settle(owned, of)
        return result

    def _settle(self, owned: Owned, of: Type) -> Owned:
        mark = hash((owned.version, msgspec.json.encode(owned.fields)))
        if mark in self._settled:
            return owned
        fields = of.reconciled(owned.fields)
        if fields is not owned.fields:
            return Owned(fields, owned.version, owned.applied)
        if len(self._settled) >= _MAX_SETTLED:
            self._settled.clear()
        self._settled.add(mark)
        return owned

    # ---- what a configuration no longer states

    async def _pruned(self, merged: Any, managers: Managers, manager: Hashable, last: Owned) -> Any:
        """Removes the fields that the manager no longer applies, unless another manager owns them."""
        if not last.fields:
            return merged
        own = managers[manager]
        if last.version == own.version and (
            last.fields is own.fields or not fieldset.difference(last.fields, own.fields)
        ):
            # All previous fields are still applied, so they and their parents stay.
            return merged
        found = await self._as_of(merged, last.version)
        if found is None:
            return merged
        converted, of = found
        pruned = of.without(converted, of.named_members(last.fields))
        pruned = await self._with_owned(converted, pruned, last.version, managers)
        # Prune only previously applied fields. Other unowned fields must stay.
        found = await self._between(pruned[0], pruned[1], last.version)
        if found is None:
            return merged
        left = of.named_members(_stated(of, found[0]))
        whole = of.named_members(_stated(of, converted))
        gone = fieldset.intersection(fieldset.difference(whole, left), of.named_members(last.fields))
        result = of.without(converted, gone) if gone else converted
        back = await self._between(result, last.version, self._version)
        return merged if back is None else back[0]

    async def _with_owned(
        self, merged: Any, pruned: Any, version: str, managers: Managers
    ) -> tuple[Any, str]:
        """Adds owned fields back to a pruned object, and returns it with its version."""
        owned: dict[str, FieldSet] = {version: EMPTY}
        for held in managers.values():
            owned[held.version] = fieldset.union(owned.get(held.version, EMPTY), held.fields)
        at = version
        for target, fields in owned.items():
            whole = await self._between(merged, at, target)
            part = await self._between(pruned, at, target)
            if whole is None or part is None:
                continue
            at, of = target, whole[1]
            merged = whole[0]
            unowned = fieldset.difference(
                of.named_members(_stated(of, merged)),
                fieldset.union(of.named_members(_stated(of, part[0])), of.named_members(fields)),
            )
            pruned = of.without(merged, unowned) if unowned else merged
        return pruned, at

    async def _as_of(self, obj: Any, version: str) -> tuple[Any, Type] | None:
        return await self._between(obj, self._version, version)

    async def _between(self, obj: Any, source: str, target: str) -> tuple[Any, Type] | None:
        if target == self._version and source == target:
            return obj, self._type
        if source == target:
            found = await self._versions.in_version({}, target)
            return None if found is None else (obj, found[1])
        return await self._versions.in_version(obj, target)


def _stated(of: Type, obj: Any) -> FieldSet:
    return of.stated(obj, False) or EMPTY


class OneVersion:
    """The `Versions` implementation for kinds with a single version."""

    async def in_version(self, obj: Any, version: str) -> tuple[Any, Type] | None:
        return None
