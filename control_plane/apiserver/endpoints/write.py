"""The create, update and delete handlers.

They decode and default the object and run mutating admission. The registry then validates it, runs validating
admission and stores it.

Source: k8s.io/apiserver/pkg/endpoints/handlers (create.go, update.go, delete.go).
"""

from __future__ import annotations

import contextlib
import re

import msgspec

from control_plane.api import errors, limits, meta
from control_plane.api.meta import Object
from control_plane.apiserver import http, offloading
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.endpoints import bodies, duplicate_owners, negotiation, options, read, responses
from control_plane.apiserver.endpoints.field_validation import check_strictness
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry import body_decoding, managed_entries, managed_fields
from control_plane.apiserver.registry.interface import Reply, UpdateTransform, Validating
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Entry, ValueTooLarge

BODY_LIMIT = limits.BODY_BYTES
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
        "devicetaintrules",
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
    media = request.headers.get("content-type", "")
    decoded = registry.decode(data, media, check_duplicates=field_validation != "Ignore")
    obj = check_strictness(context, decoded, registry.kind, field_validation)
    if context.info.verb == "update" and target.fields is not None and _EMPTY_MANAGED_FIELDS.search(data):
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):  # It is not JSON.
            managed_fields.keep_reset(msgspec.json.decode(data), obj)
    return obj


async def read_object(
    request: http.Request, context: RequestContext, data: bytes, target: Target, field_validation: str
) -> Object:
    """Decodes the body, in a worker if it is large."""
    media = request.headers.get("content-type", "").lower()
    if "yaml" in media:
        await bodies.expect_aliases(context, data)
    obj = await bodies.decode(context, target, decode, request, context, data, target, field_validation)
    if "protobuf" in media:
        await bodies.mark_heavy_if_expanded(context, data, obj)
    return obj


def _complete(context: RequestContext, target: Target, obj: Object) -> None:
    """Applies defaults, records the object for the audit log and drops repeated owner references."""
    target.registry.default(obj)
    if context.on_request_object is not None:
        context.on_request_object(obj)
    duplicate_owners.dedup(obj, context.warnings)


def ensure_namespace(obj: Object, target: Target, namespace: str) -> None:
    """Sets the object's namespace from the request, and rejects a mismatch.

    Source: apiserver/pkg/registry/rest/meta.go.
    """
    metadata = obj.get("metadata")
    if metadata is None:
        metadata = obj["metadata"] = {}
    stated = metadata.get("namespace") or ""
    wanted = namespace if target.namespaced else ""
    if stated == wanted:
        return
    if not stated:
        metadata["namespace"] = wanted
    elif not wanted:
        del metadata["namespace"]
    else:
        raise errors.bad_request(
            "the namespace of the provided object does not match the namespace sent on the request"
        )


async def create(
    request: http.Request, context: RequestContext, query: options.Query, target: Target
) -> http.Response:
    form = target.form(request, query)
    chosen = options.write_options(query, "CreateOptions")
    context.dry_run, context.field_manager = chosen.dry_run, chosen.field_manager
    registry = target.registry
    data = await bodies.read(request, context, target)
    obj = await read_object(request, context, data, target, chosen.field_validation)
    ensure_namespace(obj, target, target.namespace(context))
    _check_subresource_name(context, target, obj)
    if not context.info.subresource:
        for field in _SYSTEM_FIELDS:
            obj["metadata"].pop(field, None)
    await offloading.run(_complete, context, target, obj)
    manager = managed_fields.manager_of(chosen.field_manager, context.user_agent)
    await update_managed_fields(target, context, None, obj, manager)
    attributes = target.attributes("CREATE", context, obj, None, _shown(chosen, "CreateOptions"))
    await mutate(target, attributes)
    assert attributes.object is not None

    async def validating(new: Object | None, old: Object | None) -> None:
        attributes.object = new
        if new is not None and not context.info.name:
            attributes.name = meta.name_of(new)
        await target.admission.validate(attributes)

    namespace, name = target.namespace(context), context.info.name
    try:
        reply = await registry.create(context, namespace, name, attributes.object, validating)
    except errors.StatusError as error:
        kept = attributes.object
        if kept is None or not is_too_large(error) or not kept["metadata"].pop("managedFields", None):
            raise
        reply = await registry.create(context, namespace, name, kept, validating)
    return await respond(request, context, reply, form, target, 201)


async def update_managed_fields(
    target: Target, context: RequestContext, old: Object | None, obj: Object, manager: str
) -> None:
    """Updates the managed fields, including fields of disabled features."""
    if target.fields is None:
        return
    for holder, name, value in context.off:
        holder[name] = value
    await offloading.drive(target.fields.update(old, obj, manager))
    for holder, name, _ in context.off:
        holder.pop(name, None)


