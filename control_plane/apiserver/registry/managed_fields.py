"""Tracks field ownership in ``metadata.managedFields`` and implements server-side apply.

An update compares the objects, moves the changed fields to the writer, keeps at most ten Update managers and
sorts the entries. Unchanged entries keep their original dict, and a no-op write keeps the timestamps too.

Source: k8s.io/apimachinery/pkg/util/managedfields/internal (all of it),
k8s.io/apiserver/pkg/endpoints/handlers/fieldmanager.
"""

import logging
from collections.abc import Callable, Hashable
from functools import cached_property
from typing import Final

import msgspec

from control_plane.api import codec, errors, limits, memo, meta, scheme
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.api.structured import fieldset, types
from control_plane.api.structured.fieldset import FieldSet
from control_plane.api.structured.update import (
    Conflicts,
    Managers,
    Updater,
    VersionConverter,
    VersionedFieldSet,
)
from control_plane.apiserver.registry import managed_entries, reset_fields
from control_plane.apiserver.registry.interface import Registry
from control_plane.lib.clock import Clock

_LOG = logging.getLogger(__name__)

BEFORE_FIRST_APPLY: Final = "before-first-apply"
LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
_MAX_ANNOTATIONS_BYTES: Final = 256 * 1024
_KUBECTL: Final = "kubectl"
#: Fields of metadata that nobody owns.
_UNOWNED_FIELDS: Final = frozenset(
    (
        "name",
        "namespace",
        "creationTimestamp",
        "selfLink",
        "uid",
        "clusterName",
        "generation",
        "managedFields",
        "resourceVersion",
    )
)
_EMPTY: Final[Object] = {}
#: The baseline for a new object, so that no manager owns ``metadata`` itself.
_EMPTY_OBJECT: Final[Object] = {"metadata": {}}


@memo.bounded_cache(1024)
def manager_name(field_manager: str, user_agent: str) -> str:
    """Returns the ``fieldManager`` option, or else the user agent up to its first slash."""
    if field_manager:
        return field_manager
    prefix = user_agent[: limits.PARSED_HEADER_BYTES].partition("/")[0]
    printable_prefix = "".join(character for character in prefix if character.isprintable())
    text = printable_prefix.encode()[: managed_entries.MAX_MANAGER_LENGTH]
    return text.decode(errors="ignore")


# ---- the field manager


