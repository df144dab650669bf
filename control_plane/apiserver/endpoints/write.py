"""The create, update and delete handlers.

They decode and default the object and run mutating admission. The registry then validates it, runs validating
admission and stores it.

Source: k8s.io/apiserver/pkg/endpoints/handlers (create.go, update.go, delete.go).
"""

import contextlib
import re

import msgspec

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver import http, offloading
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.endpoints import bodies, duplicate_owners, negotiation, options, read, responses
from control_plane.apiserver.endpoints.field_validation import enforce_field_validation
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry import body_decoding, managed_entries, managed_fields
from control_plane.apiserver.registry.generic import copy_old_field
from control_plane.apiserver.registry.interface import Reply, UpdateTransform, Validating
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry, ValueTooLarge

_MESSAGE_PREFIX = re.compile(
    r"\S+ in version \"[^\"]*\" cannot be handled as a \S+: "
    r"|the object provided is unrecognized \(must be of type \S+\): "
)
#: Metadata that only the server sets.
_SYSTEM_FIELDS = (
    "uid",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "selfLink",
)
#: Kinds whose deletion answers with the object and not with a Status (ReturnDeletedObject upstream).
_RETURN_DELETED = frozenset(
    (
        "pods",
        "podtemplates",
        "services",
        "serviceaccounts",
        "persistentvolumes",
        "persistentvolumeclaims",
        "resourcequotas",
        "storageclasses",
        "csidrivers",
        "csinodes",
        "volumeattachments",
        "resourceclaims",
        "resourceclaimtemplates",
        "resourceslices",
        "deviceclasses",
        "volumeattributesclasses",
        "namespaces",
    )
)
#: Admission sees the options of its operation, whether the request was an update or a patch.
_OPTIONS = {"CREATE": "CreateOptions", "UPDATE": "UpdateOptions"}
_EMPTY_MANAGED_FIELDS = re.compile(rb'"managedFields":\s*\[\s*\]')


def decode(
    request: http.Request, context: RequestContext, data: bytes, target: Target, field_validation: str
) -> Object:
    registry = target.registry
    media_type = request.headers.get("content-type", "")
    decoded_body = registry.decode(data, media_type, check_duplicates=field_validation != "Ignore")
    obj = enforce_field_validation(context, decoded_body, registry.kind, field_validation)
    if (
        context.info.verb == "update"
        and target.fields is not None
        and not (obj.get("metadata") or {}).get("managedFields")
        and _EMPTY_MANAGED_FIELDS.search(data)
    ):
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):  # It is not JSON.
            managed_fields.preserve_managed_fields_reset(msgspec.json.decode(data), obj)
    return obj


async def read_object(
    request: http.Request, context: RequestContext, data: bytes, target: Target, field_validation: str
) -> Object:
    """Decodes the body, in a worker if it is large."""
    media_type = request.headers.get("content-type", "").lower()
    if "yaml" in media_type:
        await bodies.mark_heavy_if_yaml_aliases(context, data)
    obj = await bodies.decode(context, target, decode, request, context, data, target, field_validation)
    if "protobuf" in media_type:
        await bodies.mark_heavy_if_expanded(context, data, obj)
    return obj


def _default_and_audit_object(context: RequestContext, target: Target, obj: Object) -> None:
    """Applies defaults, records the object for the audit log and drops repeated owner references."""
    target.registry.apply_defaults(obj)
    if context.on_request_object is not None:
        context.on_request_object(obj)
    duplicate_owners.dedup_owner_references(obj, context.warnings)


def ensure_namespace(obj: Object, target: Target, namespace: str) -> None:
    """Sets the object's namespace from the request, and rejects a mismatch.

    Source: apiserver/pkg/registry/rest/meta.go.
    """
    metadata = obj.get("metadata")
    if metadata is None:
        metadata = obj["metadata"] = {}
    body_namespace = metadata.get("namespace") or ""
    expected_namespace = namespace if target.namespaced else ""
    if body_namespace == expected_namespace:
        return
    if not body_namespace:
        metadata["namespace"] = expected_namespace
    elif not expected_namespace:
        del metadata["namespace"]
    else:
        raise errors.bad_request(
            "the namespace of the provided object does not match the namespace sent on the request"
        )


