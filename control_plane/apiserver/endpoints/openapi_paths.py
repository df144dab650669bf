"""Generates the OpenAPI v3 paths for all operations on the served resources.

Clients depend on the details: kubectl looks for the `fieldValidation` parameter before it requests strict
validation, and code generators name functions after `operationId`.

Source: kubernetes/kubernetes api/openapi-spec/v3; kubernetes/apiserver pkg/endpoints/installer.go.
"""

from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from control_plane.api import memo, meta, schema, scheme
from control_plane.apiserver.registry.catalog import Catalog

PATCH_TYPES: Final = (
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
)
MEDIA_TYPES: Final = ("application/json", "application/yaml")
WATCH_TYPE: Final = "application/json;stream=watch"

_STATUS: Final = "io.k8s.apimachinery.pkg.apis.meta.v1.Status"
_DELETE_OPTIONS: Final = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions"
_PATCH: Final = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch"

_PARAMETERS: Final[dict[str, tuple[str, str]]] = {
    "pretty": ("string", "If 'true', the response is indented JSON."),
    "allowWatchBookmarks": ("boolean", "Allow watch events of type BOOKMARK."),
    "continue": ("string", "Token from an earlier response, to read the next page of a list."),
    "fieldSelector": ("string", "Return only the objects whose fields match."),
    "labelSelector": ("string", "Return only the objects whose labels match."),
    "limit": ("integer", "The maximum number of items in one response."),
    "resourceVersion": ("string", "How recent the response must be."),
    "resourceVersionMatch": ("string", "How resourceVersion is applied to a list: Exact or NotOlderThan."),
    "sendInitialEvents": ("boolean", "Start a watch with synthetic events for the current state."),
    "timeoutSeconds": ("integer", "Timeout for the call in seconds, regardless of activity."),
    "watch": ("boolean", "Return a stream of changes instead of a list."),
    "dryRun": ("string", "'All' runs every stage but does not persist the result."),
    "fieldManager": ("string", "Name of the actor that makes the change, for managed fields."),
    "fieldValidation": ("string", "What to do about unknown or duplicate fields: Ignore, Warn or Strict."),
    "force": ("boolean", "Take over fields that other managers own; for apply patches only."),
    "gracePeriodSeconds": ("integer", "Seconds until the object is deleted; zero means immediately."),
    "ignoreStoreReadErrorWithClusterBreakingPotential": (
        "boolean", "Delete an object even if it cannot be read back from storage.",
    ),
    "orphanDependents": ("boolean", "Deprecated form of propagationPolicy."),
    "propagationPolicy": ("string", "How dependents are deleted: Orphan, Background or Foreground."),
    "container": ("string", "The container to work on; needed if the pod has more than one."),
    "command": ("string", "The command to run, one parameter for each argument."),
    "stdin": ("boolean", "Redirect the standard input of the call to the container."),
    "stdout": ("boolean", "Redirect the container's standard output to the call."),
    "stderr": ("boolean", "Redirect the container's standard error to the call."),
    "tty": ("boolean", "Allocate a terminal."),
    "ports": ("integer", "The ports to forward; only for the WebSocket protocol."),
    "path": ("string", "The rest of the URL for the proxied request."),
    "follow": ("boolean", "Keep the stream open and send new lines as they come."),
    "insecureSkipTLSVerifyBackend": ("boolean", "Do not check the serving certificate of the kubelet."),
    "limitBytes": ("integer", "Stop after this many bytes."),
    "previous": ("boolean", "Return the log of the container's previous, terminated instance."),
    "sinceSeconds": ("integer", "Return only lines that are newer than this many seconds."),
    "stream": ("string", "Which stream to show: All, Stdout or Stderr."),
    "tailLines": ("integer", "Only this many lines from the end."),
    "timestamps": ("boolean", "Put a timestamp before each line."),
}  # fmt: skip
_LIST_PARAMETERS: Final = (
    "allowWatchBookmarks", "continue", "fieldSelector", "labelSelector", "limit", "resourceVersion",
    "resourceVersionMatch", "sendInitialEvents", "timeoutSeconds", "watch",
)  # fmt: skip
_WRITE_PARAMETERS: Final = ("dryRun", "fieldManager", "fieldValidation")
_DELETE_PARAMETERS: Final = (
    "dryRun", "gracePeriodSeconds", "ignoreStoreReadErrorWithClusterBreakingPotential", "orphanDependents",
    "propagationPolicy",
)  # fmt: skip
_DELETE_COLLECTION_PARAMETERS: Final = tuple(
    name
    for name in dict.fromkeys((*_LIST_PARAMETERS, *_DELETE_PARAMETERS))
    if name not in ("allowWatchBookmarks", "watch")
)
_CONNECT_PARAMETERS: Final[dict[str, tuple[str, ...]]] = {
    "PodExecOptions": ("command", "container", "stderr", "stdin", "stdout", "tty"),
    "PodAttachOptions": ("container", "stderr", "stdin", "stdout", "tty"),
    "PodPortForwardOptions": ("ports",),
    "PodProxyOptions": ("path",),
    "ServiceProxyOptions": ("path",),
    "NodeProxyOptions": ("path",),
}
_LOG_PARAMETERS: Final = (
    "container", "follow", "insecureSkipTLSVerifyBackend", "limitBytes", "previous", "sinceSeconds", "stream",
    "tailLines", "timestamps",
)  # fmt: skip
# For each verb: the HTTP method, the word in operationId, the action and the success codes.
_VERBS: Final[dict[str, tuple[str, str, str, tuple[str, ...]]]] = {
    "list": ("get", "list", "list", ("200",)),
    "get": ("get", "read", "get", ("200",)),
    "create": ("post", "create", "post", ("200", "201", "202")),
    "update": ("put", "replace", "put", ("200", "201")),
    "patch": ("patch", "patch", "patch", ("200", "201")),
    "delete": ("delete", "delete", "delete", ("200", "202")),
    "deletecollection": ("delete", "deleteCollection", "deletecollection", ("200",)),
}
_CODES: Final = {"200": "OK", "201": "Created", "202": "Accepted", "401": "Unauthorized"}
_PROXY_METHODS: Final = {
    "get": "get",
    "create": "post",
    "update": "put",
    "patch": "patch",
    "delete": "delete",
}


