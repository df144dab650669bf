"""Decodes, encodes and validates the entries of ``metadata.managedFields``.

An unchanged entry keeps its original dict.

Source: k8s.io/apimachinery/pkg/util/managedfields/internal/{managedfields,capmanagers}.go,
pkg/apis/meta/v1/validation, k8s.io/apiserver/pkg/endpoints/handlers/fieldmanager/{admission,equality}.go.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.api.structured import fieldset
from control_plane.api.structured.update import Managers, Owned

MAX_UPDATE_MANAGERS: Final = 10
MAX_MANAGER_LENGTH: Final = 128
MAX_SUBRESOURCE_LENGTH: Final = 256
ANCIENT: Final = "ancient-changes"
INVALID_AFTER_ADMISSION: Final = (
    ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated "
    "mutating admission controller; please fix your requests: {}"
)


class Identity(NamedTuple):
    """Identifies a field manager. The API version is ignored for Apply operations."""

    manager: str
    operation: str
    api_version: str
    subresource: str


class Managed(msgspec.Struct):
    """Decoded managed fields. ``entries`` holds the encoded entries that are still valid."""

    owners: Managers
    times: dict[Hashable, str]
    entries: dict[Hashable, Object]


class Undecodable(ValueError):
    """The managed fields are malformed. The message is upstream's."""


# ---- wire form


def decode(entries: list[Object], *, trusted: bool) -> Managed:
    """Decodes managed fields. ``trusted`` entries come from the store and are already canonical.

    Raises: Undecodable.
    """
    owners: Managers = {}
    times: dict[Hashable, str] = {}
    known: dict[Hashable, Object] = {}
    for index, entry in enumerate(entries):
        operation, version = entry.get("operation") or "", entry.get("apiVersion") or ""
        if not trusted:
            _check_entry(index, entry, operation, version)
        applied = operation == "Apply"
        identity = Identity(
            entry.get("manager") or "", operation, "" if applied else version, entry.get("subresource") or ""
        )
        fields = entry.get("fieldsV1") or fieldset.EMPTY
        if not trusted:
            try:
                parsed = fieldset.parse(fields)
            except fieldset.InvalidFields as error:
                raise Undecodable(f"error decoding set: {error}") from error
            if parsed == fields:
                known[identity] = entry
            fields = parsed
        else:
            known[identity] = entry
        owners[identity] = Owned(fields, version, applied)
        if time := entry.get("time"):
            times[identity] = time
    return Managed(owners, times, known)


def _check_entry(index: int, entry: Mapping[str, Any], operation: str, version: str) -> None:
    if operation not in ("Apply", "Update"):
        raise Undecodable("operation must be `Apply` or `Update`")
    if not version:
        raise Undecodable("apiVersion must not be empty")
    kind = entry.get("fieldsType") or ""
    if not kind:
        raise Undecodable(f"missing fieldsType in managed fields entry {index}")
    if kind != "FieldsV1":
        raise Undecodable(f'invalid fieldsType "{kind}" in managed fields entry {index}')


def encode(managed: Managed) -> list[Object]:
    """In upstream's order: by operation, time, manager, version and subresource."""
    entries = [_encode_entry(managed, identity, owned) for identity, owned in managed.owners.items()]
    if len(entries) > 1:
        entries.sort(key=_order)
    return entries


def _order(entry: Object) -> tuple[str, str, str, str, str]:
    return (
        entry["operation"],
        entry.get("time", ""),
        entry.get("manager", ""),
        entry["apiVersion"],
        entry.get("subresource", ""),
    )


def _encode_entry(managed: Managed, identity: Hashable, owned: Owned) -> Object:
    assert isinstance(identity, Identity)
    known = managed.entries.get(identity)
    time = managed.times.get(identity)
    if (
        known is not None
        and known.get("fieldsV1") is owned.fields
        and known.get("time") == time
        and known.get("apiVersion") == owned.version
    ):
        return known
    entry: Object = {
        "manager": identity.manager,
        "operation": identity.operation,
        "apiVersion": owned.version,
        "time": time,
        "fieldsType": "FieldsV1",
        "fieldsV1": fieldset.ordered(owned.fields),
        "subresource": identity.subresource,
    }
    for field in ("manager", "time", "subresource"):
        if not entry[field]:
            del entry[field]
    return entry