async def create(
    request: http.Request, context: RequestContext, query: options.Query, target: Target
) -> http.Response:
    response_format = target.negotiate_format(request, query)
    write_options = options.parse_write_options(query, "CreateOptions")
    context.dry_run, context.field_manager = write_options.dry_run, write_options.field_manager
    context.reassigns_addresses = options.reassigns_addresses(query, context)
    registry = target.registry
    data = await bodies.read(request, context, target)
    obj = await read_object(request, context, data, target, write_options.field_validation)
    ensure_namespace(obj, target, target.storage_namespace(context))
    _check_subresource_name(context, target, obj)
    if not context.info.subresource:
        for field in _SYSTEM_FIELDS:
            obj["metadata"].pop(field, None)
    await offloading.run(_default_and_audit_object, context, target, obj)
    manager = managed_fields.manager_name(write_options.field_manager, context.user_agent)
    await update_managed_fields(target, context, None, obj, manager)
    attributes = target.admission_attributes(
        "CREATE", context, obj, None, _admission_options(write_options, "CreateOptions")
    )
    await run_mutating_admission(target, attributes)
    assert attributes.object is not None

    async def run_validating_admission(new: Object | None, old: Object | None) -> None:
        attributes.object = new
        if new is not None and not context.info.name:
            attributes.name = meta.name_of(new)
        await target.admission.validate(attributes)

    namespace, name = target.storage_namespace(context), context.info.name
    try:
        reply = await registry.create(context, namespace, name, attributes.object, run_validating_admission)
    except errors.StatusError as error:
        admitted_obj = attributes.object
        if (
            admitted_obj is None
            or not is_too_large_error(error)
            or not admitted_obj["metadata"].pop("managedFields", None)
        ):
            raise
        reply = await registry.create(context, namespace, name, admitted_obj, run_validating_admission)
    return await build_response_offloaded(request, context, reply, response_format, target, 201)


async def update_managed_fields(
    target: Target, context: RequestContext, old: Object | None, obj: Object, manager: str
) -> None:
    """Updates the managed fields, including fields of disabled features."""
    if target.fields is None:
        return
    for parent, name, value in context.off:
        parent[name] = value
    await offloading.run_coroutine(target.fields.update(old, obj, manager))
    for parent, name, _ in context.off:
        parent.pop(name, None)


def _check_subresource_name(context: RequestContext, target: Target, obj: Object) -> None:
    """Checks the name in a subresource's body against the URL. A TokenRequest may omit it."""
    name = context.info.name
    if not name or not context.info.subresource:
        return
    kind, body_name = target.registry.kind, meta.name_of(obj)
    if body_name == name:
        return
    if kind.kind in ("Binding", "Eviction"):
        raise errors.bad_request(f"name in URL does not match name in {kind.kind} object")
    if body_name:
        text = "must match the service account name if specified"
        raise errors.invalid(
            kind.kind, name, [errors.field_invalid("metadata.name", body_name, text)], kind.group
        )


def _admission_options(write_options: options.WriteOptions, kind: str) -> Object:
    result: Object = {"kind": kind, "apiVersion": "meta.k8s.io/v1"}
    if write_options.dry_run:
        result["dryRun"] = ["All"]
    if write_options.field_manager:
        result["fieldManager"] = write_options.field_manager
    return result


def build_response(
    request: http.Request, reply: Reply, form: negotiation.ResponseFormat, target: Target, status: int
) -> http.Response:
    if isinstance(reply, Entry) and form.is_plain_json:
        return responses.response_from_bytes(request, reply.data, form, status)
    if not isinstance(reply, Entry) and reply.get("kind") == "Status":
        reply = {**reply, "code": reply.get("code") or status}
        status = int(reply["code"])
    renderer = target.renderer(form)
    return responses.response_from_bytes(request, renderer.render_object(reply), form, status)


async def build_response_offloaded(
    request: http.Request,
    context: RequestContext,
    reply: Reply,
    form: negotiation.ResponseFormat,
    target: Target,
    status: int,
) -> http.Response:
    """Builds the response, in a worker if the object is expensive to convert."""
    if (
        responses.needs_worker(request, form, len(reply.data))
        if isinstance(reply, Entry)
        else not offloading.is_request_light()
    ):
        return await offloading.offload(
            context.user.name, build_response, request, reply, form, target, status
        )
    return build_response(request, reply, form, target, status)