def group_version_prefix(group: str, version: str) -> str:
    return f"/apis/{group}/{version}" if group else f"/api/{version}"


def custom_definition_name(kind: meta.GroupVersionKind) -> str:
    """The name of a custom kind's definition: `com.example.v1.Widget` for Widget of example.com/v1."""
    return ".".join((*reversed(kind.group.split(".")), kind.version, kind.kind))


def _definition_name(kind: meta.GroupVersionKind, resource: scheme.Resource) -> str:
    name = schema.definition_of(kind)
    if name is None and _is_custom_resource(resource):
        return custom_definition_name(kind)
    return name or _STATUS


def _is_custom_resource(resource: scheme.Resource) -> bool:
    return scheme.lookup_resource(resource.group, resource.version, resource.resource) is None


def path_items(catalog: Catalog, group: str, version: str) -> dict[str, meta.Object]:
    """All path items of a group and version."""
    result: dict[str, meta.Object] = {}
    base_path = group_version_prefix(group, version)
    result[f"{base_path}/"] = {"get": _api_resources_operation(group, version)}
    for resource in catalog.resources_in_group_version(group, version):
        for path, item in _resource_path_items(resource, base_path):
            result[path] = item
    return dict(sorted(result.items()))


@memo.bounded_cache(16)
def operation_id_group(group: str) -> str:
    """Returns the group's name in operation IDs, such as `RbacAuthorization` or `Core`."""
    segments = (group or "core").removesuffix(".k8s.io").split(".")
    return "".join(segment[:1].upper() + segment[1:] for segment in segments)


def _api_resources_operation(group: str, version: str) -> meta.Object:
    definition_name = "io.k8s.apimachinery.pkg.apis.meta.v1.APIResourceList"
    return {
        "tags": [_operation_tag(group, version)],
        "description": "get available resources",
        "operationId": f"get{operation_id_group(group)}{version.capitalize()}APIResources",
        "responses": _build_responses(("200",), definition_name, MEDIA_TYPES),
    }


def _operation_tag(group: str, version: str) -> str:
    group_name = operation_id_group(group)
    return f"{group_name[:1].lower()}{group_name[1:]}_{version}"


