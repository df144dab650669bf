"""Verifies basic authentication for HAProxy, on a Unix socket in the gateway's private directory."""

import asyncio
import base64
from collections import Counter
from collections.abc import Mapping

from control_plane.lib.gateway import limits
from control_plane.lib.gateway.nginx import htpasswd
from control_plane.lib.http import server as http


class PasswordServer:
    """Checks passwords one at a time per namespace, with bounded queues so that none starves others."""

    def __init__(self, socket: str) -> None:
        self.password_hashes: Mapping[str, Mapping[str, str]] = {}
        self._socket_path = socket
        self._pending_by_namespace: Counter[str] = Counter()
        self._locks_by_namespace: dict[str, asyncio.Lock] = {}

    async def run(self) -> None:
        server = http.Server(self._handle_auth_request)
        listener = await asyncio.get_running_loop().create_unix_server(
            server.create_protocol, self._socket_path
        )
        try:
            await asyncio.Event().wait()
        finally:
            listener.close()
            await server.stop()

    async def _handle_auth_request(self, request: http.Request) -> http.Response:
        key = request.path.removeprefix("/")
        namespace, users = key.partition("/")[0], self.password_hashes.get(key)
        if users is None or self._pending_by_namespace[namespace] >= limits.PENDING_PASSWORDS:
            return http.Response(status=503)
        scheme, _, encoded_credentials = request.headers.get("authorization", "").partition(" ")
        try:
            user, _, password = base64.b64decode(encoded_credentials.strip(), validate=True).partition(b":")
        except ValueError:
            return http.Response(status=401)
        password_hash = users.get(user.decode("latin-1"))
        if scheme.lower() != "basic" or password_hash is None:
            return http.Response(status=401)
        self._pending_by_namespace[namespace] += 1
        try:
            async with self._locks_by_namespace.setdefault(namespace, asyncio.Lock()):
                is_valid = await asyncio.to_thread(htpasswd.verify_password, password, password_hash)
        finally:
            self._pending_by_namespace[namespace] -= 1
            if not self._pending_by_namespace[namespace]:
                del self._pending_by_namespace[namespace], self._locks_by_namespace[namespace]
        return http.Response(status=200 if is_valid else 401)
