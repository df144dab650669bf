"""Adds aggregated API servers to the OpenAPI documents.

OpenAPI v3 is fetched on demand, or converted from v2 if the server lacks it. The v2 documents are merged into
one, with schemas and paths left as raw JSON.

Source: k8s.io/kube-aggregator/pkg/controllers/openapi, openapiv3; k8s.io/kube-openapi/pkg/aggregator.
"""

import asyncio
import hashlib
import logging
import re
from typing import Any

import msgspec

from control_plane.apiserver import gzip_codec
from control_plane.apiserver.aggregator import openapi_conversion, services, transport
from control_plane.apiserver.aggregator.services import Remote
from control_plane.apiserver.endpoints import openapi, openapi_protobuf
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

#: Seconds.
REFRESH_INTERVAL = 60.0
TIMEOUT = 10.0
_MAX_RESPONSE_BYTES = 16 << 20
_REFERENCE = re.compile(rb'"#/definitions/([^"]+)"')


class OpenAPIV2Document(msgspec.Struct, omit_defaults=True):
    """The top-level fields of an OpenAPI v2 document."""

    swagger: str = "2.0"
    info: msgspec.Raw = msgspec.Raw(b"{}")
    paths: dict[str, msgspec.Raw] = {}
    definitions: dict[str, msgspec.Raw] = {}
    parameters: dict[str, msgspec.Raw] = {}
    responses: dict[str, msgspec.Raw] = {}
    securityDefinitions: dict[str, msgspec.Raw] = {}
    security: list[msgspec.Raw] = []


class RemoteDocuments(msgspec.Struct, frozen=True):
    """The OpenAPI data of a remote group version.

    ``v3`` is the URL of its v3 document. If it has none, ``made`` is a compressed conversion of ``v2``.
    """

    v3: str = ""
    v2: bytes = b""
    v2_etag: str = ""
    made: bytes = b""


class Index(msgspec.Struct):
    """The index at ``/openapi/v3``."""

    class Entry(msgspec.Struct):
        """The location of one group version's document."""

        serverRelativeURL: str = ""

    paths: dict[str, Entry] = {}


def merge_v2_documents(local: bytes, remote_specs: list[tuple[str, bytes]]) -> bytes:
    """Merges OpenAPI v2 documents. ``remote_specs`` holds (path prefix, document) pairs.

    Existing definitions are kept, and a conflicting one gets a numeric suffix.
    """
    result = msgspec.json.decode(local, type=OpenAPIV2Document)
    for root, data in remote_specs:
        added_document = msgspec.json.decode(data, type=OpenAPIV2Document)
        _merge_document_into(result, added_document, root)
    result.paths = dict(sorted(result.paths.items()))
    result.definitions = dict(sorted(result.definitions.items()))
    return msgspec.json.encode(result)


def _merge_document_into(result: OpenAPIV2Document, added_document: OpenAPIV2Document, root: str) -> None:
    paths = {
        path: item
        for path, item in added_document.paths.items()
        if (path == root or path.startswith(root + "/")) and path not in result.paths
    }
    referenced_definitions = _referenced_definitions(paths.values(), added_document.definitions)
    names: dict[bytes, bytes] = {}
    for name in referenced_definitions:
        new_name = name
        suffix_number = 2
        while new_name in result.definitions and not _definitions_equal(
            result.definitions[new_name], added_document.definitions[name]
        ):
            new_name = f"{name}_v{suffix_number}"
            suffix_number += 1
        if new_name != name:
            names[name.encode()] = new_name.encode()

    def rewrite_definition_refs(raw: msgspec.Raw) -> msgspec.Raw:
        if not names:
            return raw
        return msgspec.Raw(
            _REFERENCE.sub(
                lambda match: b'"#/definitions/' + names.get(match[1], match[1]) + b'"', bytes(raw)
            )
        )

    for path, item in paths.items():
        result.paths[path] = rewrite_definition_refs(item)
    for name in referenced_definitions:
        new_name = names.get(name.encode(), name.encode()).decode()
        result.definitions.setdefault(new_name, rewrite_definition_refs(added_document.definitions[name]))
    for name, parameter in added_document.parameters.items():
        result.parameters.setdefault(name, parameter)


