"""Decodes, encodes and validates the entries of ``metadata.managedFields``.

An unchanged entry keeps its original dict.

Source: k8s.io/apimachinery/pkg/util/managedfields/internal/{managedfields,capmanagers}.go,
pkg/apis/meta/v1/validation, k8s.io/apiserver/pkg/endpoints/handlers/fieldmanager/{admission,equality}.go.
"""

from collections.abc import Hashable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.api.structured import fieldset
from control_plane.api.structured.update import Managers, VersionedFieldSet

MAX_UPDATE_MANAGERS: Final = 10
MAX_MANAGER_LENGTH: Final = 128
MAX_SUBRESOURCE_LENGTH: Final = 256
ANCIENT_CHANGES_MANAGER: Final = "ancient-changes"
INVALID_AFTER_ADMISSION: Final = (
    ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated "
    "mutating admission controller; please fix your requests: {}"
)


class ManagerIdentity(NamedTuple):
    """Identifies a field manager. The API version is ignored for Apply operations."""

    manager: str
    operation: str
    api_version: str
    subresource: str


class ManagedFields(msgspec.Struct):
    """Decoded managed fields. ``entries`` holds the encoded entries that are still valid."""

    owners: Managers
    times: dict[Hashable, str]
    entries: dict[Hashable, Object]


class InvalidManagedFields(ValueError):
    """The managed fields are malformed. The message is upstream's."""


# ---- wire form


def decode(entries: list[Object], *, trusted: bool) -> ManagedFields:
    """Decodes managed fields. ``trusted`` entries come from the store and are already canonical.

    Raises: Undecodable.
    """
    owners: Managers = {}
    timestamps: dict[Hashable, str] = {}
    by_identity: dict[Hashable, Object] = {}
    for index, entry in enumerate(entries):
        operation, version = entry.get("operation") or "", entry.get("apiVersion") or ""
        if not trusted:
            _check_entry(index, entry, operation, version)
        is_apply = operation == "Apply"
        identity = ManagerIdentity(
            entry.get("manager") or "", operation, "" if is_apply else version, entry.get("subresource") or ""
        )
        fields = entry.get("fieldsV1") or fieldset.EMPTY
        if not trusted:
            try:
                parsed_fields = fieldset.parse(fields)
            except fieldset.InvalidFields as error:
                raise InvalidManagedFields(f"error decoding set: {error}") from error
            if parsed_fields == fields:
                by_identity[identity] = entry
            fields = parsed_fields
        else:
            by_identity[identity] = entry
        owners[identity] = VersionedFieldSet(fields, version, is_apply)
        if timestamp := entry.get("time"):
            timestamps[identity] = timestamp
    return ManagedFields(owners, timestamps, by_identity)


def _check_entry(index: int, entry: Mapping[str, Any], operation: str, version: str) -> None:
    if operation not in ("Apply", "Update"):
        raise InvalidManagedFields("operation must be `Apply` or `Update`")
    if not version:
        raise InvalidManagedFields("apiVersion must not be empty")
    fields_type = entry.get("fieldsType") or ""
    if not fields_type:
        raise InvalidManagedFields(f"missing fieldsType in managed fields entry {index}")
    if fields_type != "FieldsV1":
        raise InvalidManagedFields(f'invalid fieldsType "{fields_type}" in managed fields entry {index}')


def encode(managed: ManagedFields) -> list[Object]:
    """In upstream's order: by operation, time, manager, version and subresource."""
    entries = [_encode_entry(managed, identity, ownership) for identity, ownership in managed.owners.items()]
    if len(entries) > 1:
        entries.sort(key=_entry_sort_key)
    return entries


def _entry_sort_key(entry: Object) -> tuple[str, str, str, str, str]:
    return (
        entry["operation"],
        entry.get("time", ""),
        entry.get("manager", ""),
        entry["apiVersion"],
        entry.get("subresource", ""),
    )


def _encode_entry(managed_fields: ManagedFields, identity: Hashable, ownership: VersionedFieldSet) -> Object:
    assert isinstance(identity, ManagerIdentity)
    cached_entry = managed_fields.entries.get(identity)
    timestamp = managed_fields.times.get(identity)
    if (
        cached_entry is not None
        and cached_entry.get("fieldsV1") is ownership.fields
        and cached_entry.get("time") == timestamp
        and cached_entry.get("apiVersion") == ownership.version
    ):
        return cached_entry
    # Only the sets of stored entries share nodes with their entry.
    stored_fields = (cached_entry or {}).get("fieldsV1") or fieldset.EMPTY
    entry: Object = {
        "manager": identity.manager,
        "operation": identity.operation,
        "apiVersion": ownership.version,
        "time": timestamp,
        "fieldsType": "FieldsV1",
        "fieldsV1": fieldset.in_canonical_order(ownership.fields, stored_fields),
        "subresource": identity.subresource,
    }
    for field in ("manager", "time", "subresource"):
        if not entry[field]:
            del entry[field]
    return entry


