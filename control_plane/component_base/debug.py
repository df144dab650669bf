"""The ``--profiling`` endpoints, /debug/pprof/ and /debug/flags/v. Profilers are imported on use.

Source: net/http/pprof, k8s.io/apiserver/pkg/server/routes/{profiling.go, flags.go}.
"""

import asyncio
import logging
import sys
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from control_plane.component_base import logs
lazy from control_plane.component_base import garbage_collection, profile

log = logging.getLogger(__name__)

PREFIX: Final = "/debug/"
VERBOSITY: Final = "/debug/flags/v"
_PPROF: Final = "/debug/pprof"
_TEXT: Final = "text/plain; charset=utf-8"
_NOSNIFF: Final = ("X-Content-Type-Options", "nosniff")
_PROFILES: Final = {
    "cmdline": "The command line invocation of the current program",
    "goroutine": "Stack traces of all current tasks and threads. debug=2 is the same.",
    "heap": "A sampling of memory allocations of live objects, where they are traced; gc=1 collects first.",
    "profile": "CPU profile. seconds=30 is its duration, debug=1 asks for collapsed stacks.",
}
_DEFAULT_SECONDS: Final = 30.0

type Query = Mapping[str, Sequence[str]]


class DebugResponse(msgspec.Struct, frozen=True):
    """An HTTP response that any of our servers can send."""

    status: int
    body: bytes = b""
    content_type: str = _TEXT
    headers: tuple[tuple[str, str], ...] = ()


def _text_response(status: int, text: str, *headers: tuple[str, str]) -> DebugResponse:
    return DebugResponse(status, text.encode(), _TEXT, headers)


class Debug:
    """Handles a process's debug requests, with one CPU profile at a time."""

    def __init__(self) -> None:
        self._cpu_profile_lock = asyncio.Lock()

    async def handle_request(
        self, method: str, path: str, query: Query, body: bytes, time_limit: float = 0
    ) -> DebugResponse:
        """Handles a request. ``time_limit`` is its time limit in seconds, or 0 for none."""
        if path == VERBOSITY:
            return _handle_verbosity_request(method, body)
        if path == _PPROF:
            return _redirect_response(method, _PPROF + "/")
        if path.startswith(_PPROF + "/"):
            return await self._serve_profile(path.removeprefix(_PPROF + "/"), query, time_limit)
        return _text_response(404, "404 page not found\n")

    async def _serve_profile(self, name: str, query: Query, time_limit: float) -> DebugResponse:
        if not name:
            rows = "".join(
                f'<tr><td><a href="{name}?debug=1">{name}</a></td><td>{text}</td></tr>\n'
                for name, text in _PROFILES.items()
            )
            page = f"<html><head><title>{_PPROF}/</title></head><body><table>\n{rows}</table></body></html>\n"
            return DebugResponse(200, page.encode(), "text/html; charset=utf-8", (_NOSNIFF,))
        if name not in _PROFILES:
            return _text_response(404, "Unknown profile\n", _NOSNIFF)
        match name:
            case "cmdline":
                return _text_response(200, "\0".join(sys.orig_argv))
            case "goroutine":
                return _text_response(200, profile.dump_task_stacks())
            case "heap":
                if (query.get("gc") or ["0"])[0] not in ("", "0"):
                    garbage_collection.collect_everything()
                return _text_response(200, await asyncio.to_thread(profile.heap_report))
        return await self._serve_cpu_profile(query, time_limit)

    async def _serve_cpu_profile(self, query: Query, time_limit: float) -> DebugResponse:
        try:
            seconds = float((query.get("seconds") or [""])[0] or _DEFAULT_SECONDS)
        except ValueError:
            seconds = _DEFAULT_SECONDS
        if not 0 < seconds <= profile.MAX_SECONDS:
            return _text_response(400, "profile duration is not between 0 and 300 seconds\n", _NOSNIFF)
        if time_limit and seconds >= time_limit:
            return _text_response(400, "profile duration exceeds server's WriteTimeout\n", _NOSNIFF)
        if self._cpu_profile_lock.locked():
            text = "Could not enable CPU profiling: cpu profiling already in use\n"
            return _text_response(500, text, _NOSNIFF)
        async with self._cpu_profile_lock:
            stacks, elapsed = await asyncio.to_thread(profile.sample_stacks, seconds)
            if (query.get("debug") or [""])[0] not in ("", "0"):
                return _text_response(200, await asyncio.to_thread(profile.format_collapsed_stacks, stacks))
            data = await asyncio.to_thread(profile.encode_pprof, stacks, elapsed)
        headers = (_NOSNIFF, ("Content-Disposition", 'attachment; filename="profile"'))
        return DebugResponse(200, data, "application/octet-stream", headers)


def _redirect_response(method: str, location: str) -> DebugResponse:
    """Returns a redirect with the same HTML body as Go's.

    Source: net/http/server.go (Redirect).
    """
    page = f'<a href="{location}">Found</a>.\n\n' if method == "GET" else ""
    content_type = "text/html; charset=utf-8" if method in ("GET", "HEAD") else ""
    return DebugResponse(302, page.encode(), content_type, (("Location", location),))


def _handle_verbosity_request(method: str, body: bytes) -> DebugResponse:
    if method != "PUT":
        return _text_response(406, "unsupported http method\n")
    text = body.decode("utf-8", "replace").strip()
    try:
        level = int(text)
    except ValueError:
        return _text_response(400, f"error setting flag v: failed set klog.logging.verbosity {text}\n")
    logs.set_verbosity(level)
    log.info("log verbosity is %d now", level)
    return _text_response(200, f"successfully set klog.logging.verbosity to {level}")
