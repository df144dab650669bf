"""The script and the internal frontend with which HAProxy sends subrequests; pure."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from control_plane.lib.gateway import limits
from control_plane.lib.gateway.model import Backend

SCRIPT = "subrequests.lua"
BASIC, EXTERNAL = "http-request lua.basic_auth", "http-request lua.external_auth"
ERROR_PAGE, RESOLVE = "http-response lua.error_page", "http-request do-resolve"
RESOLVERS = "cluster"


def is_used_by_backends(backends: Iterable[Backend]) -> bool:
    actions = (BASIC, EXTERNAL, ERROR_PAGE, RESOLVE)
    return any(line.startswith(actions) for backend in backends for line in backend.lines)


def _socket_path(admin: str) -> str:
    return str(Path(admin).with_name("auth.sock"))


def lua_script(admin: str, password_socket: str, timeout: int) -> bytes:
    constants = (
        f"local FRONTEND, PASSWORDS = [[unix@{_socket_path(admin)}]], [[unix@{password_socket}]]\n"
        f"local TIMEOUT = {timeout}\n"
        f"local CREDENTIAL_BYTES = {limits.CREDENTIAL_BYTES}\n"
        f"local ERROR_PAGE_BYTES = {limits.ERROR_PAGE_BYTES}\n"
    )
    return constants.encode() + Path(__file__).with_name(SCRIPT).read_bytes()


def config_sections(admin: str, name_servers: Iterable[str]) -> Iterator[str]:
    yield from _SECTIONS.format(socket=_socket_path(admin), resolvers=RESOLVERS).splitlines()
    servers = [f"    nameserver s{number} {server}" for number, server in enumerate(name_servers)]
    yield from servers or ["    parse-resolv-conf"]


_SECTIONS = """
frontend subrequests
    bind unix@{socket} mode 600
    http-request set-var(txn.backend) req.hdr(kubeforge-backend)
    http-request del-header kubeforge-backend
    http-request set-var(txn.host) req.hdr(host),regsub(:[0-9]*$,),rtrim(.),lower
    http-request set-var(txn.path) path
    http-request set-var(txn.uri) pathq
    http-request set-var(txn.method) req.hdr(x-original-method)
    use_backend %[var(txn.backend)]

resolvers {resolvers}
    accepted_payload_size 4096"""
