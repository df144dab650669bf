"""The generic registry, which implements create, update and delete on top of a ``Store``.

A ``Strategy`` supplies the resource-specific rules, and a ``Lifecycle`` handles side effects such as Service
IP allocation. Objects are in the storage version, and ``converted`` serves the other versions.

Source: k8s.io/apiserver/pkg/registry/generic/registry/store.go, pkg/registry/rest.
"""

import asyncio
import builtins
import contextlib
from collections.abc import Awaitable, Callable
from typing import Protocol

from control_plane.api import errors, meta, scheme
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.api.structured import types
from control_plane.apiserver import offloading
from control_plane.apiserver.registry import (
    deletion,
    generated_names,
    managed_entries,
    selection,
    write_validation,
)
from control_plane.apiserver.registry.interface import (
    DeleteOptions,
    ListOptions,
    ListResult,
    Reply,
    UpdateTransform,
    Validating,
)
from control_plane.apiserver.registry.strategy import Strategy, validate_path_segment_name
from control_plane.apiserver.registry.validation import objectmeta
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import (
    BackendUnavailable,
    Entry,
    GuardFailed,
    KeyExists,
    NotFound,
    Store,
)
from control_plane.lib.clock import Clock

_DELETE_WORKERS = 32
#: How often a write is admitted again because a recount has released its quota reservation.
_MAX_READMISSIONS = 4
_VERSION_DIGITS = 20  # The digits of a 64-bit integer.
_RESOURCE_VERSION_ON_CREATE = "resourceVersion should not be set on objects to be created"
_RESERVATION_LOST = "the quota was recalculated before the object was stored; please try again"

#: Called once with whether the write happened.
type Finish = Callable[[bool], Awaitable[None]]

#: After these, the object may be stored. Its cluster IPs and node ports are left to the repair loop.
_UNKNOWN_OUTCOME = (BackendUnavailable, asyncio.CancelledError)


class Lifecycle(Protocol):
    """Hooks around writes that allocate and release resources outside the object."""

    async def begin_create(self, context: RequestContext, obj: Object) -> Finish: ...

    async def begin_update(self, context: RequestContext, new: Object, old: Object) -> Finish: ...

    async def after_delete(self, obj: Object) -> None: ...


class _RemoveInsteadOfUpdate(Exception):
    """Aborts an update because the object must be removed instead."""

    def __init__(self, obj: Object, revision: int) -> None:
        super().__init__()
        self.object = obj
        self.revision = revision


class _ChangedBeforeRemoval(Exception):
    """The object changed before it could be removed."""


class _MarkInsteadOfRemove(Exception):
    """Aborts a removal because the object must be marked as terminating instead."""


