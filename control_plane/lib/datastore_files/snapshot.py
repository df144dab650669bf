"""Takes a snapshot of a running datastore, for scheduled backups, the installer's backups and rehearsals.

The installer sends this file to machines that run an older release or kubeadm, so it runs on Python 3.10,
and needs only the standard library and no etcdctl.

Source: etcd's api/etcdserverpb/rpc.proto (Maintenance.Snapshot) and its JSON gateway.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import http.client
import json
import math
import os
import ssl
import struct
import sys
import time
import urllib.parse
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

GATEWAYS = ("v3", "v3beta")
"""The gateway's path prefixes. etcd 3.3 needs the second."""
LIVE_ROWS_QUERY = """
SELECT key, value FROM changes WHERE revision IN (SELECT MAX(revision) FROM changes GROUP BY key)
AND deleted = 0 ORDER BY revision
"""
_SAVE_TIMEOUT, _STREAM_TIMEOUT = 60, 20
"""Seconds without data from a member. The reader of a stream waits until every member has been tried."""


class SnapshotError(Exception):
    """The datastore gave no valid snapshot."""


class TooLarge(Exception):
    """The snapshot has more bytes than the caller allows."""


class Source(NamedTuple):
    """How a machine reaches the datastore: a SQLite file, or else etcd's endpoints.

    ``ca``, ``certificate`` and ``key`` are each PEM text or a path on the machine.
    """

    sqlite: str = ""
    endpoints: Sequence[str] = ()
    ca: str = ""
    certificate: str = ""
    key: str = ""


_MEMBER_FAILURES = (OSError, ValueError, SnapshotError, http.client.HTTPException)


def save(
    source: Source,
    target: Path,
    *,
    max_bytes: float = math.inf,
    verify: Callable[[Path], object] = lambda _: None,
) -> None:
    """Writes a copy of SQLite, or a file for ``etcdutl snapshot restore`` from the first member that works.

    If ``verify`` raises SnapshotError for a member's file, the next member is tried.

    Raises: SnapshotError, TooLarge.
    """
    if source.sqlite:
        _save_sqlite(source.sqlite, target, max_bytes)
        verify(target)
        return
    problems = []
    for endpoint in source.endpoints:
        try:
            with target.open("wb") as file:
                for chunk, remaining_bytes in _etcd_chunks(endpoint, source, _SAVE_TIMEOUT):
                    if file.tell() + len(chunk) + remaining_bytes > max_bytes:
                        file.truncate(0)
                        raise TooLarge
                    file.write(chunk)
            verify(target)
            return
        except _MEMBER_FAILURES as error:
            problems.append(_describe(endpoint, error))
    raise SnapshotError("; ".join(problems))


def write_to_stdout(source: Source) -> None:
    """Writes a snapshot without creating a file. ``rehearsal_protocol.SnapshotHeader`` has the format.

    On failure it exits with the reason in one line.
    """
    try:
        sys.stdout.buffer.writelines(_stream_sqlite(source.sqlite) if source.sqlite else _stream_etcd(source))
        sys.stdout.buffer.flush()
    except Exception as error:
        sys.exit(" ".join(str(error).split()) or type(error).__name__)


def _header(snapshot_format: str, size: int) -> bytes:
    return json.dumps({"format": snapshot_format, "size": size, "time": time.time()}).encode() + b"\n"


@contextlib.contextmanager
def _open_sqlite(path: str) -> Iterator[Any]:
    """Yields a read-only connection, and turns SQLite's errors into SnapshotError."""
    import sqlite3  # Minimal Python packages lack it, and etcd does not need it.

    try:
        os.stat(path)
    except FileNotFoundError:
        raise SnapshotError(f"the datastore {path} does not exist; restore it from a backup") from None
    try:
        address = f"file:{urllib.parse.quote(path)}?mode=ro"
        with contextlib.closing(sqlite3.connect(address, uri=True)) as database:
            yield database
    except sqlite3.Error as error:
        raise SnapshotError(f"{path}: {error}") from error


