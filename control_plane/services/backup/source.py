"""Saves a snapshot of the running datastore to a file.

Source: etcd's api/etcdserverpb/rpc.proto (Maintenance.Snapshot), called through the JSON gateway so that
etcdctl is not needed.
"""

import base64
import hashlib
import http.client
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from control_plane.lib.datastore_files import entries, space
from control_plane.lib.tls import trust as tls_trust

_GATEWAYS: Final = ("v3", "v3beta")
"""The gateway's path prefixes. etcd 3.3 uses the second."""
_TIMEOUT: Final = 60.0
_SQLITE: Final = "sqlite://"


class SnapshotError(Exception):
    """The datastore did not provide a valid snapshot."""


class Etcd(msgspec.Struct, frozen=True, kw_only=True):
    """The URLs and TLS files for connecting to etcd."""

    servers: Sequence[str]
    cafile: str
    certfile: str
    keyfile: str


def save(datastore: str, etcd: Etcd, target: Path) -> None:
    """Snapshots the embedded datastore at the URL ``datastore``, or etcd if that is empty.

    Raises: SnapshotError, space.NoSpace.
    """
    if datastore:
        _save_sqlite(datastore.removeprefix(_SQLITE), target)
        _verify_snapshot(target)
        return
    problems = []
    for server in etcd.servers:
        try:
            _save_etcd(server, etcd, target)
            _verify_snapshot(target)
            return
        except (OSError, http.client.HTTPException, msgspec.DecodeError, SnapshotError) as error:
            problems.append(f"{server}: {error}")
    raise SnapshotError("; ".join(problems))


def _verify_snapshot(file: Path) -> None:
    """Reads every object, so that a damaged copy never replaces a good backup. Raises: SnapshotError."""
    try:
        with entries.open_datastore(file) as stored_entries:
            for _ in stored_entries:
                pass
    except entries.Damaged as error:
        raise SnapshotError(f"the copy is damaged: {error}") from error


def _save_sqlite(path: str, target: Path) -> None:
    try:
        with (
            closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as source,
            closing(sqlite3.connect(target)) as target_db,
        ):
            ((size,),) = source.execute(
                "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
            )
            if size > space.available_bytes(target.parent):
                raise space.NoSpace(target.parent.parent)
            source.backup(target_db)
    except sqlite3.Error as error:
        raise SnapshotError(f"{path}: {error}") from error


class _Part(msgspec.Struct, frozen=True):
    blob: str = ""


class _Line(msgspec.Struct, frozen=True):
    result: _Part | None = None
    error: object = None


def _save_etcd(server: str, etcd: Etcd, target: Path) -> None:
    context = tls_trust.client_context(cafile=etcd.cafile)
    context.load_cert_chain(etcd.certfile, etcd.keyfile)
    endpoint = urlsplit(server).netloc
    for gateway in _GATEWAYS:
        with closing(http.client.HTTPSConnection(endpoint, timeout=_TIMEOUT, context=context)) as connection:
            connection.request("POST", f"/{gateway}/maintenance/snapshot", "{}")
            response = connection.getresponse()
            if response.status == http.HTTPStatus.NOT_FOUND:
                continue
            if response.status != http.HTTPStatus.OK:
                raise SnapshotError(f"{response.status} {response.reason}")
            _receive_snapshot(response, target)
            return
    raise SnapshotError("it has no gateway")


def _receive_snapshot(response: http.client.HTTPResponse, target: Path) -> None:
    """Writes the stream, one chunk per line. The last is the checksum for ``etcdctl snapshot restore``."""
    total, trailing_bytes = hashlib.sha256(), b""
    with target.open("wb") as file:
        available = space.available_bytes(target.parent)
        for text in response:
            line = msgspec.json.decode(text, type=_Line)
            if line.result is None:
                raise SnapshotError(f"{line.error}")
            total.update(trailing_bytes)
            trailing_bytes = base64.b64decode(line.result.blob)
            if file.tell() + len(trailing_bytes) > available:
                file.truncate(0)
                raise space.NoSpace(target.parent.parent)
            file.write(trailing_bytes)
    if trailing_bytes != total.digest():
        raise SnapshotError("the snapshot was interrupted")