def check_name_matches_url(context: RequestContext, target: Target, obj: Object) -> None:
    """Checks that the name in the body matches the URL.

    Source: handlers/rest.go (checkName).
    """
    name, namespace = context.info.name, target.storage_namespace(context)
    body_name, stated_namespace = meta.name_of(obj), meta.namespace_of(obj)
    if not body_name:
        raise errors.bad_request(
            f"the name of the object ({name} based on URL) was undeterminable: name must be provided"
        )
    if body_name != name:
        raise errors.bad_request(
            f"the name of the object ({body_name}) does not match the name on the URL ({name})"
        )
    if namespace and stated_namespace and stated_namespace != namespace:
        raise errors.bad_request(
            f"the namespace of the object ({stated_namespace}) does not match the namespace on the request "
            f"({namespace})"
        )


async def update(
    request: http.Request, context: RequestContext, query: options.Query, target: Target
) -> http.Response:
    response_format = target.negotiate_format(request, query)
    write_options = options.parse_write_options(query, "UpdateOptions")
    context.dry_run, context.field_manager = write_options.dry_run, write_options.field_manager
    context.reassigns_addresses = options.reassigns_addresses(query, context)
    registry = target.registry
    manager = managed_fields.manager_name(write_options.field_manager, context.user_agent)
    data = await bodies.read(request, context, target)

    async def read_body_object(field_validation: str) -> Object:
        obj = await read_object(request, context, data, target, field_validation)
        ensure_namespace(obj, target, target.storage_namespace(context))
        check_name_matches_url(context, target, obj)
        return obj

    body: Object | None = await read_body_object(write_options.field_validation)
    context.expected_uid = meta.uid_of(body or {})

    async def admit_updated_object(old: Object | None) -> Object:
        nonlocal body
        # Admission changes the object in place: each attempt starts from what the client sent.
        obj, body = body, None
        if obj is None:
            obj = await read_body_object("Ignore")
        if context.may_deepen:
            await offloading.run(bodies.check_depth, obj, old)
        await offloading.run(_default_and_audit_object, context, target, obj)
        if context.reassigns_addresses and old is not None:
            # The addresses keep their managers, or none, as if the server had allocated them.
            copy_old_field(obj["metadata"], old["metadata"], "managedFields")
        else:
            await update_managed_fields(target, context, old, obj, manager)
        return await admit(target, context, obj, old, write_options)

    validate_admission = update_validator(target, context, write_options)
    namespace, name = target.storage_namespace(context), context.info.name
    try:
        reply, was_created = await registry.update(
            context, namespace, name, admit_updated_object, validate_admission
        )
    except errors.StatusError as error:
        if not is_too_large_error(error):
            raise
        reply, was_created = await registry.update(
            context, namespace, name, without_managed_fields(admit_updated_object), validate_admission
        )
    return await build_response_offloaded(
        request, context, reply, response_format, target, 201 if was_created else 200
    )


def is_too_large_error(error: errors.StatusError) -> bool:
    """Whether the datastore rejected an object as too large. It may fit without managed fields."""
    return error.code == 413 or isinstance(error, ValueTooLarge)


def without_managed_fields(transform: UpdateTransform) -> UpdateTransform:
    async def transform_without_managed_fields(old: Object | None) -> Object:
        obj = await transform(old)
        obj["metadata"].pop("managedFields", None)
        return obj

    return transform_without_managed_fields


async def run_mutating_admission(target: Target, attributes: AdmissionAttributes) -> None:
    """Runs mutating admission, then reverts invalid managed fields and drops duplicate owners."""
    assert attributes.object is not None
    original_entries = (attributes.object.get("metadata") or {}).get("managedFields")
    await target.admission.mutate(attributes)
    obj, warnings = attributes.object, attributes.context.warnings
    if obj is not None:
        await offloading.run(_clean_up_after_admission, obj, original_entries, warnings)


def _clean_up_after_admission(
    obj: Object, original_entries: list[Object] | None, warnings: list[str]
) -> None:
    managed_entries.restore_if_invalid_after_admission(obj, original_entries, warnings)
    duplicate_owners.dedup_owner_references(obj, warnings, after_admission=True)


async def admit(
    target: Target,
    context: RequestContext,
    obj: Object,
    old: Object | None,
    chosen: options.WriteOptions,
    kind: str = "",
) -> Object:
    """Mutating admission of an update. One that creates is admitted as a creation. ``kind`` is unused."""
    operation: Operation = "UPDATE" if old is not None else "CREATE"
    attributes = target.admission_attributes(
        operation, context, obj, old, _admission_options(chosen, _OPTIONS[operation])
    )
    await run_mutating_admission(target, attributes)
    assert attributes.object is not None
    return attributes.object