class FieldManager:
    """Managed fields of one resource or subresource in one version."""

    def __init__(
        self,
        kind: GroupVersionKind,
        type_factory: Callable[[], types.Type],
        versions: VersionConverter,
        clock: Clock,
        *,
        group: str = "",
        resource: str = "",
        subresource: str = "",
        has_status: bool = False,
    ) -> None:
        self.kind = kind
        self.subresource = subresource
        self._api_version = kind.api_version
        self._type_factory = type_factory
        self._version_converter = versions
        self._reset_filter = reset_fields.reset_fields_filter(group, resource, subresource, has_status)
        self._clock = clock

    @cached_property
    def _merge_type(self) -> types.Type:
        """The merge type, built on demand because it is large and reads do not need it."""
        return self._type_factory()

    @cached_property
    def _updater(self) -> Updater:
        return Updater(
            self._merge_type, self._api_version, self._version_converter, self._reset_filter, _STRIPPED_FIELDS
        )

    def _manager_identity(self, manager: str, operation: str) -> managed_entries.ManagerIdentity:
        version = self._api_version if operation == "Update" else ""
        return managed_entries.ManagerIdentity(manager or "unknown", operation, version, self.subresource)

    # -- updates

    def _now_timestamp(self) -> str:
        return meta.format_time(self._clock.now())

    async def update(self, live: Object | None, new: Object, manager: str) -> None:
        """Sets the managed fields of ``new`` (whose metadata is changed in place), which replaces ``live``
        (None: it is created)."""
        metadata = new.get("metadata")
        if not isinstance(metadata, dict):
            return
        managed_fields, entries = self._initial_managed_fields(live, metadata)
        if not managed_fields.owners and live is not None:
            # Only an apply starts tracking an untracked object.
            metadata.pop("managedFields", None)
            return
        # A conversion webhook needs whole objects, with their apiVersion, kind and name.
        needs_conversion = any(owner.version != self._api_version for owner in managed_fields.owners.values())
        strip = without_managed_fields if needs_conversion else _without_unowned_fields
        old_obj = _EMPTY_OBJECT if live is None else strip(live)
        # A custom resource may not match its schema. Validation reports that later.
        try:
            owners, changed_fields = await self._updater.update(old_obj, strip(new), managed_fields.owners)
            if needs_conversion:
                changed_fields = fieldset.difference(changed_fields, _STRIPPED_FIELDS)
        except types.BadElement:
            # A list item without its key cannot be owned, so ownership stays unchanged.
            owners, changed_fields = managed_fields.owners, fieldset.EMPTY
        except (RecursionError, errors.StatusError) as error:
            # As upstream does, keep the stored managed fields rather than fail the write.
            reason = "it is nested too deeply" if isinstance(error, RecursionError) else error
            _LOG.warning("managed fields of %s are not updated: %s", meta.name_of(new), reason)
            if live is not None and live["metadata"].get("managedFields"):
                metadata["managedFields"] = live["metadata"]["managedFields"]
            else:
                metadata.pop("managedFields", None)
            return
        if not changed_fields and owners == managed_fields.owners:
            if entries:
                metadata["managedFields"] = entries
            else:
                metadata.pop("managedFields", None)
            return
        managed_fields.owners = owners
        if changed_fields:
            identity = self._manager_identity(manager, "Update")
            previous_ownership = owners.get(identity)
            # The larger set goes first, so that its unchanged parts are not traversed.
            fields = (
                changed_fields
                if previous_ownership is None
                else fieldset.union(previous_ownership.fields, changed_fields)
            )
            owners[identity] = VersionedFieldSet(fields, self._api_version, False)
            managed_fields.times[identity] = self._now_timestamp()
        managed_entries.cap_update_managers(managed_fields)
        managed_entries.set_managed_fields(metadata, managed_entries.encode(managed_fields))

    def _initial_managed_fields(
        self, live_obj: Object | None, metadata: Object
    ) -> tuple[managed_entries.ManagedFields, list[Object]]:
        """Returns the client's managed fields if it sent valid ones, otherwise the live object's.

        A subresource's are always the live object's; one empty entry resets them.
        """
        live_entries: list[Object] = (
            (live_obj["metadata"].get("managedFields") or []) if live_obj is not None else []
        )
        client_entries = metadata.get("managedFields")
        if not self.subresource and client_entries and client_entries != live_entries:
            if client_entries == [{}]:
                return managed_entries.ManagedFields({}, {}, {}), []
            try:
                managed_fields = managed_entries.decode(client_entries, trusted=False)
            except managed_entries.InvalidManagedFields:
                pass
            else:
                if managed_fields.owners:
                    return managed_fields, managed_entries.encode(managed_fields)
        try:
            return managed_entries.decode(live_entries, trusted=True), live_entries
        except managed_entries.InvalidManagedFields, AttributeError:
            return managed_entries.ManagedFields({}, {}, {}), []

    # -- apply

    async def apply(
        self, live: Object | None, config: Object, manager: str, force: bool
    ) -> tuple[Object, list[Object]]:
        """Applies a configuration to ``live``, and returns the object and its managed fields separately.

        ``live`` is None on creation. The inputs are not modified, but the result shares data with them.

        Raises: StatusError 400 for a wrong kind or a schema mismatch, or 409 for ownership conflicts.
        """
        self._check_apply_configuration(config)
        metadata = live.get("metadata") or _EMPTY if live is not None else _EMPTY
        managed_fields = managed_entries.decode(metadata.get("managedFields") or [], trusted=True)
        if live is None:
            old_obj: Object = {"kind": self.kind.kind, "apiVersion": self._api_version, "metadata": {}}
        else:
            old_obj = without_managed_fields(live)
            if not managed_fields.owners:
                await self._assign_before_first_apply_owner(live, managed_fields)
        identity = self._manager_identity(manager, "Apply")
        try:
            merged_obj, owners = await self._apply_configuration(
                old_obj, config, managed_fields, identity, force
            )
        except Conflicts as conflicts:
            if manager != _KUBECTL:
                raise _conflict_error(conflicts) from conflicts
            remaining_conflicts = self._without_last_applied_conflicts(old_obj, conflicts)
            if remaining_conflicts.conflicts:
                raise _conflict_error(remaining_conflicts) from conflicts
            merged_obj, owners = await self._apply_configuration(
                old_obj, config, managed_fields, identity, True
            )
        has_changed = merged_obj is not old_obj and (
            merged_obj != old_obj or not types.is_json_equal(merged_obj, old_obj)
        )
        managed_fields.owners = owners
        if has_changed:
            managed_fields.times[identity] = self._now_timestamp()
        result = dict(merged_obj)
        result["metadata"] = dict(result.get("metadata") or {})
        if manager == _KUBECTL and _last_applied_annotation(result):
            _set_last_applied(result["metadata"], config)
        return result, managed_entries.encode(managed_fields)

    def _check_apply_configuration(self, config: Object) -> None:
        config_kind = meta.gvk_of(config)
        if config_kind != self.kind:
            kind_text = f"{config_kind.group}/{config_kind.version}, Kind={config_kind.kind}"
            raise errors.bad_request(f"invalid object type: {kind_text}")
        metadata = config.get("metadata")
        if isinstance(metadata, dict) and metadata.get("managedFields") is not None:
            raise errors.bad_request("metadata.managedFields must be nil")

    def _schema_error(self, config: Object) -> errors.StatusError:
        """Builds upstream's error for a configuration that does not match the schema."""
        problems: list[str] = []
        self._merge_type.check(config, "", problems)
        metadata = config.get("metadata")
        metadata = metadata if isinstance(metadata, dict) else {}
        name = f"{metadata.get('namespace') or ''}/{metadata.get('name') or ''}"
        gvk_text = f"{self.kind.group}/{self.kind.version}, Kind={self.kind.kind}"
        text = (
            f"failed to create typed patch object ({name}; {gvk_text}): {types.TypeMismatchError(problems)}"
        )
        return errors.StatusError(500, "", text)

    async def _apply_configuration(
        self,
        old_obj: Object,
        config: Object,
        managed_fields: managed_entries.ManagedFields,
        identity: managed_entries.ManagerIdentity,
        force: bool,
    ) -> tuple[Object, Managers]:
        try:
            try:
                return await self._updater.apply(old_obj, config, managed_fields.owners, identity, force)
            except types.SchemaMismatchError as error:
                raise self._schema_error(config) from error
        except RecursionError as error:
            raise errors.bad_request("json: exceeded max depth") from error

    async def _assign_before_first_apply_owner(
        self, live_obj: Object, managed_fields: managed_entries.ManagedFields
    ) -> None:
        """Assigns the existing fields to the ``before-first-apply`` manager."""
        _, fields = await self._updater.update(_EMPTY_OBJECT, _without_unowned_fields(live_obj), {})
        if fields:
            identity = self._manager_identity(BEFORE_FIRST_APPLY, "Update")
            managed_fields.owners[identity] = VersionedFieldSet(fields, self._api_version, False)
            managed_fields.times[identity] = self._now_timestamp()

    # -- client-side apply

    def _without_last_applied_conflicts(self, live_obj: Object, conflicts: Conflicts) -> Conflicts:
        """Drops the conflicts on fields that are unchanged since the last client-side apply."""
        allowed_fields = self._last_applied_fields(live_obj)
        if not allowed_fields:
            return conflicts
        return Conflicts(
            [
                (owner, path)
                for owner, path in conflicts.conflicts
                if not fieldset.has_path(allowed_fields, path)
            ]
        )

    def _last_applied_fields(self, live_obj: Object) -> FieldSet:
        text = _last_applied_annotation(live_obj)
        if not text:
            return fieldset.EMPTY
        try:
            last_applied = msgspec.json.decode(text)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            return fieldset.EMPTY
        problems: list[str] = []
        self._merge_type.check(last_applied, "", problems)
        if problems or last_applied.get("apiVersion") != self._api_version:
            return fieldset.EMPTY
        fields = self._merge_type.to_field_set(last_applied, False) or fieldset.EMPTY
        difference = self._merge_type.compare(last_applied, live_obj)
        for changed_fields in difference:
            if changed_fields:
                fields = fieldset.difference(fields, changed_fields)
        return fields


