"""The HTTP transport for log backends: compression, authentication and error classification."""

import asyncio
import base64
import gzip
import ssl
from typing import Final
from urllib.parse import unquote, urlsplit

from control_plane.lib.http.client import Pool
from control_plane.lib.tls import trust as tls_trust
from control_plane.node.log_shipper.backends import interface

_TIMEOUT: Final = 30.0
_MAX_SHOWN_BYTES: Final = 300
_SMALL_BODY_BYTES: Final = 1024
"""A backend that finds such a request too large is misconfigured."""
_MAX_RESPONSE_BYTES: Final = 32 << 20


class HttpClient:
    """An HTTP client for the backend's URL. ``scheme`` is the Authorization scheme for tokens."""

    def __init__(self, settings: interface.Settings, scheme: str) -> None:
        address = urlsplit(settings.url)
        tls = tls_context(settings.ca) if address.scheme == "https" else None
        self._pool = Pool(address.hostname or "", address.port or (443 if tls else 80), tls)
        self._path = address.path.rstrip("/")
        self._headers = [("Content-Encoding", "gzip"), ("User-Agent", "kubeforge-log-shipper")]
        if settings.token:
            self._headers.append(("Authorization", f"{scheme} {settings.token}"))
        elif name := settings.username or unquote(address.username or ""):
            credentials = f"{name}:{settings.password or unquote(address.password or '')}"
            self._headers.append(
                ("Authorization", f"Basic {base64.b64encode(credentials.encode()).decode()}")
            )
        if settings.tenant:
            self._headers.append(("X-Scope-OrgID", settings.tenant))

    async def post(self, path: str, kind: str, body: bytes) -> tuple[int, bytes]:
        """Posts a body and returns the status and response, which may reject some lines.

        Raises: interface.Unavailable, interface.TooLarge.
        """
        gzip_body = await asyncio.to_thread(gzip.compress, body, 5)
        headers = [*self._headers, ("Content-Type", kind)]
        try:
            async with (
                asyncio.timeout(_TIMEOUT),
                self._pool.exchange("POST", f"{self._path}{path}", headers, gzip_body) as exchange,
            ):
                status, retry_after = exchange.status, exchange.headers.get("Retry-After", "")
                response = bytearray()
                async for chunk in exchange.chunks():
                    response += chunk
                    if len(response) > _MAX_RESPONSE_BYTES:
                        raise interface.Unavailable("its response is too large")
        except TimeoutError as error:
            raise interface.Unavailable(f"no response within {_TIMEOUT:.0f} s") from error
        except OSError as error:
            raise interface.Unavailable(str(error) or type(error).__name__) from error
        if status == 413 and len(body) < _SMALL_BODY_BYTES:
            raise unavailable(status, response)
        if status == 413:
            raise interface.TooLarge
        # Retry proxy and credential errors, which can be fixed and are not caused by the lines.
        if status >= 500 or status in (401, 403, 404, 405, 407, 408, 425, 429) or 300 <= status < 400:
            seconds = float(retry_after) if retry_after.isascii() and retry_after.isdigit() else 0.0
            raise unavailable(status, response, seconds)
        return status, bytes(response)

    async def close(self) -> None:
        self._pool.close()


def unavailable(status: int, response: bytes | bytearray, after: float = 0.0) -> interface.Unavailable:
    """Returns the error for a response that blames no line."""
    return interface.Unavailable(f"it responded with {status}: {response_excerpt(response)}", after)


def response_excerpt(response: bytes | bytearray) -> str:
    """Returns the start of a response as one line."""
    return " ".join(bytes(response[:_MAX_SHOWN_BYTES]).decode(errors="replace").split()) or "nothing"


def tls_context(ca: str) -> ssl.SSLContext:
    """Returns a TLS context that trusts ``ca`` (PEM), or the system CAs if that is empty."""
    return tls_trust.client_context(cadata=ca or None)