def _resource_path_items(resource: scheme.Resource, base_path: str) -> Iterator[tuple[str, meta.Object]]:
    scope = f"{base_path}/namespaces/{{namespace}}" if resource.namespaced else base_path
    collection = f"{scope}/{resource.resource}"
    common_parameters = (*(("namespace",) if resource.namespaced else ()), "pretty")
    item: meta.Object = {}
    for verb in ("list", "create", "deletecollection"):
        if verb in resource.verbs:
            item[_VERBS[verb][0]] = _build_operation(resource, verb)
    if item:
        yield (
            collection,
            item | {"parameters": [_shared_parameter(name, resource) for name in common_parameters]},
        )
    if resource.namespaced and "list" in resource.verbs:
        all_namespaces = {"get": _build_operation(resource, "list", all_namespaces=True)}
        # The list across all namespaces has no namespace parameter.
        yield (
            f"{base_path}/{resource.resource}",
            all_namespaces | {"parameters": [_shared_parameter("pretty", resource)]},
        )
    item = {
        _VERBS[verb][0]: _build_operation(resource, verb)
        for verb in ("get", "update", "patch", "delete")
        if verb in resource.verbs
    }
    item_parameters = [_shared_parameter(name, resource) for name in ("name", *common_parameters)]
    if item:
        yield f"{collection}/{{name}}", item | {"parameters": item_parameters}
    for entry in resource.subresources:
        yield from _subresource_path_items(
            resource, entry, f"{collection}/{{name}}/{entry.name}", item_parameters
        )


def _subresource_path_items(
    resource: scheme.Resource, entry: scheme.Subresource, path: str, item_parameters: list[meta.Object]
) -> Iterator[tuple[str, meta.Object]]:
    if entry.kind.kind not in _CONNECT_PARAMETERS:
        operations = {_VERBS[verb][0]: _build_operation(resource, verb, entry) for verb in entry.verbs}
        yield path, operations | {"parameters": item_parameters}
        return
    parameters = [
        *item_parameters,
        *(_query_parameter(name) for name in _CONNECT_PARAMETERS[entry.kind.kind]),
    ]
    operations = {
        _PROXY_METHODS[verb]: _connect_operation(resource, entry, _PROXY_METHODS[verb])
        for verb in entry.verbs
    }
    yield path, operations | {"parameters": parameters}
    if entry.name == "proxy":
        path_parameter = {**_query_parameter("path"), "in": "path", "required": True}
        yield (
            f"{path}/{{path}}",
            {
                method: {**operation, "operationId": f"{operation['operationId']}WithPath"}
                for method, operation in operations.items()
            }
            | {"parameters": [*item_parameters, path_parameter]},
        )


def _build_operation(
    resource: scheme.Resource,
    verb: str,
    entry: scheme.Subresource | None = None,
    all_namespaces: bool = False,
) -> meta.Object:
    method, operation_prefix, action, codes = _VERBS[verb]
    kind = entry.kind if entry else resource.gvk
    definition_name = _definition_name(kind, resource)
    text = f"{entry.name} of the specified {resource.kind}" if entry else f"the specified {resource.kind}"
    media_types: tuple[str, ...] = MEDIA_TYPES
    parameters: tuple[str, ...] = ()
    body = ""
    body_media: tuple[str, ...] = ("*/*",)
    match verb:
        case "list":
            definition_name = _definition_name(kind._replace(kind=resource.list_kind), resource)
            text = f"objects of kind {resource.kind}"
            parameters, media_types = _LIST_PARAMETERS, (*MEDIA_TYPES, WATCH_TYPE)
        case "create" | "update":
            parameters, body = _WRITE_PARAMETERS, definition_name
        case "patch":
            parameters, body, body_media = (*_WRITE_PARAMETERS, "force"), _PATCH, PATCH_TYPES
            if _is_custom_resource(resource):
                body_media = PATCH_TYPES[:-1]
        case "delete":
            parameters, body, definition_name = _DELETE_PARAMETERS, _DELETE_OPTIONS, _STATUS
        case "deletecollection":
            parameters, body, definition_name = _DELETE_COLLECTION_PARAMETERS, _DELETE_OPTIONS, _STATUS
            text = f"collection of {resource.kind}"
        case "get" if entry is not None and entry.name == "log":
            parameters, media_types, definition_name = _LOG_PARAMETERS, ("text/plain", *MEDIA_TYPES), ""
    operation: meta.Object = {
        "tags": [_operation_tag(resource.group, resource.version)],
        "description": f"{_verb_description(verb)} {text}",
        "operationId": _operation_id(resource, operation_prefix, entry, all_namespaces),
        # An empty list is lost when a Go client writes the document again.
        **({"parameters": list(map(_query_parameter, parameters))} if parameters else {}),
        "responses": _build_responses(codes, definition_name, media_types),
        "x-kubernetes-action": action,
        "x-kubernetes-group-version-kind": _gvk_extension(kind),
    }
    if body:
        content = {media_type: {"schema": _schema_reference(body)} for media_type in body_media}
        operation["requestBody"] = {
            "content": content,
            "required": verb not in ("delete", "deletecollection"),
        }
        if verb in ("delete", "deletecollection"):
            del operation["requestBody"]["required"]
    del method
    return operation


