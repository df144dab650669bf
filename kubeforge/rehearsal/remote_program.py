"""Runs on a control-plane machine, and writes a snapshot of the datastore to stdout.

It is sent over SSH and uses only the standard library, because the machine may have neither KubeForge nor
etcdctl. It creates no file. `control_plane.lib.rehearsal_protocol.SnapshotHeader` describes the output.

Source: etcd's api/etcdserverpb/rpc.proto (Maintenance.Snapshot) and its JSON gateway.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import ssl
import struct
import sys
import time
import urllib.parse
from collections.abc import Iterator
from typing import Any

_TIMEOUT = 20
_GATEWAYS = ("v3", "v3beta")
"""etcd 3.3 needs the second prefix."""
_LIVE_ROWS = """
SELECT key, value FROM changes WHERE revision IN (SELECT MAX(revision) FROM changes GROUP BY key)
AND deleted = 0 ORDER BY revision
"""


class SnapshotError(Exception):
    """The datastore gave no snapshot."""


def _snapshot_header(snapshot_format: str, size: int) -> bytes:
    return json.dumps({"format": snapshot_format, "size": size, "time": time.time()}).encode() + b"\n"


def _as_file_path(path_or_pem: str) -> str:
    """Return a path for the ssl module, which reads only files. PEM text gets a file in memory."""
    if "-----BEGIN" not in path_or_pem:
        return path_or_pem
    descriptor = os.memfd_create("pem")
    os.write(descriptor, path_or_pem.encode())
    return f"/proc/self/fd/{descriptor}"


def _connect_to_etcd(endpoint: str, source: dict[str, Any]) -> http.client.HTTPConnection:
    url = urllib.parse.urlsplit(endpoint if "://" in endpoint else f"//{endpoint}")
    host, port = url.hostname or "", url.port or 2379
    if url.scheme == "http" or not (url.scheme or source["ca"] or source["certificate"]):
        return http.client.HTTPConnection(host, port, timeout=_TIMEOUT)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if source["ca"]:
        context.load_verify_locations(_as_file_path(source["ca"]))
    else:
        context.load_default_certs()
    if source["certificate"]:
        context.load_cert_chain(_as_file_path(source["certificate"]), _as_file_path(source["key"]))
    return http.client.HTTPSConnection(host, port, timeout=_TIMEOUT, context=context)


def _etcd_messages(endpoint: str, source: dict[str, Any]) -> Iterator[tuple[bytes, int]]:
    """Yield each part of the snapshot with the bytes that remain. The last part is the checksum."""
    for gateway in _GATEWAYS:
        with contextlib.closing(_connect_to_etcd(endpoint, source)) as connection:
            connection.request("POST", f"/{gateway}/maintenance/snapshot", b"{}")
            response = connection.getresponse()
            if response.status == 404:
                continue
            if response.status != 200:
                raise SnapshotError(f"HTTP {response.status}: {response.read(300).decode(errors='replace')}")
            for line in filter(bytes.strip, response):
                message = json.loads(line)
                if "result" not in message:
                    raise SnapshotError(str(message.get("error"))[:300])
                result = message["result"]
                remaining_bytes = result.get("remaining_bytes") or result.get("remainingBytes") or 0
                yield base64.b64decode(result.get("blob") or ""), int(remaining_bytes)
            return
    raise SnapshotError("its JSON gateway is turned off (--enable-grpc-gateway)")


def _stream_etcd_snapshot(source: dict[str, Any]) -> Iterator[bytes]:
    problems = []
    for endpoint in source["endpoints"]:
        messages = _etcd_messages(endpoint, source)
        try:
            first_chunk, remaining_bytes = next(messages)
        except (OSError, ValueError, StopIteration, SnapshotError, http.client.HTTPException) as error:
            problems.append(f"etcd at {endpoint}: {str(error) or type(error).__name__}")
            continue
        yield _snapshot_header("etcd", len(first_chunk) + remaining_bytes) + first_chunk
        yield from (chunk for chunk, _ in messages)
        return
    raise SnapshotError("; ".join(problems))


def _stream_sqlite_snapshot(path: str) -> Iterator[bytes]:
    import sqlite3  # Minimal Python packages lack it, and etcd does not need it.

    with contextlib.closing(
        sqlite3.connect(f"file:{urllib.parse.quote(path)}?mode=ro", uri=True)
    ) as database:
        rows = database.execute(_LIVE_ROWS)  # One statement reads one consistent state.
        yield _snapshot_header("rows", 0)
        for key, value in rows:
            yield struct.pack("!II", len(key.encode()), len(value)) + key.encode() + value
        yield struct.pack("!II", 0, 0)


def main(source: dict[str, Any]) -> None:
    try:
        for chunk in (
            _stream_sqlite_snapshot(source["sqlite"]) if source["sqlite"] else _stream_etcd_snapshot(source)
        ):
            sys.stdout.buffer.write(chunk)
        sys.stdout.buffer.flush()
    except Exception as error:
        sys.exit(" ".join(str(error).split()) or type(error).__name__)
