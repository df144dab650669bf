"""Adds aggregated API servers to the OpenAPI documents.

OpenAPI v3 is fetched on demand, or converted from v2 if the server lacks it. The v2 documents are merged into
one, with schemas and paths left as raw JSON.

Source: k8s.io/kube-aggregator/pkg/controllers/openapi, openapiv3; k8s.io/kube-openapi/pkg/aggregator.
"""

from __future__ import annotations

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
REFRESH = 60.0
TIMEOUT = 10.0
_LIMIT = 16 << 20
_REFERENCE = re.compile(rb'"#/definitions/([^"]+)"')


class Version2(msgspec.Struct, omit_defaults=True):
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


def merge(local: bytes, others: list[tuple[str, bytes]]) -> bytes:
    """Merges OpenAPI v2 documents. ``others`` holds (path prefix, document) pairs.

    Existing definitions are kept, and a conflicting one gets a numeric suffix.
    """
    result = msgspec.json.decode(local, type=Version2)
    for root, data in others:
        added = msgspec.json.decode(data, type=Version2)
        _merge(result, added, root)
    result.paths = dict(sorted(result.paths.items()))
    result.definitions = dict(sorted(result.definitions.items()))
    return msgspec.json.encode(result)


def _merge(result: Version2, added: Version2, root: str) -> None:
    paths = {
        path: item
        for path, item in added.paths.items()
        if (path == root or path.startswith(root + "/")) and path not in result.paths
    }
    needed = _reachable(paths.values(), added.definitions)
    names: dict[bytes, bytes] = {}
    for name in needed:
        chosen = name
        number = 2
        while chosen in result.definitions and not _same(result.definitions[chosen], added.definitions[name]):
            chosen = f"{name}_v{number}"
            number += 1
        if chosen != name:
            names[name.encode()] = chosen.encode()

    def renamed(raw: msgspec.Raw) -> msgspec.Raw:
        if not names:
            return raw
        return msgspec.Raw(
            _REFERENCE.sub(
                lambda match: b'"#/definitions/' + names.get(match[1], match[1]) + b'"', bytes(raw)
            )
        )

    for path, item in paths.items():
        result.paths[path] = renamed(item)
    for name in needed:
        chosen = names.get(name.encode(), name.encode()).decode()
        result.definitions.setdefault(chosen, renamed(added.definitions[name]))
    for name, parameter in added.parameters.items():
        result.parameters.setdefault(name, parameter)


def _same(one: msgspec.Raw, other: msgspec.Raw) -> bool:
    if bytes(one) == bytes(other):
        return True
    return bool(_bare(msgspec.json.decode(one)) == _bare(msgspec.json.decode(other)))


def _bare(value: Any) -> Any:
    """Strips vendor extensions and descriptions, which differ between releases."""
    if isinstance(value, dict):
        return {
            key: _bare(item)
            for key, item in value.items()
            if not (key == "description" and isinstance(item, str)) and not key.startswith("x-kubernetes-")
        }
    return [_bare(item) for item in value] if isinstance(value, list) else value


def _reachable(paths: Any, definitions: dict[str, msgspec.Raw]) -> list[str]:
    found: dict[str, None] = {}
    waiting = [match.decode() for item in paths for match in _REFERENCE.findall(bytes(item))]
    while waiting:
        name = waiting.pop()
        if name not in found and name in definitions:
            found[name] = None
            waiting += [match.decode() for match in _REFERENCE.findall(bytes(definitions[name]))]
    return list(found)