def _check_subresource_name(context: RequestContext, target: Target, obj: Object) -> None:
    """Checks the name in a subresource's body against the URL. A TokenRequest may omit it."""
    name = context.info.name
    if not name or not context.info.subresource:
        return
    kind, stated = target.registry.kind, meta.name_of(obj)
    if stated == name:
        return
    if kind.kind in ("Binding", "Eviction"):
        raise errors.bad_request(f"name in URL does not match name in {kind.kind} object")
    if stated:
        text = "must match the service account name if specified"
        raise errors.invalid(
            kind.kind, name, [errors.field_invalid("metadata.name", stated, text)], kind.group
        )


def _shown(chosen: options.WriteOptions, kind: str) -> Object:
    shown: Object = {"kind": kind, "apiVersion": "meta.k8s.io/v1"}
    if chosen.dry_run:
        shown["dryRun"] = ["All"]
    if chosen.field_manager:
        shown["fieldManager"] = chosen.field_manager
    return shown


def build_response(
    request: http.Request, reply: Reply, form: negotiation.Form, target: Target, status: int
) -> http.Response:
    if isinstance(reply, Entry) and form.plain:
        return responses.from_bytes(request, reply.data, form, status)
    if not isinstance(reply, Entry) and reply.get("kind") == "Status":
        reply = {**reply, "code": reply.get("code") or status}
        status = int(reply["code"])
    rendering = target.rendering(form)
    return responses.from_bytes(request, rendering.one(reply), form, status)


async def respond(
    request: http.Request,
    context: RequestContext,
    reply: Reply,
    form: negotiation.Form,
    target: Target,
    status: int,
) -> http.Response:
    """Builds the response, in a worker if the object is expensive to convert."""
    if (
        responses.is_costly(request, form, len(reply.data))
        if isinstance(reply, Entry)
        else offloading.is_heavy()
    ):
        return await offloading.offload(
            context.user.name, build_response, request, reply, form, target, status
        )
    return build_response(request, reply, form, target, status)


def check_name(context: RequestContext, target: Target, obj: Object) -> None:
    """Checks that the name in the body matches the URL.

    Source: handlers/rest.go (checkName).
    """
    name, namespace = context.info.name, target.namespace(context)
    stated, stated_namespace = meta.name_of(obj), meta.namespace_of(obj)
    if not stated:
        raise errors.bad_request(
            f"the name of the object ({name} based on URL) was undeterminable: name must be provided"
        )
    if stated != name:
        raise errors.bad_request(
            f"the name of the object ({stated}) does not match the name on the URL ({name})"
        )
    if namespace and stated_namespace and stated_namespace != namespace:
        raise errors.bad_request(
            f"the namespace of the object ({stated_namespace}) does not match the namespace on the request "
            f"({namespace})"
        )


async def update(
    request: http.Request, context: RequestContext, query: options.Query, target: Target
) -> http.Response:
    form = target.form(request, query)
    chosen = options.write_options(query, "UpdateOptions")
    context.dry_run, context.field_manager = chosen.dry_run, chosen.field_manager
    registry = target.registry
    manager = managed_fields.manager_of(chosen.field_manager, context.user_agent)
    data = await bodies.read(request, context, target)

    async def read(field_validation: str) -> Object:
        obj = await read_object(request, context, data, target, field_validation)
        ensure_namespace(obj, target, target.namespace(context))
        check_name(context, target, obj)
        return obj

    body: Object | None = await read(chosen.field_validation)

    async def transform(old: Object | None) -> Object:
        nonlocal body
        # Admission changes the object in place: each attempt starts from what the client sent.
        obj, body = body, None
        if obj is None:
            obj = await read("Ignore")
        if context.may_deepen:
            await offloading.run(bodies.check_depth, obj, old)
        await offloading.run(_complete, context, target, obj)
        await update_managed_fields(target, context, old, obj, manager)
        return await admit(target, context, obj, old, chosen)

    validating = validating_update(target, context, chosen)
    namespace, name = target.namespace(context), context.info.name
    try:
        reply, created = await registry.update(context, namespace, name, transform, validating)
    except errors.StatusError as error:
        if not is_too_large(error):
            raise
        reply, created = await registry.update(
            context, namespace, name, without_managed_fields(transform), validating
        )
    return await respond(request, context, reply, form, target, 201 if created else 200)


def is_too_large(error: errors.StatusError) -> bool:
    """Whether the datastore rejected an object as too large. It may fit without managed fields."""
    return error.code == 413 or isinstance(error, ValueTooLarge)


def without_managed_fields(transform: UpdateTransform) -> UpdateTransform:
    async def smaller(old: Object | None) -> Object:
        obj = await transform(old)
        obj["metadata"].pop("managedFields", None)
        return obj

    return smaller


