"""Serves one connection: restic's REST protocol below ``/VOLUME/``, and the calls around a backup.

    GET  /volumes         the node's volumes, with what their PVCs ask for
    POST /VOLUME/open     the password and the copies; creates the repository for the volume's node
    POST /VOLUME/commit   records a snapshot as a copy
    POST /VOLUME/fail     records a failure
    POST /VOLUME/prune    checks the repository, and applies the retention policy

Source: restic.readthedocs.io/en/stable/REST_backend.html.
"""

import base64
import binascii
import errno
import hashlib
import http.server
import logging
import re
import ssl
import time
from collections.abc import Callable, Iterator
from http import HTTPStatus
from typing import Any, Final

import msgspec

from control_plane.lib import backup_target
from control_plane.lib.s3 import bucket
from control_plane.lib.volume_copies import keys, messages, records, requests
from control_plane.services.volume_store import access, connections, storage
from control_plane.services.volume_store.repositories import Repositories

log = logging.getLogger(__name__)

MAX_FILE_BYTES: Final = 256 << 20
"""restic's files have about 16 MiB, unless one directory has millions of entries."""
_MAX_MESSAGE_BYTES: Final = 16 << 10
_CHUNK_BYTES: Final = 1 << 20
_LISTING_TYPE: Final = "application/vnd.x.restic.rest.v2"
_PATH: Final = re.compile(
    rf"/(?P<volume>{records.VOLUME_PATTERN})/(?:(?P<call>open|commit|fail|prune|\?create=true)|config"
    r"|(?P<kind>data|index|keys|locks|snapshots)/(?P<id>[0-9a-f]{64})?)"
)
_RANGE: Final = re.compile(r"bytes=([0-9]{1,18})-([0-9]{0,18})")


