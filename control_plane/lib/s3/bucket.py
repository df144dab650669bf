"""The files below one prefix of a bucket.

Source: the API reference of Amazon S3 (PutObject, GetObject, ListObjectsV2, DeleteObject, multipart upload).
"""

import base64
import datetime
import functools
import hashlib
import http.client
import re
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit
from xml.etree import ElementTree

import msgspec

from control_plane.lib.s3 import signature
from control_plane.lib.tls import trust as tls_trust

PART_BYTES: Final = 32 << 20
"""The bytes per part of a multipart upload. One part is held in memory, and S3 allows 10,000 parts."""
SCHEME: Final = "s3://"
_CHUNK: Final = 1 << 20
_TIMEOUT: Final = 60.0
_RETRY_DELAYS: Final = (1.0, 5.0)
"""Seconds before the second try and the third."""
_TRANSIENT_CODES: Final = (
    "RequestTimeout",
    "IncompleteBody",
    "OperationAborted",
    "ConditionalRequestConflict",
)
"""They come with the status 400 or 409."""
_ADDRESS: Final = re.compile(r"s3://([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])((?:/[\w.=-]+)*)/?")
_AWS_REGION: Final = re.compile(r"[a-z]+(-[a-z]+)+-\d+")


class StoreError(Exception):
    """The object storage is unreachable or rejected a request. ``status`` is its HTTP status, or 0."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status

    @property
    def is_permanent(self) -> bool:
        """Whether the storage is full, or will reject the request again for another reason."""
        return self.status == 507 or (400 <= self.status < 500 and self.status not in (408, 429))


class _TransientError(StoreError):
    """A transient error that is worth retrying."""


class Location(msgspec.Struct, frozen=True, kw_only=True):
    """A location in object storage (``s3://bucket/prefix``) and its connection settings.

    ``endpoint`` is empty for AWS. ``ca`` is a PEM bundle, or empty for the system CAs. ``path_style`` puts
    the bucket in the path instead of the hostname. ``proxy`` is an HTTP proxy's URL, with any credentials.
    """

    url: str
    endpoint: str = ""
    region: str = "us-east-1"
    path_style: bool = False
    ca: str = ""
    credentials: signature.Credentials = signature.Credentials()
    proxy: str = ""


def split_url(url: str) -> tuple[str, str]:
    """Splits a URL into bucket and prefix. A non-empty prefix ends in a slash.

    Raises: ValueError.
    """
    match = _ADDRESS.fullmatch(url)
    if match is None:
        raise ValueError("write it as s3://bucket/prefix")
    prefix = match[2].removeprefix("/")
    return match[1], f"{prefix}/" if prefix else ""


def request_endpoint(location: Location) -> tuple[str, str, str]:
    """Returns the scheme, host and base path for requests."""
    bucket, _ = split_url(location.url)
    endpoint = urlsplit(location.endpoint or f"https://s3.{location.region}.amazonaws.com")
    path = f"{endpoint.path.rstrip('/')}/"
    if location.path_style:
        return endpoint.scheme, endpoint.netloc, f"{path}{bucket}/"
    return endpoint.scheme, f"{bucket}.{endpoint.netloc}", path


class Bucket:
    """A client for the objects under a prefix, to which names are relative.

    Methods make three attempts on transient errors, and follow AWS to the bucket's region.

    Raises: StoreError.
    """

    def __init__(
        self,
        location: Location,
        *,
        part: int = PART_BYTES,
        pause: Callable[[float], None] = time.sleep,
        timeout: float = _TIMEOUT,
    ) -> None:
        self._timeout = timeout
        self._location, self._part_size_bytes, self._sleep = location, part, pause
        self._prefix = split_url(location.url)[1]
        self._scheme, self._host, self._base_path = request_endpoint(location)

    def url(self, name: str) -> str:
        return f"{self._location.url.rstrip('/')}/{name}"

    def list_names(self) -> list[str]:
        """All files directly below the prefix, sorted."""
        pages = self._list_pages({"prefix": self._prefix, "delimiter": "/"})
        keys = (element.text or "" for page in pages for element in page.iterfind("{*}Contents/{*}Key"))
        return sorted(name.removeprefix(self._prefix) for name in keys if name != self._prefix)

    def list_directories(self) -> list[str]:
        """All directories directly below the prefix."""
        return [
            (element.text or "").removeprefix(self._prefix).rstrip("/")
            for page in self._list_pages({"prefix": self._prefix, "delimiter": "/"})
            for element in page.iterfind("{*}CommonPrefixes/{*}Prefix")
        ]

    def list_sizes(self, directory: str) -> dict[str, int]:
        """The sizes of the files at any depth below ``directory``, which ends in a slash."""
        prefix = self._prefix + directory
        return {
            item.findtext("{*}Key", "").removeprefix(prefix): int(item.findtext("{*}Size", "0"))
            for page in self._list_pages({"prefix": prefix})
            for item in page.iterfind("{*}Contents")
        }

    def _list_pages(self, query: dict[str, str]) -> Iterator[ElementTree.Element]:
        while True:
            page = self._request_xml("GET", "", {"list-type": "2", **query})
            yield page
            if not (next_token := page.findtext("{*}NextContinuationToken")):
                return
            query = {**query, "continuation-token": next_token}

    def size(self, name: str) -> int | None:
        """A file's size, or None if it does not exist."""
        try:
            return int(self._request_with_retries("HEAD", self._prefix + name)[0]["content-length"])
        except StoreError as error:
            if error.status == http.HTTPStatus.NOT_FOUND:
                return None
            raise

    @contextmanager
    def open_range(self, name: str, offset: int, length: int) -> Iterator[http.client.HTTPResponse]:
        """Opens a part of a file. An error while it is read is not retried."""
        headers = {"range": f"bytes={offset}-{offset + length - 1}"}
        with ExitStack() as stack:
            yield self._retry(
                lambda: stack.enter_context(self._request("GET", self._prefix + name, extra_headers=headers))
            )

    def put(self, file: Path, name: str) -> None:
        """Uploads a file. The object appears only when it is complete."""
        key = self._prefix + name
        with file.open("rb") as source:
            chunk = source.read(self._part_size_bytes)
            if len(chunk) < self._part_size_bytes:
                self._request_with_retries("PUT", key, body=chunk)
                return
            upload = {
                "uploadId": self._request_xml("POST", key, {"uploads": ""}).findtext("{*}UploadId") or ""
            }
            try:
                tags: list[str] = []
                while chunk:
                    part_query = {"partNumber": str(len(tags) + 1), **upload}
                    tags.append(self._request_with_retries("PUT", key, part_query, chunk)[0]["etag"])
                    chunk = source.read(self._part_size_bytes)
                # This call can return 200 with an error in the body.
                result = self._request_xml("POST", key, upload, _complete_multipart_upload_body(tags))
                if not result.tag.endswith("CompleteMultipartUploadResult"):
                    raise StoreError(f"{self.url(name)}: {_error_message(result)}")
            except BaseException:
                with suppress(StoreError):  # Report the original error.
                    self._request_with_retries("DELETE", key, upload)
                raise

    def get(self, name: str, target: Path) -> None:
        def download() -> None:
            with self._request("GET", self._prefix + name) as response, target.open("wb") as output:
                while chunk := response.read(_CHUNK):
                    output.write(chunk)
                if response.length:
                    raise http.client.IncompleteRead(b"", response.length)

        self._retry(download)

    def delete(self, name: str) -> bool:
        """Deletes an object, and returns whether a versioned bucket keeps its data as an older version."""
        try:
            headers, _ = self._request_with_retries("DELETE", self._prefix + name)
        except StoreError as error:
            # Unlike AWS, Google's storage and others report a missing object, also in a repeated request.
            if error.status == http.HTTPStatus.NOT_FOUND and "NoSuchBucket" not in str(error):
                return False
            raise
        return (
            headers.get("x-amz-delete-marker") == "true" or headers.get("x-amz-version-id", "null") != "null"
        )

    def _request_xml(
        self, method: str, key: str, query: Mapping[str, str], body: bytes = b""
    ) -> ElementTree.Element:
        content = self._request_with_retries(method, key, query, body)[1]
        try:
            return ElementTree.fromstring(content)
        except ElementTree.ParseError as error:
            raise StoreError(
                f"{self._location.url}: the response of {self._host} is not an S3 response"
            ) from error

    def _request_with_retries(
        self, method: str, key: str, query: Mapping[str, str] | None = None, body: bytes = b""
    ) -> tuple[dict[str, str], bytes]:
        def attempt_request() -> tuple[dict[str, str], bytes]:
            with self._request(method, key, query, body) as response:
                return {name.lower(): value for name, value in response.getheaders()}, response.read()

        return self._retry(attempt_request)

    def _retry[ResultT](self, operation: Callable[[], ResultT]) -> ResultT:
        for pause_seconds in (*_RETRY_DELAYS, None):
            try:
                return operation()
            except (OSError, http.client.HTTPException, _TransientError) as error:
                if pause_seconds is None or isinstance(error, ssl.SSLCertVerificationError):
                    route = " through the proxy" if self._location.proxy else ""
                    reason = (
                        error
                        if isinstance(error, _TransientError)
                        else f"{self._host}{route}: {_error_reason(error)}"
                    )
                    status = error.status if isinstance(error, _TransientError) else 0
                    raise StoreError(f"{self._location.url}: {reason}", status) from error
                self._sleep(pause_seconds)
        raise AssertionError("the last try returns or raises")

    @contextmanager
    def _request(
        self,
        method: str,
        key: str,
        query: Mapping[str, str] | None = None,
        body: bytes = b"",
        extra_headers: Mapping[str, str] | None = None,
    ) -> Iterator[http.client.HTTPResponse]:
        path, query_string = (
            signature.canonical_path(self._base_path + key),
            signature.canonical_query(query or {}),
        )
        base_headers = {"host": self._host, **(extra_headers or {})}
        if body:  # Buckets with Object Lock require this checksum.
            digest = hashlib.md5(body, usedforsecurity=False).digest()
            base_headers["content-md5"] = base64.b64encode(digest).decode()
        now = datetime.datetime.now(datetime.UTC)
        location = self._location
        headers = signature.signed_headers(
            method, path, query_string, base_headers, body, location.region, location.credentials, now
        )
        if location.proxy and self._scheme == "http":
            path, headers = f"http://{self._host}{path}", headers | _proxy_headers(location.proxy)
        with closing(self._open_connection()) as connection:
            with suppress(BrokenPipeError, ConnectionResetError):  # The server rejected the request early.
                connection.request(method, f"{path}?{query_string}" if query_string else path, body, headers)
            response = connection.getresponse()
            if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
                raise self._response_error(response)
            yield response

    def _open_connection(self) -> http.client.HTTPConnection:
        proxy = urlsplit(self._location.proxy)
        host = proxy.netloc.rpartition("@")[2] or self._host
        if self._scheme == "http" and proxy.scheme != "https":
            return http.client.HTTPConnection(host, timeout=self._timeout)
        if proxy.scheme == "http" and not proxy.port:
            host += ":80"
        connection = http.client.HTTPSConnection(host, timeout=self._timeout, context=self._tls_context)
        if proxy.scheme and self._scheme == "https":
            connection.set_tunnel(self._host, headers=_proxy_headers(self._location.proxy))
        return connection

    @functools.cached_property
    def _tls_context(self) -> ssl.SSLContext:
        return tls_trust.client_context(cadata=self._location.ca or None)

    def _response_error(self, response: http.client.HTTPResponse) -> StoreError:
        content = response.read()
        try:
            reason = _error_message(ElementTree.fromstring(content))
        except ElementTree.ParseError:
            reason = response.reason
        region = response.getheader("x-amz-bucket-region")
        if region and region != self._location.region:
            reason += f" (the bucket's region is {region})"
            if not self._location.endpoint and _AWS_REGION.fullmatch(region):
                self._location = msgspec.structs.replace(self._location, region=region)
                self._scheme, self._host, self._base_path = request_endpoint(self._location)
                return _TransientError(f"{response.status} {reason}")
        text = f"{response.status} {reason}"
        if response.status >= http.HTTPStatus.INTERNAL_SERVER_ERROR or response.status in (408, 429):
            return _TransientError(text, response.status)
        if reason.partition(":")[0] in _TRANSIENT_CODES:
            return _TransientError(text)
        return StoreError(f"{self._location.url}: {text}", response.status)


def _proxy_headers(proxy: str) -> dict[str, str]:
    url = urlsplit(proxy)
    if not url.username:
        return {}
    login = f"{unquote(url.username)}:{unquote(url.password or '')}"
    return {"proxy-authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}


def _error_message(error: ElementTree.Element) -> str:
    return f"{error.findtext('{*}Code')}: {error.findtext('{*}Message')}"


def _error_reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


def _complete_multipart_upload_body(tags: list[str]) -> bytes:
    parts = "".join(
        f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"
        for number, tag in enumerate(tags, 1)
    )
    return f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
