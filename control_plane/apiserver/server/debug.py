"""The ``/debug/`` endpoints, which are authorized as non-resource URLs.

Source: k8s.io/apiserver/pkg/server/routes/{profiling.go, flags.go}, net/http/pprof.
"""

from control_plane.apiserver import http
from control_plane.apiserver.endpoints import options
from control_plane.apiserver.filters.flowcontrol import dump
from control_plane.apiserver.server.configured_filters import ConfiguredFilters
from control_plane.component_base import debug

_NOT_FOUND = "404 page not found\n"
FAULTS = "/debug/faults"
_BODY_LIMIT = 1024


class Debug:
    """Routes ``/debug/`` requests. ``profiling`` is the value of ``--profiling``."""

    def __init__(self, guards: ConfiguredFilters, *, profiling: bool) -> None:
        self._filters = guards
        self._profiling_enabled = profiling
        self._debug_handler = debug.Debug()

    async def __call__(self, request: http.Request, query: options.Query) -> http.Response | None:
        path = request.path
        if path.startswith(dump.PREFIX):
            text = self._filters.dump_flow_control(path, dict(query))
            return http.text_response(404, _NOT_FOUND) if text is None else http.text_response(200, text)
        if self._filters.fault_injector is not None and path.startswith(FAULTS):
            return await self._filters.fault_injector.serve(request, path.removeprefix(FAULTS).strip("/"))
        if not self._profiling_enabled:
            return http.text_response(404, _NOT_FOUND)
        body = await request.read(_BODY_LIMIT) if path == debug.VERBOSITY and request.method == "PUT" else b""
        remaining_seconds = request.deadline - request.connection.server.clock() if request.deadline else 0
        response = await self._debug_handler.handle_request(
            request.method, path, query, body, remaining_seconds
        )
        return http.Response(response.status, response.body, response.content_type, response.headers)