async def mutate(target: Target, attributes: AdmissionAttributes) -> None:
    """Runs mutating admission, then reverts invalid managed fields and drops duplicate owners."""
    assert attributes.object is not None
    before = (attributes.object.get("metadata") or {}).get("managedFields")
    await target.admission.mutate(attributes)
    obj, warnings = attributes.object, attributes.context.warnings
    if obj is not None:
        await offloading.run(_after_admission, obj, before, warnings)


def _after_admission(obj: Object, before: list[Object] | None, warnings: list[str]) -> None:
    managed_entries.after_admission(obj, before, warnings)
    duplicate_owners.dedup(obj, warnings, after_admission=True)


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
    attributes = target.attributes(operation, context, obj, old, _shown(chosen, _OPTIONS[operation]))
    await mutate(target, attributes)
    assert attributes.object is not None
    return attributes.object


def validating_update(
    target: Target, context: RequestContext, chosen: options.WriteOptions, kind: str = ""
) -> Validating:
    """Returns validating admission of an update or patch. ``kind`` is unused."""

    async def validating(new: Object | None, old: Object | None) -> None:
        operation: Operation = "UPDATE" if old is not None else "CREATE"
        if old is None:
            await target.authorize_creation(context)
        shown = _shown(chosen, _OPTIONS[operation])
        await target.admission.validate(target.attributes(operation, context, new, old, shown))

    return validating


def _validating_delete(target: Target, context: RequestContext, chosen: Object, name: str = "") -> Validating:
    shown = {**chosen, "kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1"}

    async def validating(new: Object | None, old: Object | None) -> None:
        attributes = target.attributes("DELETE", context, None, old, shown)
        attributes.name = name or attributes.name
        await target.admission.mutate(attributes)
        await target.admission.validate(attributes)

    return validating


async def _delete_body(request: http.Request, context: RequestContext, target: Target) -> Object | None:
    data = await bodies.read(request, context, target)
    if not data:
        return None
    media = request.headers.get("content-type", "")
    if "yaml" in media.lower():
        await bodies.expect_aliases(context, data)
    try:
        return (await offloading.run(body_decoding.decode, data, media, options.DELETE_OPTIONS)).obj
    except errors.StatusError as error:
        # Errors in DeleteOptions report only the cause, without the expected kind.
        raise errors.StatusError(error.code, error.reason, _cause(error.message)) from error


def _cause(message: str) -> str:
    """A decoding error without the kind before it and the start of the body after it."""
    if lead := _MESSAGE_PREFIX.match(message):
        message = message[lead.end() :]
    cause, bracket, shown = message.rpartition(" (")
    return cause if bracket and shown.endswith(")") and not {*"()"} & {*shown[:-1]} else message


async def delete(
    request: http.Request, context: RequestContext, query: options.Query, target: Target
) -> http.Response:
    form = target.form(request, query)
    body = await _delete_body(request, context, target)
    chosen, context.dry_run = options.delete_options(query, body)
    info = context.info
    if chosen.ignore_store_read_error:
        await target.authorize_unsafe_delete(context)
    reply, gone = await target.registry.delete(
        context, target.namespace(context), info.name, chosen, _validating_delete(target, context, body or {})
    )
    status = 202 if not gone and chosen.orphan_dependents is False else 200
    if chosen.ignore_store_read_error and not isinstance(reply, Entry):
        return responses.from_object(request, reply, form, status)
    if gone and info.resource not in _RETURN_DELETED and not info.subresource:
        obj = reply.decode() if isinstance(reply, Entry) else reply
        if obj.get("kind") != "Status":
            return responses.from_object(request, _deleted(context, obj), form, status)
    return await respond(request, context, reply, form, target, status)


def _deleted(context: RequestContext, obj: Object) -> Object:
    details = {"name": context.info.name, "kind": context.info.resource, "uid": meta.uid_of(obj)}
    if context.info.group:
        details["group"] = context.info.group
    return {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details}


async def delete_collection(
    request: http.Request, context: RequestContext, query: options.Query, target: Target
) -> http.Response | None:
    form = target.form(request, query, is_list=True)
    body = await _delete_body(request, context, target)
    chosen, context.dry_run = options.delete_options(query, body)
    if chosen.ignore_store_read_error:
        text = "is not allowed with DELETECOLLECTION, try again after removing the option"
        problem = errors.field_invalid("ignoreStoreReadErrorWithClusterBreakingPotential", True, text)
        raise errors.invalid("DeleteOptions", "", [problem], "meta.k8s.io")

    def validating(obj: Object) -> Validating:
        return _validating_delete(target, context, body or {}, meta.name_of(obj))

    deleted = await target.registry.delete_collection(
        context, target.namespace(context), chosen, options.list_options(query), validating
    )
    return await read.send_list(request, context, target, form, deleted)
