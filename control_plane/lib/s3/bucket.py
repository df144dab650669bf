"""The files below one prefix of a bucket.

Source: the API reference of Amazon S3 (PutObject, GetObject, ListObjectsV2, DeleteObject, multipart upload).
"""

from __future__ import annotations

import base64
import datetime
import hashlib
import http.client
import re
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import urlsplit
from xml.etree import ElementTree

import msgspec

from control_plane.lib.s3 import signature
from control_plane.lib.tls import trust as tls_trust

PART: Final = 32 << 20
"""The bytes per part of a multipart upload. One part is held in memory, and S3 allows 10,000 parts."""
SCHEME: Final = "s3://"
_CHUNK: Final = 1 << 20
_TIMEOUT: Final = 60.0
_PAUSES: Final = (1.0, 5.0)
"""Seconds before the second try and the third."""
_ADDRESS: Final = re.compile(r"s3://([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])((?:/[\w.=-]+)*)/?")
_Answer = TypeVar("_Answer")


class StoreError(Exception):
    """The object storage is unreachable or rejected a request."""


class _TransientError(StoreError):
    """A transient error that is worth retrying."""


class Location(msgspec.Struct, frozen=True, kw_only=True):
    """A location in object storage (``s3://bucket/prefix``) and its connection settings.

    ``endpoint`` is empty for AWS. ``ca`` is a PEM bundle, or empty for the system CAs. ``path_style`` puts
    the bucket in the path instead of the hostname.
    """

    url: str
    endpoint: str = ""
    region: str = "us-east-1"
    path_style: bool = False
    ca: str = ""
    credentials: signature.Credentials = signature.Credentials()


def split(url: str) -> tuple[str, str]:
    """Splits a URL into bucket and prefix. A non-empty prefix ends in a slash.

    Raises: ValueError.
    """
    match = _ADDRESS.fullmatch(url)
    if match is None:
        raise ValueError("write it as s3://bucket/prefix")
    prefix = match[2].removeprefix("/")
    return match[1], f"{prefix}/" if prefix else ""


def address(place: Location) -> tuple[str, str, str]:
    """Returns the scheme, host and base path for requests."""
    bucket, _ = split(place.url)
    endpoint = urlsplit(place.endpoint or f"https://s3.{place.region}.amazonaws.com")
    path = f"{endpoint.path.rstrip('/')}/"
    if place.path_style:
        return endpoint.scheme, endpoint.netloc, f"{path}{bucket}/"
    return endpoint.scheme, f"{bucket}.{endpoint.netloc}", path