class Documents:
    """Combines the local OpenAPI documents with those of aggregated servers."""

    def __init__(
        self,
        local: openapi.Documents,
        known: services.Services,
        connections: transport.Transport,
        clock: Clock,
    ) -> None:
        self._local = local
        self._services = known
        self._transport = connections
        self._clock = clock
        self._found: dict[str, RemoteDocuments] = {}
        self._merged: dict[str, tuple[str, bytes]] = {}

    async def run(self) -> None:
        """Refreshes the remote documents until cancelled."""
        while True:
            generation = self._services.generation
            await self.refresh()
            await self._services.wait(generation, REFRESH, self._clock)

    async def refresh(self) -> None:
        remotes = list(self._services.remote.values())
        found = await asyncio.gather(*(self._fetch_or_keep(remote) for remote in remotes))
        self._found = {remote.name: item for remote, item in zip(remotes, found, strict=True)}

    async def _fetch_or_keep(self, remote: Remote) -> RemoteDocuments:
        """Fetches a server's documents, or keeps the cached ones while it is unavailable."""
        before = self._found.get(remote.name, RemoteDocuments())
        if not remote.available:
            return before
        try:
            return await self._fetch_documents(remote, before)
        except Exception as error:  # A bad response must not stop this server.
            log.warning("the OpenAPI documents of APIService %s are unusable: %r", remote.name, error)
            return before

    async def _fetch_documents(self, remote: Remote, before: RemoteDocuments) -> RemoteDocuments:
        v3 = await self._index(remote, before.v3 if not before.made else "")
        v2, etag = await self._document(remote, "/openapi/v2", before.v2, before.v2_etag)
        if v3 or not v2:
            return RemoteDocuments(v3, v2, etag)
        if before.made and before.v2 == v2:
            return before
        made = await asyncio.to_thread(openapi_conversion.version_3, v2, remote.root)
        digest = hashlib.sha512(made).hexdigest().upper()
        address = f"/openapi/v3{remote.root}?hash={digest}"
        return RemoteDocuments(address, v2, etag, gzip_codec.compress(made))

    async def _index(self, remote: Remote, before: str) -> str:
        data, _ = await self._document(remote, "/openapi/v3", b"", "")
        if not data:
            return before
        try:
            index = msgspec.json.decode(data, type=Index)
        except msgspec.DecodeError as error:
            log.warning("APIService %s: /openapi/v3 is not a valid index: %s", remote.name, error)
            return before
        entry = index.paths.get(remote.root[1:])
        return entry.serverRelativeURL if entry is not None else ""

    async def _document(self, remote: Remote, target: str, before: bytes, etag: str) -> tuple[bytes, str]:
        """Returns a document and its ETag, or the cached pair if it is unchanged or unavailable."""
        headers = {"Accept": "application/json"}
        if etag:
            headers["If-None-Match"] = etag
        try:
            answer = await self._transport.get(remote, target, headers, timeout=TIMEOUT, limit=_LIMIT)
            if answer.status == 200:
                return answer.body, answer.headers.get("etag", "")
            if answer.status == 404:
                return b"", ""
            if answer.status != 304:
                raise ValueError(f"status {answer.status}")
        except (transport.NoService, transport.Unreachable, OSError, TimeoutError, ValueError) as error:
            log.warning("cannot get %s of APIService %s: %s", target, remote.name, error or "timeout")
        return before, etag

    # -- version 3

    def v3_index(self) -> bytes:
        index = msgspec.json.decode(self._local.v3_index())
        for remote in self._services.remote.values():
            found = self._found.get(remote.name)
            if found is not None and found.v3:
                index["paths"][remote.root[1:]] = {"serverRelativeURL": found.v3}
        index["paths"] = dict(sorted(index["paths"].items()))
        return msgspec.json.encode(index)

    def remote_of(self, group_version_path: str) -> Remote | None:
        """Returns the aggregated server that owns a v3 document, if any."""
        for remote in self._services.remote.values():
            if remote.root[1:] == group_version_path:
                return remote
        return None

    def made(self, remote: Remote) -> bytes:
        """Returns the compressed v3 conversion, which is empty if the server has its own."""
        found = self._found.get(remote.name)
        return b"" if found is None else found.made

    # -- version 2

    def v2_etag(self) -> str:
        digest = hashlib.sha512(self._local.v2_etag().encode())
        for name, found in sorted(self._found.items()):
            digest.update(name.encode())
            digest.update(found.v2)
        return f'"{digest.hexdigest().upper()}"'

    def v2_gzip(self, *, protobuf: bool) -> bytes:
        """Returns the merged v2 document. Call it in a thread, because it takes seconds."""
        etag, form = self.v2_etag(), "protobuf" if protobuf else "json"
        made = self._merged.get(form)
        if made is None or made[0] != etag:
            data = self._protobuf() if protobuf else self._v2()
            made = self._merged[form] = (etag, gzip_codec.compress(data))
        return made[1]

    def _protobuf(self) -> bytes:
        try:
            return openapi_protobuf.encode(msgspec.json.decode(self._v2()))
        except Exception as error:  # A remote document is not valid OpenAPI.
            log.warning("omitting the OpenAPI documents of aggregated API servers: %r", error)
            return gzip_codec.decompress(self._local.v2_protobuf_gzip())

    def _v2(self) -> bytes:
        others = []
        for remote in sorted(self._services.remote.values(), key=lambda item: item.name):
            found = self._found.get(remote.name)
            if found is not None and found.v2:
                others.append((remote.root, found.v2))
        usable = []
        for root, data in others:
            try:
                merge(b"{}", [(root, data)])
            except (msgspec.DecodeError, RecursionError) as error:
                log.warning("the OpenAPI document of %s cannot be merged: %r", root, error)
                continue
            usable.append((root, data))
        return merge(gzip_codec.decompress(self._local.v2_gzip()), usable)
