"""PATCH: JSON patch, merge patch, strategic merge patch and server-side apply, each inside the store's
optimistic loop.

Source: k8s.io/apiserver/pkg/endpoints/handlers/patch.go.
"""

import copy
import re
from collections.abc import Awaitable, Callable
from typing import Any

from control_plane.api import codec, errors, limits, patch, schema
from control_plane.api.meta import Object
from control_plane.api.structured import types
from control_plane.apiserver import http, offloading
from control_plane.apiserver.authorization import node
from control_plane.apiserver.endpoints import apply, bodies, options, patch_body, write
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry import managed_fields
from control_plane.apiserver.request import RequestContext

JSON_PATCH = patch.JSON_PATCH
MERGE_PATCH = patch.MERGE_PATCH
STRATEGIC_MERGE_PATCH = patch.STRATEGIC_MERGE_PATCH
APPLY_PATCH = patch.APPLY_PATCH

#: The prefix of a decoding error, which patch errors omit.
_DECODE_ERROR_PREFIX = re.compile(r"\S+ in version \"[^\"]*\" cannot be handled as a \S+: ")

_SHALLOW_DEPTH = limits.NESTING_DEPTH // 2

#: Maps the current object to the patched one.
type Patch = Callable[[Object], Any]
type Transform = Callable[[Object | None], Awaitable[Object]]


def accepted_patch_types(target: Target) -> tuple[str, ...]:
    """The media types of patches, as the error lists them; custom resources have no strategic merge."""
    is_builtin = schema.definition_of(target.registry.kind) is not None
    types_: tuple[str, ...] = (JSON_PATCH, MERGE_PATCH)
    if is_builtin:
        types_ += (STRATEGIC_MERGE_PATCH,)
    return (*types_, APPLY_PATCH) if target.fields is not None else types_


async def serve(
    request: http.Request, context: RequestContext, query: options.Query, target: Target
) -> http.Response:
    media_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    types_ = accepted_patch_types(target)
    if media_type not in types_ and not target.custom:
        raise errors.StatusError(415, "UnsupportedMediaType", "415: Unsupported Media Type", routed=True)
    if media_type not in types_:
        raise errors.unsupported_media_type(types_)
    response_format = target.negotiate_format(request, query)
    write_options = options.parse_write_options(query, "PatchOptions", _option_errors(query, media_type))
    context.dry_run, context.field_manager = write_options.dry_run, write_options.field_manager
    data = await bodies.read(request, context, target)
    is_apply = media_type == APPLY_PATCH
    if is_apply:
        transform = await apply.build_transform(context, target, write_options, data)
    else:
        document = await bodies.decode(context, target, patch_body.decode, data)
        if media_type == JSON_PATCH:
            await _flag_costly_operations(context, data, document)
        transform = await offloading.run(
            _build_transform, context, target, write_options, media_type, data, document
        )
    if context.info.resource == "pods" and not context.info.group:
        transform = _admit_kubelet_first(transform, context, target, write_options)
    validate_admission = write.update_validator(target, context, write_options)
    namespace, name = target.storage_namespace(context), context.info.name
    try:
        reply, was_created = await target.registry.update(
            context, namespace, name, transform, validate_admission, allow_create=is_apply
        )
    except errors.StatusError as error:
        if is_apply or not write.is_too_large_error(error):
            raise
        reply, was_created = await target.registry.update(
            context, namespace, name, write.without_managed_fields(transform), validate_admission
        )
    return await write.build_response_offloaded(
        request, context, reply, response_format, target, 201 if was_created else 200
    )


def _admit_kubelet_first(
    transform: Transform, context: RequestContext, target: Target, write_options: options.WriteOptions
) -> Transform:
    """Lets NodeRestriction reject a kubelet's patch of a pod that is not its own before it is applied.

    Any kubelet is authorized to patch any pod's status. Upstream applies the patch first, but the errors of
    that step quote the whole pod, and a JSON patch can test its values.
    """
    node_name, is_node = node.node_identity(context.user)
    if not is_node:
        return transform

    async def admit_and_transform(old: Object | None) -> Object:
        if old is not None and (old.get("spec") or {}).get("nodeName") != node_name:
            await write.admit(target, context, copy.deepcopy(old), old, write_options)
        return await transform(old)

    return admit_and_transform


async def _flag_costly_operations(context: RequestContext, data: bytes, document: Any) -> None:
    """Flags a JSON patch that may create a large or deep object, as even a short copy or move can."""
    operations = document[: limits.JSON_PATCH_OPERATIONS] if isinstance(document, list) else ()
    names = [operation.get("op") for operation in operations if isinstance(operation, dict)]
    # An operation adds at most one level for each slash of its path and each bracket of its value.
    levels = data.count(b"/") + data.count(b"{") + data.count(b"[")
    context.may_deepen |= "copy" in names or "move" in names or levels > _SHALLOW_DEPTH or b"\\u" in data
    if "copy" in names and not offloading.is_request_heavy():
        await offloading.admit_large_body(context.user.name, limits.JSON_PATCH_COPIED_BYTES)


