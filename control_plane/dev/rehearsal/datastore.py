"""Reads a snapshot from a stream, decrypts it, and keeps its objects in a datastore in memory."""

import contextlib
import hashlib
import mmap
import os
import struct
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Final

import msgspec
import yaml

from control_plane.api import meta, protobuf, scheme, stored_versions, yaml_merges
from control_plane.apiserver.storage import sqlite, sqlite_table, value
from control_plane.apiserver.storage.encryption import configuration, providers, transformer
from control_plane.dev.rehearsal.findings import Findings, RehearsalError
from control_plane.lib import rehearsal_protocol as protocol
from control_plane.lib.datastore_files import bolt, encryption_at_rest

_IN_MEMORY: Final = Path(":memory:")
_CHUNK: Final = 1 << 20
_TRUNCATED: Final = "the snapshot is incomplete"
_MEMORY_PER_STORED_BYTE: Final = 12
"""The datastore, the watch cache and the informers each hold a copy, and decoded objects are larger."""
_BUILT_IN: Final = {(resource.group, resource.resource): resource for resource in scheme.RESOURCES}
_TRANSIENT_PREFIXES: Final = ("/registry/events/", "/registry/masterleases/", "/registry/peerserverleases/")
_KMS_PREFIX: Final = b"k8s:enc:kms:"


class MemoryBackend(sqlite.SQLiteBackend):
    """The SQLite backend without a file. Fill ``table`` before the server starts."""

    def __init__(self) -> None:
        super().__init__(_IN_MEMORY, synchronous="OFF")
        self.table = sqlite_table.Table(_IN_MEMORY, "OFF")

    def _acquire_file_lock(self) -> None:
        """No other process can open this datastore, so it needs no lock."""

    async def _open_table(self) -> int:
        self._inline_table = self.table
        return self.table.revision

    async def db_size_bytes(self) -> int:
        return 0


class Contents:
    """What was loaded from a snapshot, and what was omitted."""

    def __init__(self) -> None:
        self.loaded_keys: list[str] = []
        #: The resource and name of each object that exists in the cluster but not in the copy.
        self.omitted_objects: set[tuple[str, str]] = set()
        #: The stored API version of each custom resource, by key.
        self.cr_api_versions_by_key: dict[str, str] = {}
        #: The CRDs that have a conversion webhook in the cluster, but not in the copy.
        self.webhook_conversion_crds: set[str] = set()

    def record_omitted(self, key: str) -> str:
        """Records that an object is not in the copy, and returns its name for a finding."""
        _, resource = transformer.group_resource_of(key) or ("", "")
        self.omitted_objects.add((resource, key.rpartition("/")[2]))
        return key.removeprefix("/registry/")


@contextlib.contextmanager
def read_snapshot(
    header: protocol.SnapshotHeader, stream: IO[bytes]
) -> Iterator[Iterable[tuple[str, bytes]]]:
    """Yields the keys and values of the snapshot in ``stream``.

    Raises: RehearsalError.
    """
    if header.format == "rows":
        yield _read_rows(stream)
        return
    if header.size > protocol.MAX_SNAPSHOT_BYTES:
        raise RehearsalError(
            f"the snapshot has {header.size >> 20:,} MiB, and the limit is "
            f"{protocol.MAX_SNAPSHOT_BYTES >> 20:,} MiB"
        )
    _check_available_memory(header.size)
    with mmap.mmap(-1, header.size) as data:
        digest = hashlib.sha256()
        while remaining_bytes := header.size - data.tell():
            chunk = _read_exactly(stream, min(remaining_bytes, _CHUNK))
            digest.update(chunk)
            data.write(chunk)
        if _read_exactly(stream, digest.digest_size) != digest.digest():
            raise RehearsalError("the snapshot does not match its checksum")
        try:
            yield bolt.Snapshot(data)
        except bolt.NotSnapshot as error:
            raise RehearsalError(f"the snapshot cannot be read: {error}") from error


def _read_rows(stream: IO[bytes]) -> Iterator[tuple[str, bytes]]:
    while True:
        key_size, value_size = struct.unpack("!II", _read_exactly(stream, 8))
        if not key_size:
            return
        yield _read_exactly(stream, key_size).decode(), _read_exactly(stream, value_size)


def _read_exactly(stream: IO[bytes], size: int) -> bytes:
    data = stream.read(size)
    if len(data) != size:
        raise RehearsalError(_TRUNCATED)
    return data


def _check_available_memory(required_bytes: int) -> None:
    installed_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    if required_bytes > installed_bytes * 0.8:
        raise RehearsalError(
            f"this cluster needs at least {required_bytes >> 20:,} MiB of free memory, and this computer has "
            f"{installed_bytes >> 20:,} MiB in total"
        )