def update_validator(
    target: Target, context: RequestContext, write_options: options.WriteOptions, kind: str = ""
) -> Validating:
    """Returns validating admission of an update or patch. ``kind`` is unused."""

    async def run_validating_admission(new: Object | None, old: Object | None) -> None:
        operation: Operation = "UPDATE" if old is not None else "CREATE"
        if old is None:
            await target.authorize_creation(context)
        options_object = _admission_options(write_options, _OPTIONS[operation])
        await target.admission.validate(
            target.admission_attributes(operation, context, new, old, options_object)
        )

    return run_validating_admission


def _delete_validator(
    target: Target, context: RequestContext, delete_options: Object, name: str = ""
) -> Validating:
    options_object = {**delete_options, "kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1"}

    async def run_validating_admission(new: Object | None, old: Object | None) -> None:
        attributes = target.admission_attributes("DELETE", context, None, old, options_object)
        attributes.name = name or attributes.name
        await target.admission.mutate(attributes)
        await target.admission.validate(attributes)

    return run_validating_admission


async def _read_delete_options(
    request: http.Request, context: RequestContext, target: Target
) -> Object | None:
    data = await bodies.read(request, context, target)
    if not data:
        return None
    media_type = request.headers.get("content-type", "")
    if "yaml" in media_type.lower():
        await bodies.mark_heavy_if_yaml_aliases(context, data)
    try:
        return (await offloading.run(body_decoding.decode, data, media_type, options.DELETE_OPTIONS)).obj
    except errors.StatusError as error:
        # Errors in DeleteOptions report only the cause, without the expected kind.
        raise errors.StatusError(error.code, error.reason, _decoding_error_cause(error.message)) from error


def _decoding_error_cause(message: str) -> str:
    """A decoding error without the kind before it and the start of the body after it."""
    if prefix := _MESSAGE_PREFIX.match(message):
        message = message[prefix.end() :]
    cause, separator, excerpt = message.rpartition(" (")
    return cause if separator and excerpt.endswith(")") and not {*"()"} & {*excerpt[:-1]} else message


async def delete(
    request: http.Request, context: RequestContext, query: options.Query, target: Target
) -> http.Response:
    response_format = target.negotiate_format(request, query)
    body = await _read_delete_options(request, context, target)
    delete_options, context.dry_run = options.parse_delete_options(query, body)
    info = context.info
    if delete_options.ignore_store_read_error:
        await target.authorize_unsafe_delete(context)
    reply, was_deleted = await target.registry.delete(
        context,
        target.storage_namespace(context),
        info.name,
        delete_options,
        _delete_validator(target, context, body or {}),
    )
    status = 202 if not was_deleted and delete_options.orphan_dependents is False else 200
    if delete_options.ignore_store_read_error and not isinstance(reply, Entry):
        return responses.response_from_object(request, reply, response_format, status)
    if was_deleted and info.resource not in _RETURN_DELETED and not info.subresource:
        obj = reply.decode() if isinstance(reply, Entry) else reply
        if obj.get("kind") != "Status":
            return responses.response_from_object(
                request, _deleted_status(context, obj), response_format, status
            )
    return await build_response_offloaded(request, context, reply, response_format, target, status)


def _deleted_status(context: RequestContext, obj: Object) -> Object:
    details = {"name": context.info.name, "kind": context.info.resource, "uid": meta.uid_of(obj)}
    if context.info.group:
        details["group"] = context.info.group
    return {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details}


async def delete_collection(
    request: http.Request, context: RequestContext, query: options.Query, target: Target
) -> http.Response | None:
    response_format = target.negotiate_format(request, query, is_list=True)
    body = await _read_delete_options(request, context, target)
    delete_options, context.dry_run = options.parse_delete_options(query, body)
    if delete_options.ignore_store_read_error:
        text = "is not allowed with DELETECOLLECTION, try again after removing the option"
        problem = errors.field_invalid("ignoreStoreReadErrorWithClusterBreakingPotential", True, text)
        raise errors.invalid("DeleteOptions", "", [problem], "meta.k8s.io")

    def delete_validator_for(obj: Object) -> Validating:
        return _delete_validator(target, context, body or {}, meta.name_of(obj))

    deleted_items = await target.registry.delete_collection(
        context,
        target.storage_namespace(context),
        delete_options,
        options.parse_list_options(query),
        delete_validator_for,
    )
    return await read.send_list(request, context, target, response_format, deleted_items)