def _option_errors(query: options.Query, media_type: str) -> tuple[errors.FieldError, ...]:
    if media_type == APPLY_PATCH:
        if options.first_query_value(query, "fieldManager"):
            return ()
        return (errors.field_required("fieldManager", "is required for apply patch"),)
    if query.get("force"):
        return (errors.field_forbidden("force", "may not be specified for non-apply patch"),)
    return ()


def _build_transform(
    context: RequestContext,
    target: Target,
    write_options: options.WriteOptions,
    media_type: str,
    data: bytes,
    document: Any,
) -> Transform:
    """Returns the function that patches the current object. It may be called several times."""
    registry, fields = target.registry, target.fields
    check_fields = write_options.field_validation != "Ignore"
    patch_errors = patch_body.strict_decoding_errors(media_type, data, document) if check_fields else ()
    change = _build_patch_function(media_type, document, check_fields, target)
    manager = managed_fields.manager_name(write_options.field_manager, context.user_agent)
    # Managed fields that the patch leaves alone need not be decoded again: the field manager has them.
    skip_managed_fields = fields is not None and _ignores_managed_fields(media_type, document)
    has_warned = False

    def patch_object(old: Object) -> Object:
        nonlocal has_warned
        original_obj = managed_fields.without_managed_fields(old) if skip_managed_fields else old
        patched_obj = change(original_obj)
        if context.may_deepen and isinstance(patched_obj, dict):
            bodies.check_depth(patched_obj, old)
        reported_value = document if media_type == STRATEGIC_MERGE_PATCH else patched_obj
        try:
            decoded_body = registry.check(patched_obj)
        except errors.StatusError as error:
            prefix_match = _DECODE_ERROR_PREFIX.match(error.message)
            detail = error.message[prefix_match.end() if prefix_match else 0 :]
            if media_type == STRATEGIC_MERGE_PATCH:
                detail = patch_body.reword_type_error(detail)
            raise _invalid_patch_error(media_type, reported_value, detail) from error
        strict_errors = (*patch_errors, *decoded_body.strict_errors)
        if strict_errors and write_options.field_validation == "Strict":
            raise _invalid_patch_error(
                media_type, reported_value, f"strict decoding error: {', '.join(strict_errors)}"
            )
        if strict_errors and write_options.field_validation == "Warn" and not has_warned:
            context.warnings.extend(strict_errors)
        has_warned = True
        obj = decoded_body.obj
        if fields is not None:
            managed_fields.preserve_managed_fields_reset(patched_obj, obj)
        write.ensure_namespace(obj, target, target.storage_namespace(context))
        write.check_name_matches_url(context, target, obj)
        registry.apply_defaults(obj)
        context.off = decoded_body.off
        return obj

    async def patch_and_admit(old: Object | None) -> Object:
        if old is None:
            raise errors.not_found(context.info.resource, context.info.name, context.info.group)
        obj = await offloading.run(patch_object, old)
        await write.update_managed_fields(target, context, old, obj, manager)
        return await write.admit(target, context, obj, old, write_options)

    return patch_and_admit


def _build_patch_function(media_type: str, document: Any, strict: bool, target: Target) -> Patch:
    """Returns the patch function. Its errors are only raised once the object is known to exist."""
    if media_type == JSON_PATCH:

        def apply_json_patch(old: Object) -> Any:
            if strict:
                patch_body.check_json_patch_operations(document)
            return patch.apply_json_patch(old, document)

        return apply_json_patch
    kind = target.registry.kind

    def apply_merge_patch(old: Object) -> Any:
        patch_body.check_merge_patch_is_object(document, media_type)
        if media_type == MERGE_PATCH:
            return patch.apply_merge_patch(old, document)
        merged_obj = patch.apply_strategic_merge_patch(old, document or {}, kind)
        # A patch cannot change the kind or apiVersion.
        return {**merged_obj, "kind": kind.kind, "apiVersion": kind.api_version}

    return apply_merge_patch


def _ignores_managed_fields(media_type: str, document: Any) -> bool:
    """Whether a patch neither reads nor writes ``metadata.managedFields``; False if in doubt."""
    if media_type == JSON_PATCH:
        if not isinstance(document, list):
            return False
        pointers = [
            str(operation.get(name, "/"))
            for operation in document
            for name in ("path", "from")
            if isinstance(operation, dict)
        ]
        return not any(_touches_managed_fields(pointer) for pointer in pointers)
    metadata = document.get("metadata", {}) if isinstance(document, dict) else None
    return (
        isinstance(metadata, dict)
        and "managedFields" not in metadata
        and not any(name.startswith("$") for name in (*document, *metadata))
    )


def _touches_managed_fields(pointer: str) -> bool:
    tokens = pointer.split("/")[1:]
    return not tokens or tokens == ["metadata"] or tokens[:2] == ["metadata", "managedFields"]


def _invalid_patch_error(media_type: str, reported_value: Any, detail: str) -> errors.StatusError:
    """Builds the error for a patch whose result cannot be decoded as the kind."""
    text = (
        types.format_go_value(reported_value)
        if media_type == STRATEGIC_MERGE_PATCH
        else codec.encode(reported_value).decode()
    )
    return errors.invalid("", "", [errors.field_invalid("patch", text, detail)])