class Bucket:
    """A client for the objects under a prefix, to which names are relative.

    Methods make three attempts on transient errors. Raises: StoreError.
    """

    def __init__(
        self, place: Location, *, part: int = PART, pause: Callable[[float], None] = time.sleep
    ) -> None:
        self._place, self._part, self._pause = place, part, pause
        self._prefix = split(place.url)[1]
        self._scheme, self._host, self._root = address(place)

    def url(self, name: str) -> str:
        return f"{self._place.url.rstrip('/')}/{name}"

    def names(self) -> list[str]:
        """All files directly below the prefix, sorted."""
        found: list[str] = []
        query = {"list-type": "2", "prefix": self._prefix, "delimiter": "/"}
        while True:
            answer = self._xml("GET", "", query)
            found += (one.text or "" for one in answer.iterfind("{*}Contents/{*}Key"))
            more = answer.findtext("{*}NextContinuationToken")
            if not more:
                return sorted(name.removeprefix(self._prefix) for name in found if name != self._prefix)
            query["continuation-token"] = more

    def put(self, file: Path, name: str) -> None:
        """Uploads a file. The object appears only when it is complete."""
        key = self._prefix + name
        with file.open("rb") as source:
            part = source.read(self._part)
            if len(part) < self._part:
                self._request_with_retries("PUT", key, body=part)
                return
            upload = {"uploadId": self._xml("POST", key, {"uploads": ""}).findtext("{*}UploadId") or ""}
            try:
                tags: list[str] = []
                while part:
                    place = {"partNumber": str(len(tags) + 1), **upload}
                    tags.append(self._request_with_retries("PUT", key, place, part)[0]["etag"])
                    part = source.read(self._part)
                # This call can return 200 with an error in the body.
                done = self._xml("POST", key, upload, _complete(tags))
                if not done.tag.endswith("CompleteMultipartUploadResult"):
                    raise StoreError(f"{self.url(name)}: {_error_message(done)}")
            except BaseException:
                with suppress(StoreError):  # Report the original error.
                    self._request_with_retries("DELETE", key, upload)
                raise

    def get(self, name: str, target: Path) -> None:
        def download() -> None:
            with self._request("GET", self._prefix + name) as answer, target.open("wb") as out:
                while chunk := answer.read(_CHUNK):
                    out.write(chunk)
                if answer.length:
                    raise http.client.IncompleteRead(b"", answer.length)

        self._retry(download)

    def delete(self, name: str) -> None:
        self._request_with_retries("DELETE", self._prefix + name)

    def _xml(self, method: str, key: str, query: Mapping[str, str], body: bytes = b"") -> ElementTree.Element:
        content = self._request_with_retries(method, key, query, body)[1]
        try:
            return ElementTree.fromstring(content)
        except ElementTree.ParseError as error:
            raise StoreError(
                f"{self._place.url}: the response of {self._host} is not an S3 response"
            ) from error

    def _request_with_retries(
        self, method: str, key: str, query: Mapping[str, str] | None = None, body: bytes = b""
    ) -> tuple[dict[str, str], bytes]:
        def once() -> tuple[dict[str, str], bytes]:
            with self._request(method, key, query, body) as answer:
                return {name.lower(): value for name, value in answer.getheaders()}, answer.read()

        return self._retry(once)

    def _retry(self, work: Callable[[], _Answer]) -> _Answer:
        for pause in (*_PAUSES, None):
            try:
                return work()
            except (OSError, http.client.HTTPException, _TransientError) as error:
                if pause is None or isinstance(error, ssl.SSLCertVerificationError):
                    reason = error if isinstance(error, _TransientError) else f"{self._host}: {_why(error)}"
                    raise StoreError(f"{self._place.url}: {reason}") from error
                self._pause(pause)
        raise AssertionError("the last try returns or raises")

    @contextmanager
    def _request(
        self, method: str, key: str, query: Mapping[str, str] | None = None, body: bytes = b""
    ) -> Iterator[http.client.HTTPResponse]:
        path, asked = signature.path_of(self._root + key), signature.query_of(query or {})
        given = {"host": self._host}
        if body:  # Buckets with Object Lock require this checksum.
            digest = hashlib.md5(body, usedforsecurity=False).digest()
            given["content-md5"] = base64.b64encode(digest).decode()
        now = datetime.datetime.now(datetime.UTC)
        place = self._place
        headers = signature.headers(method, path, asked, given, body, place.region, place.credentials, now)
        with closing(self._connection()) as connection:
            with suppress(BrokenPipeError, ConnectionResetError):  # The server rejected the request early.
                connection.request(method, f"{path}?{asked}" if asked else path, body, headers)
            answer = connection.getresponse()
            if answer.status >= http.HTTPStatus.MULTIPLE_CHOICES:
                raise self._response_error(answer)
            yield answer

    def _connection(self) -> http.client.HTTPConnection:
        if self._scheme == "http":
            return http.client.HTTPConnection(self._host, timeout=_TIMEOUT)
        context = tls_trust.context(cadata=self._place.ca or None)
        return http.client.HTTPSConnection(self._host, timeout=_TIMEOUT, context=context)

    def _response_error(self, answer: http.client.HTTPResponse) -> StoreError:
        content = answer.read()
        try:
            reason = _error_message(ElementTree.fromstring(content))
        except ElementTree.ParseError:
            reason = answer.reason
        region = answer.getheader("x-amz-bucket-region")
        if region and region != self._place.region:
            reason += f" (the bucket's region is {region})"
        text = f"{answer.status} {reason}"
        if answer.status >= http.HTTPStatus.INTERNAL_SERVER_ERROR or answer.status in (408, 429):
            return _TransientError(text)
        return StoreError(f"{self._place.url}: {text}")


def _error_message(error: ElementTree.Element) -> str:
    return f"{error.findtext('{*}Code')}: {error.findtext('{*}Message')}"


def _why(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


def _complete(tags: list[str]) -> bytes:
    parts = "".join(
        f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"
        for number, tag in enumerate(tags, 1)
    )
    return f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