def field_manager_for(
    registry: Registry, resource: scheme.Resource, subresource: str, clock: Clock
) -> FieldManager:
    """Builds the field manager for a registry."""

    def get_merge_type() -> types.Type:
        field_type = registry.field_type
        assert field_type is not None, f"{registry.kind} has no schema"
        return field_type

    return FieldManager(
        registry.kind,
        get_merge_type,
        registry,
        clock,
        group=resource.group,
        resource=resource.resource,
        subresource=subresource,
        has_status=resource.subresource("status") is not None,
    )


_STRIPPED_FIELDS: Final[FieldSet] = {
    "f:apiVersion": fieldset.LEAF,
    "f:kind": fieldset.LEAF,
    "f:metadata": {".": fieldset.LEAF, **{f"f:{name}": fieldset.LEAF for name in sorted(_UNOWNED_FIELDS)}},
}


def without_managed_fields(obj: Object) -> Object:
    """Returns a copy without managed fields, or the object itself if it has none."""
    metadata = obj.get("metadata") or _EMPTY
    if "managedFields" not in metadata:
        return obj
    return {**obj, "metadata": {name: value for name, value in metadata.items() if name != "managedFields"}}


def _without_unowned_fields(obj: Object) -> Object:
    """Returns the object without the fields that cannot be owned."""
    metadata = obj.get("metadata") or _EMPTY
    ownable_fields = {name: value for name, value in obj.items() if name not in ("kind", "apiVersion")}
    ownable_fields["metadata"] = {
        name: value for name, value in metadata.items() if name not in _UNOWNED_FIELDS
    }
    return ownable_fields


