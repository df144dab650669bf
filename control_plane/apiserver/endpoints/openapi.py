"""Builds `/openapi/v2`, the `/openapi/v3` index and the v3 document of each group version.

Documents are built on demand and cached compressed, because nothing else needs the descriptions in memory.
kubectl reads v3 for `explain`, patch metadata and field validation support. v2 is available as JSON and
protobuf. v3 is JSON only, and a request for protobuf gets 406.

Source: kubernetes/kube-openapi pkg/handler, pkg/handler3; KEP-2896.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial
from typing import Any, Final

import msgspec

from control_plane import KUBERNETES_VERSION
from control_plane.api import codec, meta, schema, scheme
from control_plane.apiserver import gzip_codec, published_schemas
from control_plane.apiserver.endpoints import openapi_parts, openapi_paths, openapi_v2
from control_plane.apiserver.registry.catalog import Catalog

V2_PROTOBUF: Final = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf"
#: The type that kubectl requests is not a valid media type, so the response uses this one.
V2_PROTOBUF_VALID: Final = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf"
V3_PROTOBUF: Final = "application/com.github.proto-openapi.spec.v3@v1.0+protobuf"

_REFERENCE: Final = re.compile(r'\$ref":"([^"]+)"')
_WRAPPED_REFERENCE: Final = re.compile(rb'"allOf":\[\{("\$ref":"[^"]+")\}\]')
_INFO: Final = {"title": "Kubernetes", "version": KUBERNETES_VERSION}
_BEARER_SECURITY_SCHEME: Final = {
    "BearerToken": {
        "type": "apiKey",
        "description": "Bearer Token authentication",
        "name": "authorization",
        "in": "header",
    }
}
_COMPONENTS: Final = "#/components/schemas/"
_VERSION_PATH: Final = "version"
_VERSION_INFO: Final = "io.k8s.apimachinery.pkg.version.Info"
_DEFINITIONS: Final = "#/definitions/"
_COMPONENT_NAME: Final = re.compile(rb'#/components/schemas/([\w.-]{1,1024}+)"')
_DEFINITION_NAME: Final = re.compile(rb'#/definitions/([\w.-]{1,1024}+)"')
# Types that are always included, even if no path references them.
_ALWAYS_INCLUDED_DEFINITIONS: Final = (
    schema.STATUS,
    schema.DELETE_OPTIONS,
    "io.k8s.apimachinery.pkg.apis.meta.v1.WatchEvent",
)


class Documents:
    """The OpenAPI documents of a catalog, rebuilt on the first request after a change."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._document_cache: dict[str, Any] = {}
        self._json_parts = openapi_parts.Parts(openapi_parts.Json())
        self._protobuf_parts = openapi_parts.Parts(openapi_parts.Protobuf())
        catalog.subscribe(self._clear_cache)

    def _clear_cache(self) -> None:
        # A thread that is still building a document stores it in the discarded dict.
        self._document_cache = {}

    def _get_or_build[T](self, key: str, build: Callable[[], T]) -> T:
        entries = self._document_cache
        if key not in entries:
            entries[key] = build()
        value: T = entries[key]
        return value

    # -- version 2

    def v2_json(self) -> bytes:
        """Returns the v2 document as JSON."""
        return gzip_codec.decompress(self.v2_gzip())

    def v2_gzip(self) -> bytes:
        """Returns the v2 document as compressed JSON."""
        return self._get_or_build("v2", lambda: self._build_v2_document(self._json_parts))

    def v2_protobuf_gzip(self) -> bytes:
        """Returns the v2 document as compressed protobuf."""
        return self._get_or_build("v2 protobuf", lambda: self._build_v2_document(self._protobuf_parts))

    def v2_etag(self) -> str:
        """Returns the quoted ETag of the v2 document."""
        return self._get_or_build("v2 etag", self._compute_v2_etag)

    def _compute_v2_etag(self) -> str:
        digest = hashlib.sha512(_source_digest())
        digest.update(codec.encode(scheme.RESOURCES))
        for served_resource in sorted(
            self._catalog.custom_resource_entries(),
            key=lambda served: (served.resource.group, served.fingerprint),
        ):
            digest.update(codec.encode([served_resource.resource, served_resource.fingerprint]))
        return f'"{digest.hexdigest().upper()}"'

    def _build_v2_document(self, parts: openapi_parts.Parts) -> bytes:
        custom_resources = sorted(
            self._catalog.custom_resource_entries(),
            key=lambda served: (served.resource.group, served.fingerprint),
        )
        custom_versions = {
            (served_resource.resource.group, served_resource.resource.version)
            for served_resource in custom_resources
        }
        builtin_versions = [pair for pair in self._catalog.group_versions() if pair not in custom_versions]
        builtin_spec = cache(lambda: self._build_builtin_spec(builtin_versions))
        # The built-in kinds already reference every shared type that custom resources use.
        paths = {f"{builtin_versions}": lambda: builtin_spec()["paths"]}
        for group, version in sorted(custom_versions):
            resources_json = codec.encode(self._catalog.resources_in_group_version(group, version)).decode()
            paths[resources_json] = partial(self._v2_paths, group, version)
        schemas_by_name = {f"{builtin_versions}": lambda: builtin_spec()["definitions"]}
        for served_resource in custom_resources:
            if served_resource.definitions:
                schemas_by_name[served_resource.fingerprint] = partial(
                    _v2_definitions, served_resource.definitions
                )
        top_level = {
            "swagger": "2.0",
            "info": _INFO,
            "securityDefinitions": _BEARER_SECURITY_SCHEME,
            "security": [{"BearerToken": []}],
        }
        section_parts = [
            parts.encode_section_parts("paths", paths),
            parts.encode_section_parts("definitions", schemas_by_name),
        ]
        return gzip_codec.compress(parts.encoding.join_document(top_level, *section_parts))

    def _v2_paths(self, group: str, version: str) -> meta.Object:
        path_items = openapi_paths.path_items(self._catalog, group, version)
        return {path: _v2_path_item(item) for path, item in path_items.items()}

    def _build_builtin_spec(self, group_versions: Iterable[tuple[str, str]]) -> meta.Object:
        paths: meta.Object = {}
        for group, version in group_versions:
            paths |= self._v2_paths(group, version)
        names = _reachable_definitions(
            [*_referenced_names(paths, _DEFINITION_NAME), *_ALWAYS_INCLUDED_DEFINITIONS]
        )
        definitions = {name: _v2_builtin_schema(name) for name in names}
        return {"paths": dict(sorted(paths.items())), "definitions": definitions}

    # -- version 3

    def v3_index(self) -> bytes:
        """Returns the v3 index. Its URLs contain a hash, which makes the documents cacheable."""
        return self._get_or_build("v3", self._build_v3_index)

    def _build_v3_index(self) -> bytes:
        return codec.encode(
            {
                "paths": {
                    path: {"serverRelativeURL": f"/openapi/v3/{path}?hash={self.v3_hash(path)}"}
                    for path in (*sorted(self._group_version_paths()), _VERSION_PATH)
                }
            }
        )

    def v3_json(self, group_version_path: str) -> bytes | None:
        """One document, for instance of `api/v1` or `apis/apps/v1`; None if that is not served."""
        data = self.v3_gzip(group_version_path)
        return None if data is None else gzip_codec.decompress(data)

    def v3_gzip(self, group_version_path: str) -> bytes | None:
        """Returns a compressed v3 document, or None if it is not served."""
        if group_version_path == _VERSION_PATH:
            return self._get_or_build("v3 version", _version_document)
        group_version = self._group_version_paths().get(group_version_path)
        if group_version is None:
            return None
        return self._get_or_build(f"v3 {group_version_path}", lambda: self._build_v3_document(*group_version))

    def _build_v3_document(self, group: str, version: str) -> bytes:
        paths = msgspec.Raw(codec.encode(openapi_paths.path_items(self._catalog, group, version)))
        kinds = [
            name
            for resource in self._catalog.resources_in_group_version(group, version)
            if (name := schema.definition_of(resource.gvk)) is not None
        ]
        custom_definitions: dict[str, msgspec.Raw] = {}
        for served_resource in self._catalog.custom_resources_in_group_version(group, version):
            for name, definition_schema in (
                served_resource.definitions() if served_resource.definitions else {}
            ).items():
                custom_definitions[name] = msgspec.Raw(codec.encode(definition_schema))
        names = _reachable_definitions(
            [
                *_referenced_names([paths, custom_definitions], _COMPONENT_NAME),
                *kinds,
                *_ALWAYS_INCLUDED_DEFINITIONS,
            ]
        )
        return _v3_document(paths, {**_v3_schemas(names), **custom_definitions})

    def v3_hash(self, group_version_path: str) -> str:
        """Returns a hash of a document's inputs, without building the document."""
        return self._get_or_build(
            f"hash {group_version_path}", lambda: self._compute_v3_hash(group_version_path)
        )

    def _compute_v3_hash(self, group_version_path: str) -> str:
        if group_version_path == _VERSION_PATH:
            return _source_digest().hex().upper()
        group, version = self._group_version_paths()[group_version_path]
        digest = hashlib.sha512(_source_digest())
        digest.update(
            codec.encode([self._catalog.resources_in_group_version(group, version), group_version_path])
        )
        for served_resource in self._catalog.custom_resources_in_group_version(group, version):
            digest.update(served_resource.fingerprint.encode())
        return digest.hexdigest().upper()

    def v3_etag(self, group_version_path: str) -> str:
        """Returns the quoted ETag of a v3 document."""
        return f'"{self.v3_hash(group_version_path)}"'

    def _group_version_paths(self) -> dict[str, tuple[str, str]]:
        return self._get_or_build(
            "paths",
            lambda: {
                openapi_paths.group_version_prefix(group, version)[1:]: (group, version)
                for group, version in self._catalog.group_versions()
            },
        )


