"""A small blocking JSON client for the fixtures."""

import http.client
import json
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from control_plane.client.config import load_kubeconfig

_TIMEOUT_SECONDS = 30.0
_USER_AGENT = "kubeforge-testing"
_JSON = "application/json"


class ApiError(Exception):
    """An error response, with its status `code` and message."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


class Client:
    """An API client with one keep-alive connection. It is not thread-safe."""

    def __init__(self, kubeconfig: Path) -> None:
        self._client_config = load_kubeconfig(str(kubeconfig))
        self._ssl_context = self._client_config.ssl_context()
        self._connection: http.client.HTTPSConnection | None = None

    def __call__(
        self, method: str, path: str, body: object = None, *, content: str = _JSON, accept: str = _JSON
    ) -> Any:
        """Send a request and return the decoded response.

        Raises: ApiError, OSError.
        """
        headers = {"User-Agent": _USER_AGENT, "Accept": accept}
        if body is not None:
            headers["Content-Type"] = content
        data = None if body is None else json.dumps(body).encode()
        try:
            response = self._send(method, path, data, headers)
        except http.client.HTTPException, ConnectionError:
            # The server closed the idle connection.
            self.close()
            response = self._send(method, path, data, headers)
        text = response.read()
        status = json.loads(text) if text.startswith(b"{") else {"message": text.decode(errors="replace")}
        if response.status >= 300:
            raise ApiError(response.status, str(status.get("message")))
        return status

    def _send(
        self, method: str, path: str, data: bytes | None, headers: dict[str, str]
    ) -> http.client.HTTPResponse:
        if self._connection is None:
            address = urlsplit(self._client_config.server)
            self._connection = http.client.HTTPSConnection(
                address.hostname or "", address.port, timeout=_TIMEOUT_SECONDS, context=self._ssl_context
            )
        self._connection.request(method, path, data, headers)
        return self._connection.getresponse()

    def merge(self, path: str, patch: object) -> Any:
        """Apply a JSON merge patch.

        Raises: ApiError, OSError.
        """
        return self("PATCH", path, patch, content="application/merge-patch+json")

    def get_or_none(self, path: str) -> Any:
        """The object, or None. Raises: ApiError, OSError."""
        try:
            return self("GET", path)
        except ApiError as error:
            if error.code != 404:
                raise
            return None

    def close(self) -> None:
        """Close the connection. The next request reconnects."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
