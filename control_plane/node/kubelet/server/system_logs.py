"""Serves node logs from /var/log and the journal (KEP-2258).

``/logs/`` lists and serves files. With ``enableSystemLogQuery``, ``?query=kubelet`` returns a service's log,
filtered by ``sinceTime``, ``untilTime``, ``tailLines``, ``pattern`` and ``boot``. Symlinks that lead outside
/var/log are not followed.

Source: kubernetes pkg/kubelet/kubelet.go (logServer), kubelet_server_journal.go,
kubelet_server_journal_linux.go.
"""

import asyncio
import contextlib
import os
import re
import subprocess
from collections.abc import AsyncGenerator, Mapping, Sequence
from datetime import datetime
from typing import Final
from urllib.parse import quote
lazy import html
lazy import mimetypes

import msgspec

from control_plane.api import errors, meta
from control_plane.component_base import subprocesses
from control_plane.lib.http import server as http

ROOT: Final = "/var/log"
_BLOCK: Final = 1 << 18
_QUERY_TIMEOUT_SECONDS: Final = 30.0
_MAX_LINES: Final = 100_000
_MAX_SERVICES: Final = 4
_MAX_NAME_LENGTH: Final = 256
_UNSAFE: Final = re.compile(r"[^a-zA-Z\-_.:0-9@]")
_OPTIONS: Final = ("sinceTime", "untilTime", "tailLines", "boot", "pattern")

type FieldErrors = list[errors.FieldError]