def _v3_document(paths: Any, schemas: Mapping[str, Any]) -> bytes:
    components = {"schemas": dict(sorted(schemas.items())), "securitySchemes": _BEARER_SECURITY_SCHEME}
    document = {"openapi": "3.0.0", "info": _INFO, "paths": paths, "components": components}
    return gzip_codec.compress(codec.encode(document))


def _version_document() -> bytes:
    """Builds the compressed v3 document of ``/version``."""
    content = {"application/json": {"schema": {"$ref": _COMPONENTS + _VERSION_INFO}}}
    operation = {
        "tags": ["version"],
        "description": "get the version information for this server",
        "operationId": "getCodeVersion",
        "responses": {
            "200": {"description": "OK", "content": content},
            "401": {"description": "Unauthorized"},
        },
    }
    return _v3_document({"/version/": {"get": operation}}, _v3_schemas([_VERSION_INFO]))


def _v2_definitions(build: Callable[[], Mapping[str, meta.Object]]) -> meta.Object:
    return {
        name: openapi_v2.convert_v3_schema(definition_schema) for name, definition_schema in build().items()
    }


@cache
def _source_digest() -> bytes:
    sources = schema.DEFINITIONS_FILE.read_bytes() + schema.ENUMS_FILE.read_bytes()
    return hashlib.sha512(KUBERNETES_VERSION.encode() + sources).digest()


