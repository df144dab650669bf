"""Small GET requests to identity providers. Source: net/http of Go as the OpenID library uses it."""

import asyncio
import ssl
from urllib.parse import urljoin, urlsplit

from control_plane.apiserver.webhook import connection, error_messages

TIMEOUT = 30.0
_MAX_RESPONSE_BYTES = 8 << 20
_REDIRECTS = (301, 302, 303, 307, 308)
_MAX_REDIRECTS = 10


class FetchError(Exception):
    """The request failed or returned an unexpected status."""


class Fetcher:
    """Fetches HTTPS URLs. It keeps no connections, because key sets are read only every few hours."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self._tls_context = context

    async def get(self, url: str, *, token: str = "") -> connection.Response:
        """Follows redirects and returns a 2xx response.

        Raises: FetchError.
        """
        try:
            async with asyncio.timeout(TIMEOUT):
                for _ in range(_MAX_REDIRECTS + 1):
                    response = await self._get_once(url, token)
                    target = response.headers.get("location", "")
                    if response.status not in _REDIRECTS or not target:
                        break
                    previous_url, url = url, urljoin(url, target)
                    if urlsplit(previous_url).netloc != urlsplit(url).netloc:
                        token = ""
        except TimeoutError as error:
            raise FetchError(f'Get "{url}": {error_messages.DEADLINE_EXCEEDED}') from error
        except (OSError, ValueError) as error:
            raise FetchError(f'Get "{url}": {error_messages.describe_transport_error(error)}') from error
        if not 200 <= response.status < 300:
            raise FetchError(f'Get "{url}": unexpected status {response.status}')
        return response

    async def _get_once(self, url: str, token: str) -> connection.Response:
        parts = urlsplit(url)
        if parts.scheme != "https" or not parts.hostname:
            raise ValueError(f"unsupported protocol scheme {parts.scheme!r}")
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        headers = [("User-Agent", "kube-apiserver"), ("Accept", "*/*"), ("Connection", "close")]
        if token:
            headers.append(("Authorization", f"Bearer {token}"))
        netloc = parts.netloc.rpartition("@")[2]
        request_head = connection.encode_request_head("GET", target, netloc, 0, headers)
        pool = connection.Pool(self._tls_context, parts.hostname)
        try:
            return await pool.exchange(
                parts.hostname, parts.port or 443, request_head, b"", _MAX_RESPONSE_BYTES
            )
        finally:
            pool.close()
