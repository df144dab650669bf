"""Enforces ``proxy-body-size``; pure. A Lua filter counts the bodies that have no ``Content-Length``."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from control_plane.lib.gateway.model import Backend
from control_plane.lib.gateway.nginx.output import Output

SCRIPT = "body_limit.lua"
FILTER = "filter lua.body_limit"
#: The first version of HAProxy with Lua filters.
MINIMUM_VERSION = (2, 6)
_TOO_LARGE = ("HTTP/1.1 413 Content Too Large", "content-length: 0", "connection: close", "")


def body_limit_rules(limit: int, output: Output) -> Iterator[str]:
    yield f"http-request return status 413 if {{ req.hdr_val(content-length) gt {limit} }}"
    # Only a chunked HTTP/1 request or an HTTP/2 request can have a body of unknown length.
    assign_rule = f"http-request set-var(txn.body_limit) int({limit})"
    yield f"{assign_rule} if {{ req.fhdr(transfer-encoding) -m found }}"
    has_length, is_tunnel = (f"{{ req.fhdr({name}) -m found }}" for name in ("content-length", "upgrade"))
    yield f"{assign_rule} if {{ fc_http_major 2 }} !{has_length} !{is_tunnel}"
    yield FILTER
    # A filter cannot respond. HAProxy treats its error like a malformed chunk, and sends this file.
    yield f"errorfile 400 {output.add_data_file(_TOO_LARGE)}"


def is_used_by_backends(backends: Iterable[Backend]) -> bool:
    return any(FILTER in backend.lines for backend in backends)


def lua_script() -> bytes:
    return Path(__file__).with_name(SCRIPT).read_bytes()