class Query(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed node log query."""

    services: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    since: datetime | None = None
    until: datetime | None = None
    lines: int | None = None
    boot: int | None = None
    pattern: str = ""

    @property
    def has_options(self) -> bool:
        return any(
            value not in (None, "") for value in (self.since, self.until, self.lines, self.boot, self.pattern)
        )


def parse(query: Mapping[str, Sequence[str]], field_errors: FieldErrors) -> Query | None:
    """Parses a query and adds errors to ``field_errors``. Returns None for a plain file request."""

    def first_value(name: str) -> str:
        return (query.get(name) or [""])[0]

    def time_parameter(name: str) -> datetime | None:
        try:
            return meta.parse_time(first_value(name)) if first_value(name) else None
        except ValueError:
            field_errors.append(errors.field_invalid(name, first_value(name), "invalid time format"))
            return None

    def int_parameter(name: str) -> int | None:
        try:
            return int(first_value(name)) if first_value(name) else None
        except ValueError:
            field_errors.append(errors.field_invalid(name, first_value(name), "must be a number"))
            return None

    names = query.get("query") or ()
    files = tuple(item for item in names if "/" in item or "\\" in item)
    services = tuple(item for item in names if item not in files and item.strip())
    if names and not files and not services:
        field_errors.append(errors.field_invalid("query", list(names), "may not be empty"))
    if not names and not any(first_value(name) for name in _OPTIONS):
        return None
    return Query(
        services=services,
        files=files,
        since=time_parameter("sinceTime"),
        until=time_parameter("untilTime"),
        lines=int_parameter("tailLines"),
        boot=int_parameter("boot"),
        pattern=first_value("pattern"),
    )


def validate(log_query: Query) -> FieldErrors:
    field_errors: FieldErrors = []
    for name in log_query.services:
        if len(name) > _MAX_NAME_LENGTH:
            field_errors.append(
                errors.field_invalid("query", name, f"length must be less than {_MAX_NAME_LENGTH}")
            )
        elif _UNSAFE.search(name):
            field_errors.append(errors.field_invalid("query", name, "input contains unsupported characters"))
    if len(log_query.services) > _MAX_SERVICES:
        field_errors.append(errors.field_too_many("query", len(log_query.services), _MAX_SERVICES))
    files = list(log_query.files)
    if not files and not log_query.services:
        field_errors.append(errors.field_required("query", "cannot be empty with options"))
    elif files and log_query.services:
        field_errors.append(errors.field_invalid("query", files, "cannot specify a file and service"))
    elif len(files) > 1:
        field_errors.append(errors.field_invalid("query", files, "cannot specify more than one file"))
    elif files and log_query.has_options:
        field_errors.append(errors.field_invalid("query", files, "cannot specify file with options"))
    if log_query.since and log_query.until and log_query.since > log_query.until:
        text = "must be after `sinceTime`"
        field_errors.append(errors.field_invalid("untilTime", meta.format_time(log_query.until), text))
    if log_query.boot is not None and log_query.boot > 0:
        field_errors.append(errors.field_invalid("boot", log_query.boot, "must be less than 1"))
    if log_query.lines is not None and not 0 <= log_query.lines <= _MAX_LINES:
        text = f"must be between 0 and {_MAX_LINES}, inclusive"
        field_errors.append(errors.field_invalid("tailLines", log_query.lines, text))
    return field_errors


def journal_arguments(log_query: Query, services: Sequence[str]) -> list[str]:
    """Builds the journalctl arguments for a query."""
    arguments = ["--utc", "--no-pager", "--output=short-precise"]
    for name, timestamp in (("since", log_query.since), ("until", log_query.until)):
        if timestamp is not None:
            arguments.append(f"--{name}={timestamp.strftime('%Y-%m-%d %H:%M:%S')} UTC")
    if log_query.lines is not None:
        arguments.append(f"--lines={log_query.lines}")
    arguments += [f"--unit={service}" for service in services]
    if log_query.pattern:
        arguments.append(f"--grep={log_query.pattern}")
    if log_query.boot is not None:
        arguments += ["--boot", str(log_query.boot)]
    return arguments


class SystemLogs:
    """Handles requests to ``/logs``."""

    def __init__(self, *, enabled: bool, queries: bool, root: str = ROOT) -> None:
        """Takes the settings enableSystemLogHandler (``enabled``) and enableSystemLogQuery (``queries``)."""
        self._enabled = enabled
        self._queries_enabled = queries
        self._log_root_dir = os.path.realpath(root)

    async def handle_request(self, path: str, query: Mapping[str, Sequence[str]]) -> http.Response:
        """Serves a request. ``path`` is the part after ``/logs``."""
        if not self._enabled:
            return http.text_response("logs endpoint is disabled.\n", 405)
        if self._queries_enabled:
            field_errors: FieldErrors = []
            log_query = parse(query, field_errors)
            if field_errors:
                return _error_response(field_errors, 400)
            if log_query is not None:
                if path.strip("/"):
                    return http.text_response("path not allowed in query mode\n", 406)
                if field_errors := validate(log_query):
                    return _error_response(field_errors, 406)
                if log_query.services:
                    return http.Response(
                        self._stream_service_logs(log_query), content_type="text/plain;charset=UTF-8"
                    )
                path = log_query.files[0].replace("\\", "/")
        return self._serve_file(path)

    def _resolve_inside_root(self, path: str) -> str:
        """Resolves a path. Returns an empty string if it is missing or outside the root."""
        real_path = os.path.realpath(os.path.join(self._log_root_dir, path.lstrip("/")))
        is_inside = real_path == self._log_root_dir or real_path.startswith(self._log_root_dir + "/")
        return real_path if is_inside and os.path.exists(real_path) else ""

    def _serve_file(self, path: str) -> http.Response:
        real_path = self._resolve_inside_root(path)
        if not real_path:
            return http.text_response("404 page not found\n", 404)
        if os.path.isdir(real_path):
            names = (entry.name + "/" * entry.is_dir() for entry in os.scandir(real_path))
            links = (f'<a href="{quote(name)}">{html.escape(name)}</a>\n' for name in sorted(names))
            return http.Response(
                f"<pre>\n{''.join(links)}</pre>\n".encode(), content_type="text/html; charset=utf-8"
            )
        media_type, encoding = mimetypes.guess_type(real_path)
        content_type = "application/octet-stream" if encoding else media_type or "text/plain; charset=utf-8"
        return http.Response(_stream_file(real_path), content_type=content_type)

    async def _stream_service_logs(self, log_query: Query) -> AsyncGenerator[bytes]:
        """Streams the journal for services that use it, then the log files of the others."""
        try:
            units = (
                await subprocesses.run(
                    "journalctl", "--field", "_SYSTEMD_UNIT", timeout=_QUERY_TIMEOUT_SECONDS
                )
            ).decode()
        except subprocesses.CommandError:
            units = ""
        journal_services = [name for name in log_query.services if f"{name}.service" in units]
        file_services = [name for name in log_query.services if name not in journal_services]
        if journal_services:
            async for data in _stream_command_output(
                "journalctl", *journal_arguments(log_query, journal_services)
            ):
                yield data
        if file_services and log_query.has_options:
            text = f"options present and query resolved to log files for {file_services}"
            yield f"\n{text}\ntry without specifying options\n".encode()
            return
        for name in file_services:
            candidates = (
                self._resolve_inside_root(relative_path)
                for relative_path in (name, f"{name}.log", f"{name}/{name}.log")
            )
            real_path = next(
                (candidate for candidate in candidates if candidate and os.path.isfile(candidate)), ""
            )
            if not real_path:
                yield f"\nlog not found for {name}\n".encode()
                continue
            async for data in _stream_file(real_path):
                yield data


async def _stream_command_output(*arguments: str) -> AsyncGenerator[bytes]:
    """Streams a command's output. The command is stopped at the query timeout or when the reader closes."""
    process = await asyncio.create_subprocess_exec(
        *arguments, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    assert process.stdout is not None
    loop = asyncio.get_running_loop()
    deadline = loop.time() + _QUERY_TIMEOUT_SECONDS
    try:
        while True:
            async with asyncio.timeout_at(deadline):
                data = await process.stdout.read(_BLOCK)
            if not data:
                break
            yield data
    except TimeoutError:
        yield f"\nthe query was stopped after {_QUERY_TIMEOUT_SECONDS:g} s\n".encode()
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
        await process.communicate()  # ``wait`` never returns while unread output keeps the pipe open.


def _error_response(field_errors: FieldErrors, status: int) -> http.Response:
    text = ", ".join(str(error) for error in field_errors)
    return http.text_response(f"[{text}]\n" if len(field_errors) > 1 else f"{text}\n", status)


async def _stream_file(path: str) -> AsyncGenerator[bytes]:
    with open(path, "rb") as stream:  # noqa: ASYNC230 - read in a thread
        while data := await asyncio.to_thread(stream.read, _BLOCK):
            yield data
