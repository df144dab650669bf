"""The admin host's client for downloads, with its CAs and proxy settings.

A response with 408, 429 or 5xx and a connection that breaks are tried again. A server that cannot be reached
at all is not, so that a computer without a network says so at once. Callers verify what they get.
"""

import datetime
import email.utils
import http.client
import io
import math
import ssl
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO

from control_plane.lib.tls import trust as tls_trust
from kubeforge import waiting

TIMEOUT = 60.0
"""Seconds without data."""
_PAUSES = (1.0, 2.0, 4.0)
"""Seconds before each further attempt, unless the server asks for more."""
_MAX_PAUSE = 60.0
_CHUNK_BYTES = 2**22
_UNKNOWN_ISSUER = range(18, 22)
"""OpenSSL's codes for a chain that ends at no trusted certificate."""
_BROKEN = (ConnectionResetError, ConnectionAbortedError, BrokenPipeError, ssl.SSLEOFError)


class Failed(Exception):
    """A download has failed. The message has the cause, but not the URL, which may contain credentials."""


class _Interrupted(OSError):
    """The response stopped before its end."""


class _HttpsOnlyRedirects(urllib.request.HTTPRedirectHandler):
    """Never leaves HTTPS."""

    def redirect_request(self, req: Any, fp: Any, code: int, msg: str, headers: Any, newurl: str) -> Any:
        if req.type == "https" and not newurl.startswith("https://"):
            fp.close()
            raise urllib.error.URLError(f"it redirects to {newurl.partition('?')[0]}, which is not https")
        return super().redirect_request(req, fp, code, msg, headers, newurl)


def build_opener(*, stays_on_https: bool = False) -> urllib.request.OpenerDirector:
    redirects = _HttpsOnlyRedirects if stays_on_https else urllib.request.HTTPRedirectHandler
    https = urllib.request.HTTPSHandler(context=tls_trust.client_context())
    opener = urllib.request.build_opener(redirects, https)
    opener.addheaders = [("User-Agent", "kubeforge")]
    return opener


def read(location: str, *, limit: float, timeout: float = TIMEOUT, stays_on_https: bool = False) -> bytes:
    """Like `save`, but return the content."""
    content = io.BytesIO()
    save(location, content, limit=limit, timeout=timeout, stays_on_https=stays_on_https)
    return content.getvalue()


def save(
    location: str,
    target: BinaryIO,
    *,
    limit: float = math.inf,
    timeout: float = TIMEOUT,
    stays_on_https: bool = False,
    progress: Callable[[str], None] = lambda _: None,
) -> None:
    """Copy a URL or a path of at most `limit` bytes into the empty file `target`.

    Raises: Failed.
    """

    def attempt() -> None:
        target.seek(0)
        target.truncate()
        if "://" in location:
            source = build_opener(stays_on_https=stays_on_https).open(location, timeout=timeout)
        else:
            source = Path(location).open("rb")  # noqa: SIM115
        with source:
            _copy(source, target, limit, progress)

    try:
        with_retries(
            attempt, lambda error, pause: progress(f"{_cause(error)}; trying again in {pause:.0f} s")
        )
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise Failed(_cause(error)) from error


def with_retries[T](
    request: Callable[[], T], report: Callable[[Exception, float], None] = lambda *_: None
) -> T:
    """Return the result of a request made with urllib, or raise the error of its last attempt."""
    pauses = iter(_PAUSES)
    while True:
        try:
            return request()
        except OSError as error:
            if isinstance(error, urllib.error.HTTPError):
                error.close()
            if not _is_transient(error) or (pause := next(pauses, None)) is None:
                raise
            pause = min(max(pause, _requested_pause(error)), _MAX_PAUSE)
            report(error, pause)
            waiting.sleep_sync(pause)


def _copy(source: BinaryIO, target: BinaryIO, limit: float, progress: Callable[[str], None]) -> None:
    length = getattr(source, "length", None)
    total = f" of {length // 2**20}" if length else ""
    while True:
        try:
            chunk = source.read(_CHUNK_BYTES)
        except (TimeoutError, http.client.IncompleteRead) as error:
            raise _Interrupted(f"the connection broke after {target.tell()} bytes: {error}") from error
        if not chunk:
            break
        if target.tell() + len(chunk) > limit:
            raise ValueError(f"it is larger than {limit // 2**20:.0f} MiB")
        target.write(chunk)
        progress(f"{target.tell() // 2**20}{total} MiB downloaded")
    if missing_bytes := getattr(source, "length", 0):
        raise _Interrupted(f"the connection closed with {missing_bytes} bytes left")


def _is_transient(error: OSError) -> bool:
    if isinstance(error, urllib.error.HTTPError):
        return error.code in (408, 429) or error.code >= 500
    cause = error.reason if isinstance(error, urllib.error.URLError) else error
    return isinstance(cause, (_Interrupted, *_BROKEN))


def _requested_pause(error: OSError) -> float:
    """Return the seconds of a Retry-After header, which has a number or a date (RFC 9110, 10.2.3)."""
    value = error.headers.get("Retry-After", "").strip() if isinstance(error, urllib.error.HTTPError) else ""
    if value.isdecimal():
        return float(value)
    try:
        return (
            email.utils.parsedate_to_datetime(value) - datetime.datetime.now(datetime.UTC)
        ).total_seconds()
    except ValueError, TypeError:
        return 0.0


def _cause(error: Exception) -> str:
    if isinstance(error, urllib.error.HTTPError):
        return f"the server responds with {error.code} {error.reason}"
    cause = error.reason if isinstance(error, urllib.error.URLError) else error
    if isinstance(cause, ssl.SSLCertVerificationError) and cause.verify_code in _UNKNOWN_ISSUER:
        return "the server's certificate is from an unknown CA; if that is your company's, set trusted_cas"
    return getattr(cause, "strerror", None) or str(cause) or type(cause).__name__