def build_encryption_rules(content: bytes) -> providers.Rules:
    """Builds the providers of an EncryptionConfiguration. KMS plugins are never started.

    Raises: RehearsalError.
    """
    try:
        document = {"resources": yaml_merges.safe_load(content)["resources"]} if content else {}
        return providers.build_rules(msgspec.convert(document, configuration.EncryptionConfiguration), "")
    except yaml.YAMLError, LookupError, TypeError, ValueError:
        # The parser's message would quote the keys.
        raise RehearsalError("the API server's encryption configuration is invalid") from None


def load(
    entries: Iterable[tuple[str, bytes]],
    request: protocol.Request,
    backend: MemoryBackend,
    findings: Findings,
) -> Contents:
    """Stores the readable objects in ``backend``, and reports the others.

    Raises: RehearsalError if the cluster exceeds a limit.
    """
    rules, contents = build_encryption_rules(request.encryption_config), Contents()
    total: Counter[str] = Counter()
    for key, stored_value in entries:
        if not key.startswith("/registry/") or key.startswith(_TRANSIENT_PREFIXES):
            continue
        total.update(objects=1, bytes=len(stored_value))
        if total["objects"] > protocol.MAX_OBJECTS or total["bytes"] > protocol.MAX_OBJECT_BYTES:
            raise RehearsalError(
                f"the cluster exceeds the limit of {protocol.MAX_OBJECTS:,} objects or "
                f"{protocol.MAX_OBJECT_BYTES >> 20:,} MiB, not counting Events"
            )
        group_resource = transformer.group_resource_of(key)
        if group_resource is None:
            # The allocated node ports, a beta resource, or the remains of a removed API.
            backend.table.create(key, stored_value, 0.0)
            contents.loaded_keys += [] if key.startswith("/registry/ranges/") else [key]
            continue
        if stored_value.startswith(_KMS_PREFIX):
            findings.add(
                "not-rehearsed", "objects that are encrypted with a KMS plugin", contents.record_omitted(key)
            )
            continue
        try:
            plaintext = _decrypt(rules, group_resource, key, stored_value)
        except ValueError:
            text = "cannot be decrypted with the configured keys"
            findings.add("destructive", text, contents.record_omitted(key))
            continue
        try:
            if request.adoption and _has_outdated_api_version(group_resource, key, plaintext):
                text = "objects in old API versions, which the adoption rewrites first"
                findings.add("not-rehearsed", text, contents.record_omitted(key))
                continue
            plaintext = _prepare_stored_value(group_resource, key, plaintext, contents)
        except value.UnreadableValue:
            findings.add("destructive", "cannot be read", contents.record_omitted(key))
            continue
        backend.table.create(key, plaintext, 0.0)
        contents.loaded_keys.append(key)
    backend.table.commit()
    _check_available_memory(total["bytes"] * _MEMORY_PER_STORED_BYTE)
    if not total:
        raise RehearsalError("the snapshot has no objects under /registry")
    return contents


def _decrypt(
    rules: providers.Rules, group_resource: configuration.GroupResource, key: str, stored_value: bytes
) -> bytes:
    """Decrypts as the API server would. Raises: ValueError."""
    chain = rules.chain_for_resource(*group_resource)
    if chain is not None:
        return chain.decrypt(
            configuration.format_group_resource(group_resource), key.encode(), stored_value
        ).value
    if stored_value.startswith(encryption_at_rest.ENCRYPTED_PREFIX):
        raise ValueError("no provider is configured")
    return stored_value


def _has_outdated_api_version(
    group_resource: configuration.GroupResource, key: str, plaintext: bytes
) -> bool:
    """Whether a built-in object is in an old API version. The core group has only ever had v1."""
    resource = _BUILT_IN.get(group_resource)
    if resource is None or not resource.group:
        return False
    if plaintext.startswith(protobuf.MAGIC):
        version = protobuf.stored_kind(plaintext).api_version
    else:
        version = value.decode(key, plaintext)["apiVersion"]
    return version not in (resource.storage_version, *stored_versions.CONVERTED_VERSIONS)


def _prepare_stored_value(
    group_resource: configuration.GroupResource, key: str, plaintext: bytes, contents: Contents
) -> bytes:
    """Returns the value to store. Without their webhooks, custom resources must still be listable.

    Raises: UnreadableValue.
    """
    if group_resource not in _BUILT_IN:
        contents.cr_api_versions_by_key[key] = value.decode(key, plaintext)["apiVersion"]
    elif group_resource[1] == "customresourcedefinitions":
        crd = value.normalize_stored_object(plaintext, value.decode(key, plaintext))
        if ((crd.get("spec") or {}).get("conversion") or {}).get("strategy") == "Webhook":
            contents.webhook_conversion_crds.add(meta.name_of(crd))
            crd["spec"]["conversion"] = {"strategy": "None"}
            return value.encode(crd)
    return plaintext
