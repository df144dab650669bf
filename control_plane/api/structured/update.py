"""Computes how an update or apply changes an object and its field managers.

A manager is any hashable value. Its fields are compared in the API version in which they were recorded.
Managers of versions that are no longer served are dropped.

Source: sigs.k8s.io/structured-merge-diff merge/{update,conflict}.go.
"""

from collections.abc import Callable, Hashable, Mapping
from typing import Any, Final, Protocol

import msgspec

from control_plane.api.structured import fieldset
from control_plane.api.structured.fieldset import EMPTY, FieldSet
from control_plane.api.structured.types import Difference, Type

#: Removes the fields that a write cannot change from a set.
type Filter = Callable[[FieldSet], FieldSet]
_MAX_RECONCILED: Final = 4096


class VersionedFieldSet(msgspec.Struct, frozen=True, gc=False):
    """A manager's fields in an API version. `applied` distinguishes Apply from Update."""

    fields: FieldSet
    version: str
    applied: bool


type Managers = dict[Hashable, VersionedFieldSet]


class VersionConverter(Protocol):
    """Converts objects to the other versions of their kind."""

    async def convert_to_version(self, obj: Any, version: str) -> tuple[Any, Type] | None:
        """The object as of another version, with that version's type; None where it is not served."""


class Conflicts(Exception):
    """An apply would change other managers' fields, listed as (manager, path) pairs."""

    def __init__(self, conflicts: list[tuple[Hashable, fieldset.Path]]) -> None:
        super().__init__(f"{len(conflicts)} conflicts")
        self.conflicts = conflicts


class _Changes(msgspec.Struct, frozen=True):
    """The fields that a write set and removed."""

    changed: FieldSet
    removed: FieldSet


def _compute_changes(merge_type: Type, old: Any, new: Any, reset_filter: Filter | None) -> _Changes:
    if old is new:
        return _NO_CHANGES
    difference: Difference = merge_type.compare(old, new)
    changed_fields = fieldset.union(difference.added or EMPTY, difference.modified or EMPTY)
    removed_fields = difference.removed or EMPTY
    if reset_filter is not None:
        changed_fields, removed_fields = reset_filter(changed_fields), reset_filter(removed_fields)
    return _Changes(changed_fields, removed_fields)


_NO_CHANGES: Final = _Changes(EMPTY, EMPTY)