def _last_applied_annotation(obj: Object) -> str:
    metadata = obj.get("metadata") or _EMPTY
    return str((metadata.get("annotations") or _EMPTY).get(LAST_APPLIED) or "")


def _set_last_applied(metadata: Object, config: Object) -> None:
    """Keeps the last-applied-configuration annotation in sync with kubectl's server-side apply."""
    config_copy = dict(config)
    config_metadata = dict(config_copy.get("metadata") or {})
    annotations = config_metadata.pop("annotations", None)
    if isinstance(annotations, dict) and None not in annotations.values():
        config_metadata["annotations"] = {
            name: text for name, text in annotations.items() if name != LAST_APPLIED
        }
    config_copy["metadata"] = config_metadata
    text = fieldset.json_text(config_copy, ordered=True) + "\n"
    new_annotations = {name: value or "" for name, value in metadata["annotations"].items()} | {
        LAST_APPLIED: text
    }
    if (
        sum(len(name.encode()) + len(value.encode()) for name, value in new_annotations.items())
        > _MAX_ANNOTATIONS_BYTES
    ):
        del new_annotations[LAST_APPLIED]
    metadata["annotations"] = new_annotations


# ---- conflicts


def _conflict_error(conflicts: Conflicts) -> errors.StatusError:
    """Builds the 409 error for apply conflicts.

    Source: conflict.go.
    """
    sorted_conflicts = sorted(conflicts.conflicts, key=lambda conflict: _manager_identifier(conflict[0]))[
        : limits.REPORTED_ERRORS
    ]
    pairs = [(_format_manager(owner), path) for owner, path in sorted_conflicts]
    causes = [
        {
            "reason": "FieldManagerConflict",
            "message": f"conflict with {manager}",
            "field": fieldset.format_path(path),
        }
        for manager, path in pairs
    ]
    if len(pairs) == 1:
        manager, path = pairs[0]
        text = f"Apply failed with 1 conflict: conflict with {manager}: {fieldset.format_path(path)}"
    else:
        lines: list[str] = []
        previous_manager = ""
        for manager, path in pairs:
            if manager != previous_manager:
                lines.append(f"conflicts with {manager}:")
                previous_manager = manager
            lines.append(f"- {fieldset.format_path(path)}")
        text = f"Apply failed with {len(conflicts.conflicts)} conflicts: " + "\n".join(lines)
    return errors.StatusError(409, "Conflict", text, {"causes": causes})


def _manager_identifier(identity: Hashable) -> str:
    """Returns upstream's identifier and sort key for a manager."""
    assert isinstance(identity, managed_entries.ManagerIdentity)
    fields = zip(("manager", "operation", "apiVersion", "subresource"), identity, strict=True)
    return codec.encode({name: value for name, value in fields if value}).decode()


def _format_manager(identity: Hashable) -> str:
    assert isinstance(identity, managed_entries.ManagerIdentity)
    text = f'"{identity.manager}"'
    if identity.subresource:
        text += f' with subresource "{identity.subresource}"'
    return f"{text} using {identity.api_version}" if identity.operation == "Update" else text


def preserve_managed_fields_reset(client_entries: object, decoded: Object) -> None:
    """An empty list resets the managed fields too. Decoding drops it, so it becomes one empty entry."""
    metadata = client_entries.get("metadata") if isinstance(client_entries, dict) else None
    if isinstance(metadata, dict) and metadata.get("managedFields") == []:
        decoded.setdefault("metadata", {})["managedFields"] = [{}]