def _referenced_names(content: Any, reference: re.Pattern[bytes]) -> Iterable[str]:
    return [name.decode() for name in set(reference.findall(codec.encode(content)))]


def _reachable_definitions(names: Iterable[str]) -> list[str]:
    definitions = schema.definitions()
    visited: set[str] = set()
    while new_names := (definitions.keys() & names) - visited:
        visited |= new_names
        names = _REFERENCE.findall(codec.encode([definitions[name] for name in new_names]).decode())
    return sorted(visited)


def _v3_schemas(names: Iterable[str]) -> dict[str, msgspec.Raw]:
    schemas = published_schemas.encoded_schemas()
    return {name: msgspec.Raw(schemas[name]) for name in names}


def _v2_builtin_schema(name: str) -> meta.Object:
    """OpenAPI v2 allows siblings of $ref. It has no oneOf, so the serialized type is used."""
    text = _WRAPPED_REFERENCE.sub(rb"\1", published_schemas.encoded_schemas()[name])
    text = text.replace(f'"{_COMPONENTS}'.encode(), f'"{_DEFINITIONS}'.encode())
    return dict(
        ("type", "string") if key == "oneOf" else (key, value)
        for key, value in msgspec.json.decode(text).items()
    )


def _v2_path_item(item: meta.Object) -> meta.Object:
    path_parameters = item.get("parameters")
    result: meta.Object = (
        {"parameters": [_v2_parameter(entry) for entry in path_parameters]} if path_parameters else {}
    )
    for method, operation in item.items():
        if method != "parameters":
            result[method] = _v2_operation(operation)
    return result


def _v2_parameter(parameter: meta.Object) -> meta.Object:
    bare_parameter: meta.Object = {key: value for key, value in parameter.items() if key != "schema"}
    return {**bare_parameter, **parameter["schema"]}


def _v2_operation(operation: meta.Object) -> meta.Object:
    result = {key: value for key, value in operation.items() if key not in ("requestBody", "responses")}
    parameters = [_v2_parameter(entry) for entry in operation.get("parameters", ())]
    body = operation.get("requestBody")
    result["consumes"] = list(body["content"]) if body else ["*/*"]
    if body:
        entry: meta.Object = {
            "name": "body",
            "in": "body",
            "schema": _v2_reference(next(iter(body["content"].values()))),
        }
        parameters.insert(0, entry | ({"required": True} if body.get("required") else {}))
    if parameters:
        result["parameters"] = parameters
    response_media_types: dict[str, None] = {}
    responses: meta.Object = {}
    for code, response in operation["responses"].items():
        responses[code] = {"description": response["description"]}
        for media_type, content in response.get("content", {}).items():
            response_media_types[media_type] = None
            responses[code]["schema"] = _v2_reference(content)
    result["produces"] = list(response_media_types)
    result["responses"] = responses
    result["schemes"] = ["https"]
    return result


def _v2_reference(content: meta.Object) -> meta.Object:
    body: meta.Object = content["schema"]
    if "$ref" in body:
        return {"$ref": body["$ref"].replace(_COMPONENTS, _DEFINITIONS)}
    return body