def _verb_description(verb: str) -> str:
    return {
        "list": "list or watch",
        "get": "read",
        "create": "create",
        "update": "replace",
        "patch": "partially update",
        "delete": "delete",
        "deletecollection": "delete",
    }[verb]


def _operation_id(
    resource: scheme.Resource, operation_prefix: str, entry: scheme.Subresource | None, all_namespaces: bool
) -> str:
    group_version = f"{operation_id_group(resource.group)}{resource.version.capitalize()}"
    kind = resource.kind
    suffix = "".join(segment.capitalize() for segment in entry.name.split("/")) if entry else ""
    if operation_prefix == "deleteCollection":
        return f"delete{group_version}Collection{'Namespaced' if resource.namespaced else ''}{kind}"
    if all_namespaces:
        return f"{operation_prefix}{group_version}{kind}ForAllNamespaces"
    return f"{operation_prefix}{group_version}{'Namespaced' if resource.namespaced else ''}{kind}{suffix}"


def _connect_operation(resource: scheme.Resource, entry: scheme.Subresource, method: str) -> meta.Object:
    group_version = f"{operation_id_group(resource.group)}{resource.version.capitalize()}"
    scope = "Namespaced" if resource.namespaced else ""
    return {
        "tags": [_operation_tag(resource.group, resource.version)],
        "description": f"connect {method.upper()} requests to {entry.name} of {resource.kind}",
        "operationId": (
            f"connect{group_version}{method.capitalize()}{scope}{resource.kind}{entry.name.capitalize()}"
        ),
        "responses": _build_responses(("200",), "", ("*/*",)),
        "x-kubernetes-action": "connect",
        "x-kubernetes-group-version-kind": _gvk_extension(entry.kind),
    }


def _gvk_extension(kind: meta.GroupVersionKind) -> meta.Object:
    return {"group": kind.group, "version": kind.version, "kind": kind.kind}


@cache
def _query_parameter(name: str) -> meta.Object:
    """Returns a query parameter's definition, which is shared and must not be changed."""
    type_, description = _PARAMETERS[name]
    return {
        "name": name,
        "in": "query",
        "description": description,
        "schema": {"type": type_, "uniqueItems": True},
    }


def _shared_parameter(name: str, resource: scheme.Resource) -> meta.Object:
    if name == "pretty":
        return _query_parameter("pretty")
    text = f"name of the {resource.kind}" if name == "name" else "namespace of the objects"
    return {
        "name": name,
        "in": "path",
        "description": text,
        "required": True,
        "schema": {"type": "string", "uniqueItems": True},
    }


def _build_responses(
    codes: tuple[str, ...], definition_name: str, media_types: tuple[str, ...]
) -> meta.Object:
    body: Any = _schema_reference(definition_name) if definition_name else {"type": "string"}
    content = {media_type: {"schema": body} for media_type in media_types}
    responses: meta.Object = {code: {"description": _CODES[code], "content": content} for code in codes}
    return responses | {"401": {"description": _CODES["401"]}}


def _schema_reference(definition_name: str) -> meta.Object:
    return {"$ref": f"#/components/schemas/{definition_name}"}