class _Refusal(Exception):
    def __init__(self, status: HTTPStatus, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class Backend(msgspec.Struct, frozen=True):
    """``own_certificate`` is the client certificate of this service's own restic, in DER."""

    cluster: access.Cluster
    repositories: Repositories
    own_certificate: bytes


class Handler(http.server.BaseHTTPRequestHandler):
    """``admit`` counts the connection as a node's, and returns False if that exceeds a limit."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    timeout = 300

    def __init__(
        self, connection: ssl.SSLSocket, address: Any, backend: Backend, admit: Callable[[str], bool]
    ) -> None:
        self._admit, self._writable_volume = admit, ""
        self._backend, self._storage = backend, backend.repositories.storage
        self._is_own = connection.getpeercert(binary_form=True) == backend.own_certificate
        certificate: Any = connection.getpeercert()
        subject = [pair for name in certificate["subject"] for pair in name]
        self._node = access.identify(
            dict(subject).get("commonName", ""),
            tuple(value for key, value in subject if key == "organizationName"),
            ssl.cert_time_to_seconds(certificate["notBefore"]),
        )
        self._unread_bytes, self._has_responded = 0, False
        super().__init__(connection, address, None)  # type: ignore[arg-type]

    def log_message(self, format: str, *args: Any) -> None:
        log.debug(format, *args)

    def _serve(self) -> None:
        self._has_responded = False
        try:
            self._unread_bytes = self._content_length()
            self._route()
        except _Refusal as refusal:
            self._refuse(refusal.status, refusal)
        except FileNotFoundError as error:
            self._refuse(HTTPStatus.NOT_FOUND, error)
        except msgspec.DecodeError as error:
            self._refuse(HTTPStatus.BAD_REQUEST, error)
        except messages.VolumeError as error:
            self._refuse(HTTPStatus.CONFLICT, error)
        except access.FAILURES as error:
            self._refuse(HTTPStatus.SERVICE_UNAVAILABLE, Exception(f"the API server: {error}"))
        except backup_target.FAILURES as error:
            # restic repeats a request for a quarter of an hour, unless it is forbidden.
            status = HTTPStatus.FORBIDDEN if _is_permanent(error) else HTTPStatus.SERVICE_UNAVAILABLE
            self._refuse(status, Exception(f"the backup target: {error}"))

    do_GET = do_HEAD = do_POST = do_DELETE = _serve

    def _content_length(self) -> int:
        length = self.headers.get("Content-Length", "0")
        is_chunked = "Transfer-Encoding" in self.headers
        # restic sends an empty body in chunks, and all others with their length.
        if (
            is_chunked and self.rfile.readline(8) + self.rfile.readline(8) != b"0\r\n\r\n"
        ) or not re.fullmatch("[0-9]{1,18}", length):
            self.close_connection = True
            raise _Refusal(HTTPStatus.LENGTH_REQUIRED, "the request needs a Content-Length")
        if int(length) > (MAX_FILE_BYTES if self.command == "POST" else 0):
            self.close_connection = True
            raise _Refusal(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"the limit is {MAX_FILE_BYTES} bytes")
        return int(length)

    def _route(self) -> None:
        node, cluster = self._node, self._backend.cluster
        if not self._is_own and (node is None or not cluster.is_member(node)):
            self.close_connection = True
            raise _Refusal(HTTPStatus.FORBIDDEN, "this is not the certificate of a node's storage service")
        if not self._admit(node.name if node else connections.OWN):
            self.close_connection = True
            raise _Refusal(HTTPStatus.SERVICE_UNAVAILABLE, "volume-store has too many connections")
        if node and (self.command, self.path) == ("GET", "/volumes"):
            self._respond(msgspec.json.encode(cluster.jobs(node)))
            return
        if not (match := _PATH.fullmatch(self.path)):
            raise _Refusal(HTTPStatus.NOT_FOUND, "there is no such path")
        volume, kind, file_id = match["volume"], match["kind"] or "config", match["id"] or ""
        level = self._access_level(volume)
        if match["call"] and self.command == "POST":
            self._respond(msgspec.json.encode(self._call(match["call"], volume, level)))
        elif match["call"] or not access.is_allowed(level, self.command, kind):
            raise _Refusal(HTTPStatus.FORBIDDEN, f"this node may not {self.command} the {kind} of {volume}")
        elif match["kind"] and not file_id:
            self._list(volume, kind)
        else:
            if self.command in ("POST", "DELETE"):
                self._prepare_write(volume, kind, file_id)
            self._transfer(volume, kind, file_id)

    def _prepare_write(self, volume: str, kind: str, file_id: str) -> None:
        repos = self._backend.repositories
        view = repos.view(volume)
        if self._node:
            if view:  # restic's lock has gaps between the commands of a prune. The node's restic retries.
                raise _Refusal(HTTPStatus.SERVICE_UNAVAILABLE, f"{volume} is being pruned")
            if volume != self._writable_volume:
                repos.require_own(volume)
                self._writable_volume = volume
        elif self.command == "POST" and kind == "locks":
            repos.note_own_lock(volume, file_id)
        elif self.command == "POST" and view:
            view.add(kind, file_id, self._unread_bytes)

    def _access_level(self, volume: str) -> access.Level:
        if self._node is None:
            return access.Level.FULL
        if token := self._grant():
            key = self._backend.repositories.keys()[0]
            is_granted = keys.is_granted(key, self._node.name, volume, token, time.time())
            return access.Level.READ if is_granted else access.Level.NONE
        return access.Level.APPEND if self._backend.cluster.owns(self._node, volume) else access.Level.NONE

    def _grant(self) -> str:
        try:
            credentials = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic "))
            return credentials.decode().partition(":")[2]
        except (binascii.Error, ValueError) as error:
            raise _Refusal(HTTPStatus.BAD_REQUEST, "the Authorization header is invalid") from error

    def _call(self, name: str, volume: str, level: access.Level) -> object:
        cluster, repos = self._backend.cluster, self._backend.repositories
        if self._unread_bytes > _MAX_MESSAGE_BYTES:
            raise _Refusal(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, f"the limit is {_MAX_MESSAGE_BYTES} bytes")
        body = b"".join(self._body())
        if level == access.Level.FULL and name == "?create=true":
            return None  # Directories are created with their first file.
        if level == access.Level.READ and name == "open" and self._node:
            repos.note_receiver(volume, self._node.name)
            return repos.open(volume, create=False)
        # The cached permission is not enough here: the volume may have been moved or deleted meanwhile.
        if level != access.Level.APPEND or not (
            self._node and (pv := cluster.own_volume(self._node, volume))
        ):
            raise _Refusal(HTTPStatus.FORBIDDEN, f"{volume} is not a volume of this node")
        if name == "open":
            return repos.open(volume, create=True)
        if name == "commit":
            copy = repos.commit(pv, records.decode(body, messages.Report))
            cluster.record_copy(copy)
            log.info("%s has copied %s as %s", copy.node, volume, copy.id[:8])
            return copy
        if name == "fail":
            cluster.record_failure(volume, records.decode(body, str)[: records.MAX_TEXT])
        elif name == "prune":
            repos.prune(volume, self._node.name)
        return None

    def _list(self, volume: str, kind: str) -> None:
        if self.command != "GET":
            raise _Refusal(HTTPStatus.METHOD_NOT_ALLOWED, "a directory can only be listed")
        sizes = self._storage.sizes(f"{volume}/{kind}")
        sizes = {name.rpartition("/")[2]: size for name, size in sizes.items()}
        view = self._backend.repositories.view(volume) if self._is_own else None
        files = [{"name": name, "size": sizes[name]} for name in sizes if not view or view.shows(kind, name)]
        self._respond(msgspec.json.encode(files), content_type=_LISTING_TYPE)

    def _transfer(self, volume: str, kind: str, file_id: str) -> None:
        name = storage.file_name(volume, kind, file_id)
        if self.command == "HEAD":
            self._start_response(HTTPStatus.OK, self._storage.size(name))
        elif self.command == "GET":
            self._download(name)
        elif self.command == "DELETE":
            if kind != "locks":
                self._storage.delete(name)
            elif not self._backend.repositories.delete_lock(volume, file_id, by_node=not self._is_own):
                raise _Refusal(HTTPStatus.FORBIDDEN, "this is the lock of a prune")
            self._respond(b"")
        else:
            self._storage.write(name, self._verified_body(file_id))
            self._respond(b"")

    def _download(self, name: str) -> None:
        size, wanted = self._storage.size(name), _RANGE.fullmatch(self.headers.get("Range", ""))
        start, end = (int(wanted[1]), min(size, int(wanted[2] or size) + 1)) if wanted else (0, size)
        if start >= end:
            raise _Refusal(HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE, f"{name} has only {size} bytes")
        with self._storage.open(name, start, end - start) as file:
            content_range = {"Content-Range": f"bytes {start}-{end - 1}/{size}"} if wanted else {}
            self._start_response(
                HTTPStatus.PARTIAL_CONTENT if wanted else HTTPStatus.OK, end - start, content_range
            )
            while start < end:
                if not (chunk := file.read(min(_CHUNK_BYTES, end - start))):
                    raise OSError(errno.EIO, f"{name} ended early")
                self.wfile.write(chunk)
                start += len(chunk)

    def _body(self) -> Iterator[bytes]:
        while self._unread_bytes:
            if not (chunk := self.rfile.read(min(_CHUNK_BYTES, self._unread_bytes))):
                raise ConnectionResetError(errno.ECONNRESET, "the client has disconnected")
            self._unread_bytes -= len(chunk)
            yield chunk

    def _verified_body(self, file_id: str) -> Iterator[bytes]:
        """A file's name is the hash of its content, so a node cannot overwrite one with anything else."""
        digest = hashlib.sha256()
        for chunk in self._body():
            # Other uploads take space meanwhile. A prune has its own limit, which includes some reserve.
            if not self._is_own:
                storage.check_free_space(self._storage, len(chunk))
            digest.update(chunk)
            yield chunk
        if file_id and digest.hexdigest() != file_id:
            raise _Refusal(HTTPStatus.BAD_REQUEST, "the content does not match the file's name")

    def _start_response(
        self,
        status: HTTPStatus,
        length: int,
        headers: dict[str, str] | None = None,
        reason: str | None = None,
    ) -> None:
        for _ in self._body():  # Otherwise the client would see a broken connection instead of the response.
            pass
        self._has_responded = True
        self.send_response(status, reason)
        for name, value in {"Content-Length": str(length), **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()

    def _respond(self, body: bytes, content_type: str = "application/json") -> None:
        self._start_response(HTTPStatus.OK, len(body), {"Content-Type": content_type})
        self.wfile.write(body)

    def _refuse(self, status: HTTPStatus, error: Exception) -> None:
        if status != HTTPStatus.NOT_FOUND:
            log.warning("%s %r of %s: %s", self.command, self.path[:200], self.client_address[0], error)
        if self._has_responded:
            self.close_connection = True
        else:  # restic shows the status line, but not the body.
            self._start_response(status, 0, reason=re.sub("[^ -~]", " ", requests.error_text(error)))


def _is_permanent(error: Exception) -> bool:
    if isinstance(error, bucket.StoreError):
        return error.is_permanent
    return isinstance(error, OSError) and error.errno in (
        errno.ENOSPC,
        errno.EDQUOT,
        errno.EROFS,
        errno.EACCES,
    )
