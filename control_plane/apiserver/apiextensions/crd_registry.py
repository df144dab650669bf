"""The registry for CustomResourceDefinitions.

Source: kubernetes/apiextensions-apiserver pkg/registry/customresourcedefinition (strategy.go, etcd.go).
"""

import contextlib
import re
from contextvars import ContextVar

import msgspec

from control_plane.api import codec, errors, meta, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.apiextensions import conditions, crd_info, empty_keywords, schemas
from control_plane.apiserver.apiextensions.value_validation import json_quote
from control_plane.apiserver.registry import deletion
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.registry.interface import (
    DeleteOptions,
    Registry,
    Reply,
    UpdateTransform,
    Validating,
)
from control_plane.apiserver.registry.status import StatusRegistry
from control_plane.apiserver.registry.strategy import CheckName, Strategy
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import NotFound
lazy from control_plane.apiserver.apiextensions import crd_validation, formats

_DELETION_PENDING_MESSAGE = (
    "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon"
)
#: Only a body with one of these is decoded a second time.
_EMPTY_KEYWORD = re.compile(rb'(?:ies|ions|Of|enum|keys)"\s*+:\s*+(?:\[\s*+\]|\{\s*+\})')
_TOO_DEEP = "the schema is nested too deeply"


def name_validator_for(obj: Object) -> CheckName:
    spec = obj.get("spec") or {}
    expected_name = f"{(spec.get('names') or {}).get('plural') or ''}.{spec.get('group') or ''}"

    def check_name(name: str, is_prefix: bool) -> list[str]:
        messages = validation_names.name_is_dns_subdomain(name, is_prefix)
        return messages if name == expected_name else [*messages, 'must be spec.names.plural+"."+spec.group']

    return check_name


# Schema validation is imported on the first CRD write, to speed up startup.


def validate(obj: Object) -> list[FieldError]:
    try:
        return crd_validation.validate(obj)
    except RecursionError as error:
        raise errors.bad_request(_TOO_DEEP) from error


def validate_update(new: Object, old: Object) -> list[FieldError]:
    try:
        return crd_validation.validate_update(new, old)
    except RecursionError as error:
        raise errors.bad_request(_TOO_DEEP) from error


def validate_status(new: Object, old: Object) -> list[FieldError]:
    return crd_validation.validate_status_update(new, old)


def crd_warnings(obj: Object, old: Object | None) -> list[str]:
    """Returns warnings for ineffective settings that the old object did not have."""
    messages = _ineffective_setting_warnings(obj)
    old_warnings = _ineffective_setting_warnings(old) if messages and old is not None else ()
    return [text for text in messages if text not in old_warnings]


def _ineffective_setting_warnings(obj: Object) -> list[str]:
    names: set[str] = set()
    set_item_types: set[str] = set()
    for version in (obj.get("spec") or {}).get("versions") or ():
        for schema in schemas.walk((version.get("schema") or {}).get("openAPIV3Schema")):
            if schema.get("format") and not _is_known_format(schema["format"], schema.get("type") or ""):
                names.add(schema["format"])
            if schema.get(schemas.LIST_TYPE) == "set":
                item_type = (schemas.items(schema) or {}).get("type")
                if item_type in ("object", "array"):
                    set_item_types.add(item_type)
    return [
        *(f"unrecognized format {json_quote(name)}" for name in sorted(names)),
        *(
            f'x-kubernetes-list-type: set for items of type "{item_type}" '
            "is not supported by server-side apply "
            "or CEL validation rules"
            for item_type in sorted(set_item_types)
        ),
    ]


def _is_known_format(name: str, schema_type: str) -> bool:
    if schema_type in ("", "string"):
        return formats.checker_for_format(name) is not None
    return name in schemas.NUMBER_FORMATS.get(schema_type, ())


#: CRDs larger than this many bytes are validated in a thread.
_MAX_INLINE_VALIDATION_BYTES = 32 * 1024
_validation_deferred: ContextVar[bool] = ContextVar("definition_validation_deferred", default=False)