def validate(entries: object, path: str = "metadata.managedFields") -> list[errors.FieldError]:
    """Validates the managed fields in ObjectMeta."""
    found: list[errors.FieldError] = []
    for index, entry in enumerate(entries if isinstance(entries, list) else ()):
        at = f"{path}[{index}]"
        operation = entry.get("operation") or ""
        if not operation:
            found.append(errors.field_required(f"{at}.operation", "must not be empty"))
        elif operation not in ("Apply", "Update"):
            found.append(errors.field_not_supported(f"{at}.operation", operation, ("Apply", "Update")))
        kind = entry.get("fieldsType") or ""
        if kind and kind != "FieldsV1":
            found.append(errors.field_invalid(f"{at}.fieldsType", kind, "must be `FieldsV1`"))
        found += manager_errors(entry.get("manager") or "", f"{at}.manager")
        if len((entry.get("subresource") or "").encode()) > MAX_SUBRESOURCE_LENGTH:
            found.append(errors.field_too_long(f"{at}.subresource", MAX_SUBRESOURCE_LENGTH))
    return found


def manager_errors(manager: str, path: str) -> list[errors.FieldError]:
    """Validates a field manager's name."""
    found: list[errors.FieldError] = []
    if len(manager.encode()) > MAX_MANAGER_LENGTH:
        found.append(errors.field_too_long(path, MAX_MANAGER_LENGTH))
    if manager.isprintable():
        return found
    place = 0
    for character in manager:
        if not character.isprintable():
            detail = f"invalid character U+{ord(character):04X} (at position {place})"
            found.append(errors.field_invalid(path, manager, detail))
        place += len(character.encode())
    return found


def put(metadata: Object, entries: list[Object]) -> None:
    if entries:
        metadata["managedFields"] = entries
    else:
        metadata.pop("managedFields", None)


def cap(managed: Managed) -> None:
    """Limits Update managers to ten by merging the oldest ones of each version.

    Source: capmanagers.go.
    """
    updating = [identity for identity, owned in managed.owners.items() if not owned.applied]
    excess = len(updating) - MAX_UPDATE_MANAGERS
    if excess <= 0:
        return
    times = managed.times
    updating.sort(key=lambda identity: (times.get(identity, ""), str(identity)))
    first: dict[str, Hashable] = {}
    for identity in updating:
        if excess <= 0:
            return
        owned = managed.owners[identity]
        bucket = Identity(ANCIENT, "Update", owned.version, "")
        if owned.version not in first:
            first[owned.version] = identity
            continue
        if bucket not in managed.owners:
            managed.owners[bucket] = managed.owners.pop(first[owned.version])
        if identity == bucket:
            continue
        merged = fieldset.union(owned.fields, managed.owners[bucket].fields)
        managed.owners[bucket] = Owned(merged, owned.version, owned.applied)
        del managed.owners[identity]
        excess -= 1
        if identity in times:
            times[bucket] = times[identity]


# ---- around the write


def revert_times(new: Object, old: Object) -> None:
    """Reverts the timestamps if they are the only change of a write.

    Source: handlers/fieldmanager/equality.go (IgnoreManagedFieldsTimestampsTransformer).
    """
    entries, before = new["metadata"].get("managedFields"), old["metadata"].get("managedFields")
    if not entries or not before or entries is before or len(entries) != len(before):
        return
    for entry, known in zip(entries, before, strict=True):
        if entry is known:
            continue
        if {**entry, "time": None} != {**known, "time": None}:
            return
    metadata = {**new["metadata"], "managedFields": before}
    if metadata == old["metadata"] and all(
        new.get(name) == old.get(name) for name in (*new, *old) if name != "metadata"
    ):
        new["metadata"] = metadata


def after_admission(obj: Object, before: list[Object] | None, warnings: list[str]) -> None:
    """Restores the managed fields if mutating admission made them invalid."""
    metadata = obj.get("metadata")
    if not isinstance(metadata, dict):
        return
    entries = metadata.get("managedFields")
    if entries is before or entries is None:
        return
    problem = _unreadable(entries)
    if not problem:
        return
    put(metadata, before or [])
    warnings.append(INVALID_AFTER_ADMISSION.format(problem))


def _unreadable(entries: object) -> str:
    if not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
        return "managedFields must be a list of objects"
    try:
        decode(entries, trusted=False)
    except Undecodable as error:
        return str(error)
    found = validate(entries)
    return str(found[0]) if found else ""