def _save_sqlite(path: str, target: Path, max_bytes: float) -> None:
    import sqlite3

    with _open_sqlite(path) as database, contextlib.closing(sqlite3.connect(target)) as copy:
        size_query = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
        ((size,),) = database.execute(size_query)
        if size > max_bytes:
            raise TooLarge
        database.backup(copy)


def _stream_sqlite(path: str) -> Iterator[bytes]:
    with _open_sqlite(path) as database:
        rows = database.execute(LIVE_ROWS_QUERY)  # One statement reads one consistent state.
        yield _header("rows", 0)
        for key, value in rows:
            yield struct.pack("!II", len(key.encode()), len(value)) + key.encode() + value
        yield struct.pack("!II", 0, 0)


def _stream_etcd(source: Source) -> Iterator[bytes]:
    problems = []
    for endpoint in source.endpoints:
        chunks = _etcd_chunks(endpoint, source, _STREAM_TIMEOUT)
        try:
            first_chunk, remaining_bytes = next(chunks)
        except _MEMBER_FAILURES as error:
            problems.append(_describe(endpoint, error))
            continue
        yield _header("etcd", len(first_chunk) + remaining_bytes) + first_chunk
        yield from (chunk for chunk, _ in chunks)
        return
    raise SnapshotError("; ".join(problems))


def _describe(endpoint: str, error: Exception) -> str:
    return f"etcd at {endpoint}: {str(error) or type(error).__name__}"


def _etcd_chunks(endpoint: str, source: Source, timeout: float) -> Iterator[tuple[bytes, int]]:
    """Yields each part of the snapshot with the bytes that remain. The last part is the others' SHA-256."""
    for gateway in GATEWAYS:
        with contextlib.closing(_connect_to_etcd(endpoint, source, timeout)) as connection:
            connection.request("POST", f"/{gateway}/maintenance/snapshot", b"{}")
            response = connection.getresponse()
            if response.status == 404:
                continue
            if response.status != 200:
                raise SnapshotError(f"HTTP {response.status}: {response.read(300).decode(errors='replace')}")
            digest, chunk = hashlib.sha256(), b""
            for line in filter(bytes.strip, response):
                message = json.loads(line)
                if not (result := message.get("result")):
                    raise SnapshotError(str(message.get("error"))[:300])
                digest.update(chunk)
                chunk = base64.b64decode(result.get("blob") or "")
                yield chunk, int(result.get("remaining_bytes") or result.get("remainingBytes") or 0)
            if chunk != digest.digest():
                raise SnapshotError("the snapshot was interrupted")
            return
    raise SnapshotError("its JSON gateway is turned off (--enable-grpc-gateway)")


def _connect_to_etcd(endpoint: str, source: Source, timeout: float) -> http.client.HTTPConnection:
    url = urllib.parse.urlsplit(endpoint if "://" in endpoint else f"//{endpoint}")
    host, port = url.hostname or "", url.port or 2379
    if url.scheme == "http" or not (url.scheme or source.ca or source.certificate):
        return http.client.HTTPConnection(host, port, timeout=timeout)
    # Like Go, this accepts a CA without key usage, and one that is not a root.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if source.ca:
        context.load_verify_locations(_as_file_path(source.ca))
    else:
        context.load_default_certs()
    if source.certificate:
        context.load_cert_chain(_as_file_path(source.certificate), _as_file_path(source.key))
    return http.client.HTTPSConnection(host, port, timeout=timeout, context=context)


def _as_file_path(path_or_pem: str) -> str:
    """Returns a path for the ssl module, which reads only files. PEM text gets a file in memory."""
    if "-----BEGIN" not in path_or_pem:
        return path_or_pem
    descriptor = os.memfd_create("pem")
    os.write(descriptor, path_or_pem.encode())
    return f"/proc/self/fd/{descriptor}"