class CrdRegistry(GenericRegistry):
    """Stores CRDs. Deletion only marks a CRD, so that its custom resources are removed first."""

    def decode(self, data: bytes, content_type: str, *, check_duplicates: bool) -> codec.Decoded:
        decoded = super().decode(data, content_type, check_duplicates=check_duplicates)
        if _EMPTY_KEYWORD.search(data):
            with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
                empty_keywords.restore(decoded.obj, msgspec.json.decode(data))
        return decoded

    def check(self, obj: Object) -> codec.Decoded:
        decoded = super().check(obj)
        empty_keywords.restore(decoded.obj, obj)
        return decoded

    def _with_offloaded_validation(
        self, context: RequestContext, validate_admission: Validating
    ) -> Validating:
        async def validate_in_worker(new: Object | None, old: Object | None) -> None:
            if new is not None:
                if old is None:
                    field_errors = await offloading.offload(context.user.name, validate, new)
                else:
                    field_errors = await offloading.offload(context.user.name, validate_update, new, old)
                if field_errors:
                    raise self.invalid_error(meta.name_of(new), field_errors)
                messages = await offloading.offload(context.user.name, crd_warnings, new, old)
                existing_warnings = set(context.warnings)
                context.warnings += [text for text in messages if text not in existing_warnings]
            await validate_admission(new, old)

        return validate_in_worker

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        if len(msgspec.json.encode(obj)) <= _MAX_INLINE_VALIDATION_BYTES:
            return await super().create(context, namespace, name, obj, validating)
        token = _validation_deferred.set(True)
        try:
            return await super().create(
                context, namespace, name, obj, self._with_offloaded_validation(context, validating)
            )
        finally:
            _validation_deferred.reset(token)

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
        entry = self.store.peek(self.prefix, "", name)
        base_update = super().update
        if entry is not None and len(entry.data) <= _MAX_INLINE_VALIDATION_BYTES:
            return await base_update(
                context, namespace, name, transform, validating, allow_create=allow_create
            )
        token = _validation_deferred.set(True)
        try:
            validate_in_worker = self._with_offloaded_validation(context, validating)
            return await base_update(
                context, namespace, name, transform, validate_in_worker, allow_create=allow_create
            )
        finally:
            _validation_deferred.reset(token)

    @classmethod
    def from_generic(cls, generic: GenericRegistry) -> CrdRegistry:
        """Builds a CRD registry from the generic one."""
        strategy: Strategy = msgspec.structs.replace(
            generic.strategy,
            check_name_of=name_validator_for,
            has_untyped_fields=True,
            validate=lambda obj: [] if _validation_deferred.get() else validate(obj),
            validate_update=lambda new, old: [] if _validation_deferred.get() else validate_update(new, old),
            validate_status=validate_status,
            warnings=lambda new, old: [] if _validation_deferred.get() else crd_warnings(new, old),
        )
        return cls(generic.resource, strategy, generic.store, generic.clock)

    async def delete(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        options: DeleteOptions,
        validating: Validating,
    ) -> tuple[Reply, bool]:
        entry = (
            None if options.ignore_store_read_error else await self.store.get(self.prefix, namespace, name)
        )
        if entry is not None and not meta.is_deleting(entry.decode()) and not context.dry_run:
            problem = deletion.delete_options_error(options)
            if problem is not None:
                raise problem
            return await self._mark_for_deletion(name, options, validating), False
        return await super().delete(context, namespace, name, options, validating)

    async def _mark_for_deletion(
        self, name: str, options: DeleteOptions, validate_admission: Validating
    ) -> Reply:
        async def set_terminating(existing_crd: Object | None, revision: int) -> Object:
            assert existing_crd is not None
            deletion.check_preconditions(existing_crd, options, self.resource.kind, self.resource.group)
            await validate_admission(None, existing_crd)
            now = self.clock.now()
            metadata = dict(existing_crd["metadata"])
            metadata.setdefault("deletionTimestamp", meta.format_time(now))
            finalizers = list(metadata.get("finalizers") or ())
            if crd_info.CLEANUP_FINALIZER not in finalizers:
                finalizers.append(crd_info.CLEANUP_FINALIZER)
            metadata["finalizers"] = finalizers
            status = dict(existing_crd.get("status") or {})
            conditions.set_condition(
                status, "Terminating", "True", "InstanceDeletionPending", _DELETION_PENDING_MESSAGE, now
            )
            return {**existing_crd, "metadata": metadata, "status": status}

        try:
            return await self.store.update(self.prefix, "", name, set_terminating)
        except NotFound as error:
            raise self.not_found_error(name) from error


def build_registries(generic: GenericRegistry) -> dict[str, Registry]:
    main_registry = CrdRegistry.from_generic(generic)
    return {"": main_registry, "status": StatusRegistry(main_registry)}