def _definitions_equal(left: msgspec.Raw, right: msgspec.Raw) -> bool:
    if bytes(left) == bytes(right):
        return True
    return bool(
        _strip_extensions_and_descriptions(msgspec.json.decode(left))
        == _strip_extensions_and_descriptions(msgspec.json.decode(right))
    )


def _strip_extensions_and_descriptions(value: Any) -> Any:
    """Strips vendor extensions and descriptions, which differ between releases."""
    if isinstance(value, dict):
        return {
            key: _strip_extensions_and_descriptions(item)
            for key, item in value.items()
            if not (key == "description" and isinstance(item, str)) and not key.startswith("x-kubernetes-")
        }
    return [_strip_extensions_and_descriptions(item) for item in value] if isinstance(value, list) else value


def _referenced_definitions(paths: Any, schemas_by_name: dict[str, msgspec.Raw]) -> list[str]:
    visited: dict[str, None] = {}
    pending_names = [match.decode() for item in paths for match in _REFERENCE.findall(bytes(item))]
    while pending_names:
        name = pending_names.pop()
        if name not in visited and name in schemas_by_name:
            visited[name] = None
            pending_names += [match.decode() for match in _REFERENCE.findall(bytes(schemas_by_name[name]))]
    return list(visited)


class Documents:
    """Combines the local OpenAPI documents with those of aggregated servers."""

    def __init__(
        self,
        local: openapi.Documents,
        api_services: services.Services,
        connections: transport.Transport,
        clock: Clock,
    ) -> None:
        self._local_openapi = local
        self._api_services = api_services
        self._transport = connections
        self._clock = clock
        self._remote_documents: dict[str, RemoteDocuments] = {}
        self._merged_v2_cache: dict[str, tuple[str, bytes]] = {}

    async def run(self) -> None:
        """Refreshes the remote documents until cancelled."""
        while True:
            generation = self._api_services.generation
            await self.refresh()
            await self._api_services.wait_for_change(generation, REFRESH_INTERVAL, self._clock)

    async def refresh(self) -> None:
        remotes = list(self._api_services.remotes_by_gv.values())
        documents = await asyncio.gather(
            *(self._fetch_or_keep_cached(remote_server) for remote_server in remotes)
        )
        self._remote_documents = {
            remote_server.name: item for remote_server, item in zip(remotes, documents, strict=True)
        }

    async def _fetch_or_keep_cached(self, remote_server: Remote) -> RemoteDocuments:
        """Fetches a server's documents, or keeps the cached ones while it is unavailable."""
        cached_docs = self._remote_documents.get(remote_server.name, RemoteDocuments())
        if not remote_server.available:
            return cached_docs
        try:
            return await self._fetch_documents(remote_server, cached_docs)
        except Exception as error:  # A bad response must not stop this server.
            log.warning("the OpenAPI documents of APIService %s are unusable: %r", remote_server.name, error)
            return cached_docs

    async def _fetch_documents(self, remote_server: Remote, cached_docs: RemoteDocuments) -> RemoteDocuments:
        v3_url = await self._fetch_v3_url(remote_server, cached_docs.v3 if not cached_docs.made else "")
        v2, etag = await self._fetch_document(
            remote_server, "/openapi/v2", cached_docs.v2, cached_docs.v2_etag
        )
        if v3_url or not v2:
            return RemoteDocuments(v3_url, v2, etag)
        if cached_docs.made and cached_docs.v2 == v2:
            return cached_docs
        v3_document = await asyncio.to_thread(
            openapi_conversion.convert_v2_to_v3, v2, remote_server.path_prefix
        )
        digest = hashlib.sha512(v3_document).hexdigest().upper()
        address = f"/openapi/v3{remote_server.path_prefix}?hash={digest}"
        return RemoteDocuments(address, v2, etag, gzip_codec.compress(v3_document))

    async def _fetch_v3_url(self, remote_server: Remote, cached_url: str) -> str:
        data, _ = await self._fetch_document(remote_server, "/openapi/v3", b"", "")
        if not data:
            return cached_url
        try:
            index = msgspec.json.decode(data, type=Index)
        except msgspec.DecodeError as error:
            log.warning("APIService %s: /openapi/v3 is not a valid index: %s", remote_server.name, error)
            return cached_url
        entry = index.paths.get(remote_server.path_prefix[1:])
        return entry.serverRelativeURL if entry is not None else ""

    async def _fetch_document(
        self, remote_server: Remote, target: str, cached_body: bytes, etag: str
    ) -> tuple[bytes, str]:
        """Returns a document and its ETag, or the cached pair if it is unchanged or unavailable."""
        headers = {"Accept": "application/json"}
        if etag:
            headers["If-None-Match"] = etag
        try:
            response = await self._transport.get(
                remote_server, target, headers, timeout=TIMEOUT, limit=_MAX_RESPONSE_BYTES
            )
            if response.status == 200:
                return response.body, response.headers.get("etag", "")
            if response.status == 404:
                return b"", ""
            if response.status != 304:
                raise ValueError(f"status {response.status}")
        except (transport.NoService, transport.Unreachable, OSError, TimeoutError, ValueError) as error:
            log.warning("cannot get %s of APIService %s: %s", target, remote_server.name, error)
        return cached_body, etag

    # -- version 3

    def v3_index(self) -> bytes:
        index = msgspec.json.decode(self._local_openapi.v3_index())
        for remote_server in self._api_services.remotes_by_gv.values():
            cached_docs = self._remote_documents.get(remote_server.name)
            if cached_docs is not None and cached_docs.v3:
                index["paths"][remote_server.path_prefix[1:]] = {"serverRelativeURL": cached_docs.v3}
        index["paths"] = dict(sorted(index["paths"].items()))
        return msgspec.json.encode(index)

    def remote_for_path(self, group_version_path: str) -> Remote | None:
        """Returns the aggregated server that owns a v3 document, if any."""
        for remote_server in self._api_services.remotes_by_gv.values():
            if remote_server.path_prefix[1:] == group_version_path:
                return remote_server
        return None

    def converted_v3_gzip(self, remote: Remote) -> bytes:
        """Returns the compressed v3 conversion, which is empty if the server has its own."""
        cached_docs = self._remote_documents.get(remote.name)
        return b"" if cached_docs is None else cached_docs.made

    # -- version 2

    def v2_etag(self) -> str:
        digest = hashlib.sha512(self._local_openapi.v2_etag().encode())
        for name, cached_docs in sorted(self._remote_documents.items()):
            digest.update(name.encode())
            digest.update(cached_docs.v2)
        return f'"{digest.hexdigest().upper()}"'

    def v2_gzip(self, *, protobuf: bool) -> bytes:
        """Returns the merged v2 document. Call it in a thread, because it takes seconds."""
        etag, encoding = self.v2_etag(), "protobuf" if protobuf else "json"
        cached_document = self._merged_v2_cache.get(encoding)
        if cached_document is None or cached_document[0] != etag:
            data = self._merged_v2_protobuf() if protobuf else self._merged_v2_json()
            cached_document = self._merged_v2_cache[encoding] = (etag, gzip_codec.compress(data))
        return cached_document[1]

    def _merged_v2_protobuf(self) -> bytes:
        try:
            return openapi_protobuf.encode(msgspec.json.decode(self._merged_v2_json()))
        except Exception as error:  # A remote document is not valid OpenAPI.
            log.warning("omitting the OpenAPI documents of aggregated API servers: %r", error)
            return gzip_codec.decompress(self._local_openapi.v2_protobuf_gzip())

    def _merged_v2_json(self) -> bytes:
        remote_specs = []
        for remote_server in sorted(self._api_services.remotes_by_gv.values(), key=lambda item: item.name):
            cached_docs = self._remote_documents.get(remote_server.name)
            if cached_docs is not None and cached_docs.v2:
                remote_specs.append((remote_server.path_prefix, cached_docs.v2))
        usable_documents = []
        for root, data in remote_specs:
            try:
                merge_v2_documents(b"{}", [(root, data)])
            except (msgspec.DecodeError, RecursionError) as error:
                log.warning("the OpenAPI document of %s cannot be merged: %r", root, error)
                continue
            usable_documents.append((root, data))
        return merge_v2_documents(gzip_codec.decompress(self._local_openapi.v2_gzip()), usable_documents)
