"""Implements RequestMirror, which copies requests to another Service and discards the responses.

HAProxy has no directive for this, so a Lua script resends each request through an internal frontend. The
whole body must fit into a buffer. The script uses a plain socket, because HAProxy 2.4 has no HTTP client.

Source: sigs.k8s.io/gateway-api, apis/v1/httproute_types.go (HTTPRequestMirrorFilter); HAProxy's Lua API 2.4.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path

from control_plane.api.meta import Object
from control_plane.lib.gateway.model import Backend

SCRIPT = "mirrors.lua"
_ACTION = "http-request lua.mirror"


def mirror_directives(backend: str, mirror: Object) -> Iterator[str]:
    """Yields the directives that mirror all or a fraction of requests to ``backend``."""
    fraction = mirror.get("fraction") or {"numerator": mirror.get("percent", 100)}
    numerator, denominator = int(fraction["numerator"]), int(fraction.get("denominator", 100))
    sampling_condition = f" if {{ rand({denominator}) lt {numerator} }}" if numerator < denominator else ""
    yield "http-request wait-for-body time 60s if { req.hdr(content-length) -m found }"
    yield f"{_ACTION} {backend}{sampling_condition}"


def is_used_by_backends(backends: Iterable[Backend]) -> bool:
    return any(line.startswith(_ACTION) for backend in backends for line in backend.lines)


def _socket_path(admin: str) -> str:
    """Returns the internal frontend's socket, in the admin socket's private directory."""
    return str(Path(admin).with_name("mirrors.sock"))


def lua_script(admin: str, timeout: int) -> bytes:
    return _SCRIPT.replace("SOCKET", _socket_path(admin)).replace("TIMEOUT", str(timeout)).encode()


def frontend_lines(admin: str) -> Iterator[str]:
    yield from _FRONTEND.format(socket=_socket_path(admin)).splitlines()


_SCRIPT = """\
local without_body = {GET = true, HEAD = true, OPTIONS = true, DELETE = true}
-- These describe only the client's connection, or are set below.
local dropped = {
  connection = true, expect = true, upgrade = true, ["content-length"] = true, ["transfer-encoding"] = true,
  ["kubeforge-backend"] = true, ["kubeforge-method"] = true,
}

local function send(request)
  local socket = core.tcp()
  socket:settimeout(TIMEOUT)
  -- Closing before the response has started would abort the request.
  if socket:connect("unix@SOCKET") and socket:send(request) then socket:receive("*l") end
  socket:close()
end

core.register_action("mirror", {"http-req"}, function(txn, backend)
  local headers, method = txn.http:req_get_headers(), txn.f:method()
  local length, body = headers["content-length"], ""
  if length then
    body = txn.sf:req_body()
    if #body ~= tonumber(length[0]) then return end
  elseif not without_body[method] then
    return
  end
  local lines = {
    "POST " .. txn.sf:pathq() .. " HTTP/1.1",
    "kubeforge-backend: " .. backend, "kubeforge-method: " .. method, "content-length: " .. #body,
  }
  for name, values in pairs(headers) do
    if not dropped[name] then
      for index = 0, #values do table.insert(lines, name .. ": " .. values[index]) end
    end
  end
  local request = table.concat(lines, "\\r\\n") .. "\\r\\n\\r\\n" .. body
  -- The client's own request does not wait for the copy.
  core.register_task(function() send(request) end)
end, 1)
"""

_FRONTEND = """
frontend mirrors
    bind unix@{socket} mode 600
    http-request set-method %[req.hdr(kubeforge-method)]
    http-request set-var(txn.backend) req.hdr(kubeforge-backend)
    http-request del-header kubeforge-method
    http-request del-header kubeforge-backend
    # Nobody reads the response's body.
    http-response return status 200
    use_backend %[var(txn.backend)]"""