def validate(entries: object, path: str = "metadata.managedFields") -> list[errors.FieldError]:
    """Validates the managed fields in ObjectMeta."""
    field_errors: list[errors.FieldError] = []
    for index, entry in enumerate(entries if isinstance(entries, list) else ()):
        field_path = f"{path}[{index}]"
        operation = entry.get("operation") or ""
        if not operation:
            field_errors.append(errors.field_required(f"{field_path}.operation", "must not be empty"))
        elif operation not in ("Apply", "Update"):
            field_errors.append(
                errors.field_not_supported(f"{field_path}.operation", operation, ("Apply", "Update"))
            )
        fields_type = entry.get("fieldsType") or ""
        if fields_type and fields_type != "FieldsV1":
            field_errors.append(
                errors.field_invalid(f"{field_path}.fieldsType", fields_type, "must be `FieldsV1`")
            )
        field_errors += validate_manager_name(entry.get("manager") or "", f"{field_path}.manager")
        if len((entry.get("subresource") or "").encode()) > MAX_SUBRESOURCE_LENGTH:
            field_errors.append(errors.field_too_long(f"{field_path}.subresource", MAX_SUBRESOURCE_LENGTH))
    return field_errors


def validate_manager_name(manager: str, path: str) -> list[errors.FieldError]:
    """Validates a field manager's name."""
    field_errors: list[errors.FieldError] = []
    if len(manager.encode()) > MAX_MANAGER_LENGTH:
        field_errors.append(errors.field_too_long(path, MAX_MANAGER_LENGTH))
    if manager.isprintable():
        return field_errors
    offset = 0
    for character in manager:
        if not character.isprintable():
            detail = f"invalid character U+{ord(character):04X} (at position {offset})"
            field_errors.append(errors.field_invalid(path, manager, detail))
        offset += len(character.encode())
    return field_errors


def set_managed_fields(metadata: Object, entries: list[Object]) -> None:
    if entries:
        metadata["managedFields"] = entries
    else:
        metadata.pop("managedFields", None)


def cap_update_managers(managed: ManagedFields) -> None:
    """Limits Update managers to ten by merging the oldest ones of each version.

    Source: capmanagers.go.
    """
    update_managers = [identity for identity, ownership in managed.owners.items() if not ownership.applied]
    excess_count = len(update_managers) - MAX_UPDATE_MANAGERS
    if excess_count <= 0:
        return
    timestamps = managed.times
    update_managers.sort(key=lambda identity: (timestamps.get(identity, ""), str(identity)))
    first_by_version: dict[str, Hashable] = {}
    for identity in update_managers:
        if excess_count <= 0:
            return
        ownership = managed.owners[identity]
        bucket = ManagerIdentity(ANCIENT_CHANGES_MANAGER, "Update", ownership.version, "")
        if ownership.version not in first_by_version:
            first_by_version[ownership.version] = identity
            continue
        if bucket not in managed.owners:
            managed.owners[bucket] = managed.owners.pop(first_by_version[ownership.version])
        if identity == bucket:
            continue
        merged_fields = fieldset.union(ownership.fields, managed.owners[bucket].fields)
        managed.owners[bucket] = VersionedFieldSet(merged_fields, ownership.version, ownership.applied)
        del managed.owners[identity]
        excess_count -= 1
        if identity in timestamps:
            timestamps[bucket] = timestamps[identity]


# ---- around the write


def revert_timestamp_only_changes(new: Object, old: Object) -> None:
    """Reverts the timestamps if they are the only change of a write.

    Source: handlers/fieldmanager/equality.go (IgnoreManagedFieldsTimestampsTransformer).
    """
    entries, old_entries = new["metadata"].get("managedFields"), old["metadata"].get("managedFields")
    if not entries or not old_entries or entries is old_entries or len(entries) != len(old_entries):
        return
    for entry, old_entry in zip(entries, old_entries, strict=True):
        if entry is old_entry:
            continue
        if {**entry, "time": None} != {**old_entry, "time": None}:
            return
    metadata = {**new["metadata"], "managedFields": old_entries}
    if metadata == old["metadata"] and all(
        new.get(name) == old.get(name) for name in (*new, *old) if name != "metadata"
    ):
        new["metadata"] = metadata


def restore_if_invalid_after_admission(obj: Object, before: list[Object] | None, warnings: list[str]) -> None:
    """Restores the managed fields if mutating admission made them invalid."""
    metadata = obj.get("metadata")
    if not isinstance(metadata, dict):
        return
    entries = metadata.get("managedFields")
    if entries is before or entries is None or entries == before:
        return
    problem = _first_validation_error(entries)
    if not problem:
        return
    set_managed_fields(metadata, before or [])
    warnings.append(INVALID_AFTER_ADMISSION.format(problem))


def _first_validation_error(entries: object) -> str:
    if not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
        return "managedFields must be a list of objects"
    try:
        decode(entries, trusted=False)
    except InvalidManagedFields as error:
        return str(error)
    field_errors = validate(entries)
    return str(field_errors[0]) if field_errors else ""