class Updater:
    """Tracks field ownership for objects of one type and API version.

    `reset` filters out the fields that a write cannot change. `unowned` fields never get a manager.
    """

    def __init__(
        self,
        merge_type: Type,
        version: str,
        versions: VersionConverter,
        reset: Filter | None = None,
        unowned: FieldSet = EMPTY,
    ) -> None:
        self._merge_type = merge_type
        self._api_version = version
        self._version_converter = versions
        self._reset_filter = reset
        self._unowned_fields = unowned
        # Hashes of sets that are known to fit the schema as they are.
        self._reconciled_hashes: set[int] = set()

    async def update(self, live: Any, new: Any, managers: Managers) -> tuple[Managers, FieldSet]:
        """Returns the managers after an update, and the fields that it set.

        All managers lose the changed fields. The caller assigns them to the updater.
        """
        changes = _compute_changes(self._merge_type, live, new, self._reset_filter)
        managers = await self._reconcile_managers(managers)
        return await self._update_other_managers(live, new, changes, managers, None, True), changes.changed

    async def apply(
        self, live: Any, config: Any, managers: Managers, manager: Hashable, force: bool
    ) -> tuple[Any, Managers]:
        """Applies a configuration and returns the object (`live` itself if unchanged) and its managers.

        Raises: Conflicts, or types.Unfit if the configuration does not match the schema.
        """
        applied_fields = self._merge_type.to_field_set(config, False, True) or EMPTY
        managers = await self._reconcile_managers(managers)
        merged_obj = self._merge_type.merge(live, config)
        if self._reset_filter is not None:
            applied_fields = self._reset_filter(applied_fields)
        owned_fields = fieldset.difference(applied_fields, self._unowned_fields)
        last_entry = managers.get(manager)
        if last_entry is not None and last_entry.fields == owned_fields:
            owned_fields = last_entry.fields
        if last_entry is not None and (
            owned_fields is not last_entry.fields or last_entry.version != self._api_version
        ):
            # Unowned fields such as the name count as applied, so that they and their parents are not pruned.
            all_managers = {**managers, manager: VersionedFieldSet(applied_fields, self._api_version, True)}
            merged_obj = await self._prune_unapplied_fields(merged_obj, all_managers, manager, last_entry)
        managers = {**managers, manager: VersionedFieldSet(owned_fields, self._api_version, True)}
        return merged_obj, await self._update_other_managers(live, merged_obj, None, managers, manager, force)

    # ---- owners

    async def _update_other_managers(
        self,
        live_obj: Any,
        new: Any,
        changes: _Changes | None,
        managers: Managers,
        manager: Hashable,
        force: bool,
    ) -> Managers:
        """Removes the changed fields from all other managers, computing `changes` only if needed."""
        by_version: dict[str, _Changes | None] = {}
        if changes is not None:
            by_version[self._api_version] = changes
        conflicts: list[tuple[Hashable, FieldSet]] = []
        result: Managers = {}
        for name, entry in managers.items():
            if name == manager:
                if entry.fields:
                    result[name] = entry
                continue
            if entry.version not in by_version:
                by_version[entry.version] = await self._changes_in_version(entry.version, live_obj, new)
            version_changes = by_version[entry.version]
            if version_changes is None:
                continue
            remaining_fields = entry.fields
            if version_changes.changed:
                remaining_fields = fieldset.difference(remaining_fields, version_changes.changed)
                if remaining_fields is not entry.fields and not force:
                    conflicts.append((name, fieldset.intersection(entry.fields, version_changes.changed)))
            if version_changes.removed:
                remaining_fields = fieldset.difference(remaining_fields, version_changes.removed)
            if remaining_fields is entry.fields:
                if remaining_fields:
                    result[name] = entry
            elif remaining_fields:
                result[name] = VersionedFieldSet(remaining_fields, entry.version, entry.applied)
        if conflicts:
            raise Conflicts(
                [(name, path) for name, fields in conflicts for path in fieldset.iter_member_paths(fields)]
            )
        return result

    async def _changes_in_version(self, version: str, live_obj: Any, new: Any) -> _Changes | None:
        if version == self._api_version:
            return _compute_changes(self._merge_type, live_obj, new, self._reset_filter)
        old_obj = await self._version_converter.convert_to_version(live_obj, version)
        new_obj = await self._version_converter.convert_to_version(new, version)
        if old_obj is None or new_obj is None:
            return None
        return _compute_changes(old_obj[1], old_obj[0], new_obj[0], self._reset_filter)

    async def _reconcile_managers(self, managers: Mapping[Hashable, VersionedFieldSet]) -> Managers:
        """Adapts field sets to the current schema, and drops the managers of unserved versions."""
        result: Managers = {}
        for name, entry in managers.items():
            if entry.version == self._api_version:
                merge_type = self._merge_type
            else:
                conversion = await self._version_converter.convert_to_version({}, entry.version)
                if conversion is None:
                    continue
                merge_type = conversion[1]
            result[name] = self._reconcile_entry(entry, merge_type)
        return result

    def _reconcile_entry(self, entry: VersionedFieldSet, merge_type: Type) -> VersionedFieldSet:
        cache_key = hash((entry.version, msgspec.json.encode(entry.fields)))
        if cache_key in self._reconciled_hashes:
            return entry
        fields = merge_type.reconcile_field_set(entry.fields)
        if fields is not entry.fields:
            return VersionedFieldSet(fields, entry.version, entry.applied)
        if len(self._reconciled_hashes) >= _MAX_RECONCILED:
            self._reconciled_hashes.clear()
        self._reconciled_hashes.add(cache_key)
        return entry

    # ---- what a configuration no longer states

    async def _prune_unapplied_fields(
        self, merged_obj: Any, managers: Managers, manager: Hashable, last_entry: VersionedFieldSet
    ) -> Any:
        """Removes the fields that the manager no longer applies, unless another manager owns them."""
        if not last_entry.fields:
            return merged_obj
        current_entry = managers[manager]
        if last_entry.version == current_entry.version and (
            last_entry.fields is current_entry.fields
            or not fieldset.difference(last_entry.fields, current_entry.fields)
        ):
            # All previous fields are still applied, so they and their parents stay.
            return merged_obj
        conversion = await self._convert_from_own_version(merged_obj, last_entry.version)
        if conversion is None:
            return merged_obj
        converted_obj, merge_type = conversion
        pruned_obj = merge_type.remove_fields(
            converted_obj, merge_type.ensure_named_fields_are_members(last_entry.fields)
        )
        pruned_obj = await self._add_back_owned_fields(
            converted_obj, pruned_obj, last_entry.version, managers
        )
        # Prune only previously applied fields. Other unowned fields must stay.
        conversion = await self._convert_between_versions(pruned_obj[0], pruned_obj[1], last_entry.version)
        if conversion is None:
            return merged_obj
        pruned_fields = merge_type.ensure_named_fields_are_members(_field_set_of(merge_type, conversion[0]))
        merged_fields = merge_type.ensure_named_fields_are_members(_field_set_of(merge_type, converted_obj))
        removed_fields = fieldset.intersection(
            fieldset.difference(merged_fields, pruned_fields),
            merge_type.ensure_named_fields_are_members(last_entry.fields),
        )
        result = merge_type.remove_fields(converted_obj, removed_fields) if removed_fields else converted_obj
        restored_obj = await self._convert_between_versions(result, last_entry.version, self._api_version)
        return merged_obj if restored_obj is None else restored_obj[0]

    async def _add_back_owned_fields(
        self, merged_obj: Any, pruned_obj: Any, version: str, managers: Managers
    ) -> tuple[Any, str]:
        """Adds owned fields back to a pruned object, and returns it with its version."""
        owned_by_version: dict[str, FieldSet] = {version: EMPTY}
        for entry in managers.values():
            owned_by_version[entry.version] = fieldset.union(
                owned_by_version.get(entry.version, EMPTY), entry.fields
            )
        current_version = version
        for target, fields in owned_by_version.items():
            converted_obj = await self._convert_between_versions(merged_obj, current_version, target)
            converted_pruned = await self._convert_between_versions(pruned_obj, current_version, target)
            if converted_obj is None or converted_pruned is None:
                continue
            current_version, merge_type = target, converted_obj[1]
            merged_obj = converted_obj[0]
            unowned_fields = fieldset.difference(
                merge_type.ensure_named_fields_are_members(_field_set_of(merge_type, merged_obj)),
                fieldset.union(
                    merge_type.ensure_named_fields_are_members(
                        _field_set_of(merge_type, converted_pruned[0])
                    ),
                    merge_type.ensure_named_fields_are_members(fields),
                ),
            )
            pruned_obj = (
                merge_type.remove_fields(merged_obj, unowned_fields) if unowned_fields else merged_obj
            )
        return pruned_obj, current_version

    async def _convert_from_own_version(self, obj: Any, version: str) -> tuple[Any, Type] | None:
        return await self._convert_between_versions(obj, self._api_version, version)

    async def _convert_between_versions(self, obj: Any, source: str, target: str) -> tuple[Any, Type] | None:
        if target == self._api_version and source == target:
            return obj, self._merge_type
        if source == target:
            conversion = await self._version_converter.convert_to_version({}, target)
            return None if conversion is None else (obj, conversion[1])
        return await self._version_converter.convert_to_version(obj, target)


def _field_set_of(merge_type: Type, obj: Any) -> FieldSet:
    return merge_type.to_field_set(obj, False) or EMPTY


class SingleVersionConverter:
    """The `VersionConverter` implementation for kinds with a single version."""

    async def convert_to_version(self, obj: Any, version: str) -> tuple[Any, Type] | None:
        return None