class GenericRegistry(write_validation.ValidatingRegistry):
    """Implements all verbs for one stored resource."""

    def __init__(
        self,
        resource: scheme.Resource,
        strategy: Strategy,
        store: Store,
        clock: Clock,
        lifecycle: Lifecycle | None = None,
    ) -> None:
        super().__init__(resource, strategy, store, clock)
        self.lifecycle_hooks = lifecycle

    def _already_exists_error(self, namespace: str, name: str, is_generated_name: bool) -> StatusError:
        error = errors.already_exists(self.resource.resource, name, self.resource.group)
        if is_generated_name:
            text = f"{error.message}, the server was not able to generate a unique name for the object"
            return StatusError(
                409, "AlreadyExists", text, {**error.details, "retryAfterSeconds": 1}, {"Retry-After": "1"}
            )
        entry = self.store.peek(self.prefix, namespace, name)
        if entry is not None and meta.is_deleting(entry.decode()):
            return StatusError(
                409, "AlreadyExists", f"object is being deleted: {error.message}", error.details
            )
        return error

    # ---- creating

    def _init_system_fields(self, obj: Object, namespace: str) -> Object:
        """Sets a new object's kind, apiVersion and system fields, and returns its metadata."""
        obj["kind"], obj["apiVersion"] = self.resource.kind, self.api_version
        metadata: Object = dict(obj.get("metadata") or {})
        obj["metadata"] = metadata
        for field in ("deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"):
            metadata.pop(field, None)
        if self.resource.namespaced:
            if metadata.get("namespace") and metadata["namespace"] != namespace:
                raise errors.bad_request(
                    "the namespace of the provided object does not match the namespace sent on the request"
                )
            if namespace:
                metadata["namespace"] = namespace
        else:
            metadata.pop("namespace", None)
        metadata["uid"] = meta.new_uid()
        metadata["creationTimestamp"] = meta.format_time(self.clock.now())
        return metadata

    def _prepare_create(self, context: RequestContext, obj: Object) -> None:
        metadata = obj["metadata"]
        if self.has_status and not self.strategy.keeps_status_on_create:
            obj["status"] = {}
        if self.strategy.generation:
            metadata["generation"] = 1
        elif not metadata.get("generation"):
            metadata.pop("generation", None)
        for prepare_step in self.strategy.prepare_create:
            prepare_step(context, obj)

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        if "create" not in self.verbs:
            raise self.method_not_supported_error("create")
        metadata = self._init_system_fields(obj, namespace)
        name_prefix = metadata.get("generateName") or ""
        if metadata.get("name") or not name_prefix:
            return await self._create_once(context, namespace, obj, validating, bool(name_prefix))
        return await generated_names.create(
            metadata, lambda: self._create_once(context, namespace, obj, validating, True)
        )

    async def _create_once(
        self,
        context: RequestContext,
        namespace: str,
        obj: Object,
        validate_admission: Validating,
        is_generated_name: bool,
    ) -> Reply:
        finish_hook = await self.lifecycle_hooks.begin_create(context, obj) if self.lifecycle_hooks else None
        succeeded = False
        try:
            await offloading.run(self._prepare_create, context, obj)
            await self._validate_and_warn_on_create(context, obj)
            context.guards.clear()
            await validate_admission(obj, None)
            name = obj["metadata"]["name"]
            if context.dry_run:
                if await self.store.get(self.prefix, namespace, name) is not None:
                    raise self._already_exists_error(namespace, name, is_generated_name)
                return obj
            _drop_resource_version(obj["metadata"])
            try:
                entry = await self._store_new_object(context, namespace, obj, validate_admission)
            except KeyExists as error:
                raise self._already_exists_error(namespace, name, is_generated_name) from error
            except _UNKNOWN_OUTCOME:
                finish_hook = None
                raise
            succeeded = True
            return entry
        finally:
            if finish_hook is not None:
                await finish_hook(succeeded)

    async def _store_new_object(
        self, context: RequestContext, namespace: str, obj: Object, validate_admission: Validating
    ) -> Entry:
        name, readmissions = obj["metadata"]["name"], 0
        while True:
            try:
                return await self.store.create(
                    self.prefix, namespace, name, obj, ttl=self.strategy.ttl, guards=context.guards
                )
            except GuardFailed as error:
                readmissions += 1
                if readmissions > _MAX_READMISSIONS:
                    raise self.conflict_error(name, _RESERVATION_LOST) from error
            context.guards.clear()
            await validate_admission(obj, None)

    # ---- updating

    async def update(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        transform: UpdateTransform,
        validating: Validating,
        *,
        allow_create: bool = False,
    ) -> tuple[Reply, bool]:
        was_created = False
        finish_hook: Finish | None = None
        succeeded = False
        readmissions = 0
        # A subresource never creates its object, which would bypass the admission of a create.
        allow_upsert = "create" in self.verbs and (allow_create or self.strategy.create_on_update)

        async def try_update(existing_obj: Object | None, revision: int) -> Object:
            nonlocal was_created, finish_hook
            if finish_hook is not None:
                await finish_hook(False)
                finish_hook = None
            context.guards.clear()
            was_created = existing_obj is None
            # Before admission, which would forbid a create in a namespace that is being deleted.
            self._check_uid(context, namespace, name, context.expected_uid, existing_obj)
            new_obj = await transform(existing_obj)
            if existing_obj is None:
                finish_hook = await self._create_by_update(context, namespace, name, new_obj, validating)
                return new_obj
            new_obj = {**new_obj, "metadata": dict(new_obj.get("metadata") or {})}
            self._check_update_preconditions(context, name, new_obj, existing_obj, revision)
            self._inherit_system_fields(new_obj["metadata"], existing_obj.get("metadata") or {})
            if not context.dry_run:  # The store clears it.
                new_obj["metadata"].pop("selfLink", None)
            new_obj["kind"], new_obj["apiVersion"] = self.resource.kind, self.api_version
            if self.lifecycle_hooks is not None:
                finish_hook = await self.lifecycle_hooks.begin_update(context, new_obj, existing_obj)
            if await offloading.run(self._prepare_update_and_check_noop, context, new_obj, existing_obj):
                await offloading.run(self._add_warnings, context, new_obj, existing_obj)
                await validating(new_obj, existing_obj)
                return existing_obj
            baseline = existing_obj
            if context.reassigns_addresses:
                baseline = self.strategy.with_reassigned_addresses(new_obj, existing_obj)
            field_errors = await self._find_update_errors(context, new_obj, baseline)
            if self.strategy.validate_request is not None:
                field_errors += await offloading.run(
                    self.strategy.validate_request, context, new_obj, existing_obj
                )
            if field_errors:
                raise self.invalid_error(name, field_errors)
            await offloading.run(self._add_warnings, context, new_obj, existing_obj)
            await validating(new_obj, existing_obj)
            if self._should_delete_during_update(new_obj, existing_obj):
                raise _RemoveInsteadOfUpdate(new_obj, revision)
            return new_obj

        try:
            if context.dry_run:
                return await self._dry_run_update(namespace, name, try_update, allow_upsert), was_created
            while True:
                try:
                    entry = await self.store.update(
                        self.prefix,
                        namespace,
                        name,
                        try_update,
                        ttl=self.strategy.ttl,
                        upsert=allow_upsert,
                        guards=context.guards,
                    )
                except GuardFailed as error:
                    readmissions += 1
                    if readmissions > _MAX_READMISSIONS:
                        raise self.conflict_error(name, _RESERVATION_LOST) from error
                    continue
                except NotFound as error:
                    raise self.not_found_error(name) from error
                except _RemoveInsteadOfUpdate as removal:
                    with contextlib.suppress(_ChangedBeforeRemoval):  # Retry with the latest version.
                        return await self._remove_after_update(namespace, name, removal), False
                    continue
                except _UNKNOWN_OUTCOME:
                    finish_hook = None
                    raise
                succeeded = True
                return entry, was_created
        finally:
            if finish_hook is not None:
                await finish_hook(succeeded)

    async def _dry_run_update(
        self,
        namespace: str,
        name: str,
        attempt: Callable[[Object | None, int], Awaitable[Object]],
        upsert: bool,
    ) -> Object:
        entry = await self.store.get(self.prefix, namespace, name)
        if entry is None and not upsert:
            raise self.not_found_error(name)
        try:
            if entry is None:
                return await attempt(None, 0)
            return await attempt(entry.decode(), entry.revision)
        except _RemoveInsteadOfUpdate as removal:
            return removal.object

    async def _create_by_update(
        self, context: RequestContext, namespace: str, name: str, new: Object, validate_admission: Validating
    ) -> Finish | None:
        metadata = new.get("metadata") or {}
        self._check_uid(context, namespace, name, metadata.get("uid"), None)
        new["metadata"] = {key: value for key, value in metadata.items() if key != "resourceVersion"}
        self._init_system_fields(new, namespace)
        finish_hook = await self.lifecycle_hooks.begin_create(context, new) if self.lifecycle_hooks else None
        try:
            await offloading.run(self._prepare_create, context, new)
            await self._validate_and_warn_on_create(context, new)
            await validate_admission(new, None)
        except BaseException:
            if finish_hook is not None:
                await finish_hook(False)
            raise
        return finish_hook

    def _storage_key(self, namespace: str, name: str) -> str:
        return "/".join(segment for segment in (self.prefix, namespace, name) if segment)

    def _invalid_object_error(self, key: str, name: str, reason: str) -> StatusError:
        message = f"invalid object, Code: 4, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: {reason}"
        return self.conflict_error(name, f"StorageError: {message}")

    def _check_uid(
        self, context: RequestContext, namespace: str, name: str, uid: str | None, existing_obj: Object | None
    ) -> None:
        current_uid = existing_obj["metadata"].get("uid") if existing_obj else ""
        if uid and uid != current_uid:
            root = "" if context.dry_run else "/registry"
            raise self._invalid_object_error(
                f"{root}/{self._storage_key(namespace, name)}",
                name,
                f"Precondition failed: UID in precondition: {uid}, UID in object meta: {current_uid}",
            )

    def _check_update_preconditions(
        self, context: RequestContext, name: str, new: Object, existing_obj: Object, revision: int
    ) -> None:
        """Checks an update's UID and resourceVersion against the stored object."""
        metadata = new["metadata"]
        if context.info.verb != "patch":
            self._check_uid(context, meta.namespace_of(existing_obj), name, metadata.get("uid"), existing_obj)
        version = metadata.get("resourceVersion")
        if version and version != "0":
            if version != str(revision):
                if problem := selection.revision_parse_error(version):
                    raise StatusError(500, "", problem)
                raise self.conflict_error(name)
        elif not self.strategy.unconditional_update:
            version_error = errors.field_invalid(
                "metadata.resourceVersion", 0, "must be specified for an update"
            )
            raise errors.invalid(self.resource.resource, name, [version_error], self.resource.group)
        metadata["resourceVersion"] = str(revision)

    @staticmethod
    def _inherit_system_fields(metadata: Object, old: Object) -> None:
        """Copies the system fields that clients may omit from the old metadata."""
        for field in ("uid", "namespace", "name"):
            if not metadata.get(field) and field in old:
                metadata[field] = old[field]
        if old.get("creationTimestamp"):
            metadata["creationTimestamp"] = old["creationTimestamp"]
        if "generation" in old:
            metadata["generation"] = old["generation"]
        else:
            metadata.pop("generation", None)
        if old.get("deletionTimestamp"):
            metadata["deletionTimestamp"] = old["deletionTimestamp"]
        if "deletionGracePeriodSeconds" in old and metadata.get("deletionGracePeriodSeconds") is None:
            metadata["deletionGracePeriodSeconds"] = old["deletionGracePeriodSeconds"]

    def _prepare_update_and_check_noop(self, context: RequestContext, new: Object, old: Object) -> bool:
        """Prepares the update, and returns whether it changes nothing."""
        self._prepare_update(context, new, old)
        managed_entries.revert_timestamp_only_changes(new, old)
        return new == old and self._has_same_booleans(new, old)

    def _has_same_booleans(self, new: object, old: object) -> bool:
        """Python takes true for 1 and false for 0. Only a field without a type can change between them."""
        return not self.strategy.has_untyped_fields or types.is_json_equal(new, old)

    def _prepare_update(self, context: RequestContext, new: Object, old: Object) -> None:
        if self.has_status:
            copy_old_field(new, old, "status")
        for prepare_step in self.strategy.prepare_update:
            prepare_step(context, new, old)
        if self.strategy.generation:
            counted, old_counted = map(self.strategy.generation_of, (new, old))
            if counted != old_counted or not self._has_same_booleans(counted, old_counted):
                new["metadata"]["generation"] = meta.next_generation(old["metadata"].get("generation"))

    def _validate_metadata_update(self, new: Object, old: Object) -> builtins.list[errors.FieldError]:
        """Validates the metadata that is written through a subresource."""
        metadata, old_metadata = new["metadata"], old["metadata"]
        field_errors = objectmeta.validate_object_meta_update(metadata, old_metadata)
        if metadata != old_metadata:
            field_errors += objectmeta.validate_object_meta(
                metadata, self.resource.namespaced, validate_path_segment_name
            )
        return field_errors

    def _should_delete_during_update(self, new: Object, old: Object) -> bool:
        return deletion.should_delete_during_update(new, old)

    async def _remove_after_update(self, namespace: str, name: str, removal: _RemoveInsteadOfUpdate) -> Reply:
        async def require_same_revision(current_obj: Object, revision: int) -> None:
            if revision != removal.revision:
                raise _ChangedBeforeRemoval

        with contextlib.suppress(NotFound):  # It was removed concurrently, and that request cleans up.
            entry = await self.store.delete(self.prefix, namespace, name, require_same_revision)
            await self._after_delete(entry)
        return removal.object

    # ---- deleting

    async def _after_delete(self, entry: Entry) -> None:
        if self.lifecycle_hooks is not None:
            await self.lifecycle_hooks.after_delete(entry.decode())

    def _check_delete_preconditions(self, obj: Object, options: DeleteOptions) -> None:
        deletion.check_preconditions(obj, options, self.resource.kind, self.resource.group)

    def _plan_deletion(self, obj: Object, options: DeleteOptions) -> deletion.Remove | deletion.Keep:
        return deletion.plan_deletion(obj, options, self.strategy, self.clock.now())

    def _warn_about_orphans(self, context: RequestContext, options: DeleteOptions) -> None:
        warning = self.strategy.orphan_warning
        is_default = not options.propagation_policy and options.orphan_dependents is None
        if warning and is_default and warning not in context.warnings:
            context.warnings.append(warning)

    async def delete(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        options: DeleteOptions,
        validating: Validating,
    ) -> tuple[Reply, bool]:
        if "delete" not in self.verbs:
            raise self.method_not_supported_error("delete")
        problem = deletion.delete_options_error(options)
        if problem is not None:
            raise problem
        self._warn_about_orphans(context, options)
        if options.ignore_store_read_error and await self.store.delete_unreadable(
            self.prefix, namespace, name, dry_run=context.dry_run
        ):
            status = {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"}
            return {**status, "details": {"name": name, "kind": self.resource.resource}}, True
        deletion_fields: Object = {}

        async def check_removable(obj: Object, revision: int) -> None:
            nonlocal deletion_fields
            if options.ignore_store_read_error:
                raise self._invalid_object_error(
                    f"/registry/{self._storage_key(meta.namespace_of(obj), name)}",
                    name,
                    "unsafe deletion is not allowed because the object is decodable from storage",
                )
            self._check_delete_preconditions(obj, options)
            deletion_plan = self._plan_deletion(obj, options)
            if isinstance(deletion_plan, deletion.Keep):
                raise _MarkInsteadOfRemove
            deletion_fields = deletion_plan.marks
            await validating(None, obj)

        async def mark_terminating(existing_obj: Object | None, revision: int) -> Object:
            assert existing_obj is not None
            self._check_delete_preconditions(existing_obj, options)
            deletion_plan = self._plan_deletion(existing_obj, options)
            if isinstance(deletion_plan, deletion.Remove):
                raise _RemoveInsteadOfUpdate(existing_obj, revision)
            await validating(None, existing_obj)
            return deletion_plan.object

        if context.dry_run:
            reply, was_removed = await self._dry_run_delete(
                namespace, name, check_removable, mark_terminating
            )
            return _with_deletion_metadata(reply, deletion_fields), was_removed
        while True:
            try:
                entry = await self.store.delete(self.prefix, namespace, name, check_removable)
                await self._after_delete(entry)
                return _with_deletion_metadata(entry, deletion_fields), True
            except _MarkInsteadOfRemove:
                pass
            except NotFound as error:
                raise self.not_found_error(name) from error
            try:
                return await self.store.update(self.prefix, namespace, name, mark_terminating), False
            except _RemoveInsteadOfUpdate:
                continue
            except NotFound as error:
                raise self.not_found_error(name) from error

    async def _dry_run_delete(
        self,
        namespace: str,
        name: str,
        check_removable: Callable[[Object, int], Awaitable[None]],
        mark_terminating: Callable[[Object | None, int], Awaitable[Object]],
    ) -> tuple[Reply, bool]:
        entry = await self.store.get(self.prefix, namespace, name)
        if entry is None:
            raise self.not_found_error(name)
        try:
            await check_removable(entry.decode(), entry.revision)
        except _MarkInsteadOfRemove:
            return await mark_terminating(entry.decode(), entry.revision), False
        return entry, True

    async def delete_collection(
        self,
        context: RequestContext,
        namespace: str,
        options: DeleteOptions,
        selected: ListOptions,
        validating: Callable[[Object], Validating],
    ) -> ListResult:
        if "deletecollection" not in self.verbs:
            raise self.method_not_supported_error("deletecollection")
        self._warn_about_orphans(context, options)
        result = await self.list(context, namespace, selected)
        entries = result.page.entries
        pending_entries = iter(entries)

        async def delete_worker() -> None:
            pacer = offloading.Pacer()
            for entry in pending_entries:
                if pacer.is_pause_due:
                    await pacer.pause()
                try:
                    # Decoded for admission only, and dropped at once.
                    await self.delete(
                        context, entry.namespace, entry.name, options, validating(entry.decode())
                    )
                except StatusError as error:
                    if not errors.is_not_found(error):
                        raise

        try:
            async with asyncio.TaskGroup() as group:
                for number in range(min(_DELETE_WORKERS, len(entries))):
                    group.create_task(delete_worker(), name=f"delete-collection-{number}")
        except ExceptionGroup as failures:
            # The first failure is reported as a single delete would report it.
            raise failures.exceptions[0] from failures
        return result


def _drop_resource_version(metadata: Object) -> None:
    """Removes the resourceVersion from a new object.

    Raises: StatusError 500 if it is a nonzero number.
    """
    version = metadata.pop("resourceVersion", None) or "0"
    if version.isascii() and version.isdigit() and len(version) <= _VERSION_DIGITS and int(version):
        raise StatusError(500, "", _RESOURCE_VERSION_ON_CREATE)


def _with_deletion_metadata(reply: Reply, deletion_fields: Object) -> Reply:
    """Adds the deletion metadata to an object's final state."""
    if not deletion_fields:
        return reply
    return meta.with_metadata(reply.decode() if isinstance(reply, Entry) else reply, **deletion_fields)


def copy_old_field(new: Object, old: Object, field: str) -> None:
    """Puts the old value of a field into the new object."""
    if field in old:
        new[field] = old[field]
    else:
        new.pop(field, None)
