"""Serves node logs from /var/log and the journal (KEP-2258).

``/logs/`` lists and serves files. With ``enableSystemLogQuery``, ``?query=kubelet`` returns a service's log,
filtered by ``sinceTime``, ``untilTime``, ``tailLines``, ``pattern`` and ``boot``. Symlinks that lead outside
/var/log are not followed.

Source: kubernetes pkg/kubelet/kubelet.go (logServer), kubelet_server_journal.go,
kubelet_server_journal_linux.go.
"""

from __future__ import annotations

import asyncio
import contextlib
import html
import mimetypes
import os
import re
import subprocess
from collections.abc import AsyncGenerator, Mapping, Sequence
from datetime import datetime
from typing import Final
from urllib.parse import quote

import msgspec

from control_plane.api import errors, meta
from control_plane.component_base import subprocesses
from control_plane.lib.http import server as http

ROOT: Final = "/var/log"
_BLOCK: Final = 1 << 18
_SECONDS: Final = 30.0
_MOST_LINES: Final = 100_000
_MOST_SERVICES: Final = 4
_LONGEST_NAME: Final = 256
_UNSAFE: Final = re.compile(r"[^a-zA-Z\-_.:0-9@]")
_OPTIONS: Final = ("sinceTime", "untilTime", "tailLines", "boot", "pattern")

Found = list[errors.FieldError]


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


def parse(query: Mapping[str, Sequence[str]], found: Found) -> Query | None:
    """Parses a query and adds errors to ``found``. Returns None for a plain file request."""

    def first(name: str) -> str:
        return (query.get(name) or [""])[0]

    def moment(name: str) -> datetime | None:
        try:
            return meta.parse_time(first(name)) if first(name) else None
        except ValueError:
            found.append(errors.field_invalid(name, first(name), "invalid time format"))
            return None

    def number(name: str) -> int | None:
        try:
            return int(first(name)) if first(name) else None
        except ValueError:
            found.append(errors.field_invalid(name, first(name), "must be a number"))
            return None

    asked = query.get("query") or ()
    files = tuple(one for one in asked if "/" in one or "\\" in one)
    services = tuple(one for one in asked if one not in files and one.strip())
    if asked and not files and not services:
        found.append(errors.field_invalid("query", list(asked), "may not be empty"))
    if not asked and not any(first(name) for name in _OPTIONS):
        return None
    return Query(
        services=services,
        files=files,
        since=moment("sinceTime"),
        until=moment("untilTime"),
        lines=number("tailLines"),
        boot=number("boot"),
        pattern=first("pattern"),
    )


def validate(asked: Query) -> Found:
    found: Found = []
    for name in asked.services:
        if len(name) > _LONGEST_NAME:
            found.append(errors.field_invalid("query", name, f"length must be less than {_LONGEST_NAME}"))
        elif _UNSAFE.search(name):
            found.append(errors.field_invalid("query", name, "input contains unsupported characters"))
    if len(asked.services) > _MOST_SERVICES:
        found.append(errors.field_too_many("query", len(asked.services), _MOST_SERVICES))
    files = list(asked.files)
    if not files and not asked.services:
        found.append(errors.field_required("query", "cannot be empty with options"))
    elif files and asked.services:
        found.append(errors.field_invalid("query", files, "cannot specify a file and service"))
    elif len(files) > 1:
        found.append(errors.field_invalid("query", files, "cannot specify more than one file"))
    elif files and asked.has_options:
        found.append(errors.field_invalid("query", files, "cannot specify file with options"))
    if asked.since and asked.until and asked.since > asked.until:
        text = "must be after `sinceTime`"
        found.append(errors.field_invalid("untilTime", meta.format_time(asked.until), text))
    if asked.boot is not None and asked.boot > 0:
        found.append(errors.field_invalid("boot", asked.boot, "must be less than 1"))
    if asked.lines is not None and not 0 <= asked.lines <= _MOST_LINES:
        text = f"must be between 0 and {_MOST_LINES}, inclusive"
        found.append(errors.field_invalid("tailLines", asked.lines, text))
    return found


def journal_arguments(asked: Query, services: Sequence[str]) -> list[str]:
    """Builds the journalctl arguments for a query."""
    arguments = ["--utc", "--no-pager", "--output=short-precise"]
    for name, moment in (("since", asked.since), ("until", asked.until)):
        if moment is not None:
            arguments.append(f"--{name}={moment.strftime('%Y-%m-%d %H:%M:%S')} UTC")
    if asked.lines is not None:
        arguments.append(f"--lines={asked.lines}")
    arguments += [f"--unit={service}" for service in services]
    if asked.pattern:
        arguments.append(f"--grep={asked.pattern}")
    if asked.boot is not None:
        arguments += ["--boot", str(asked.boot)]
    return arguments


class SystemLogs:
    """Handles requests to ``/logs``."""

    def __init__(self, *, enabled: bool, queries: bool, root: str = ROOT) -> None:
        """Takes the settings enableSystemLogHandler (``enabled``) and enableSystemLogQuery (``queries``)."""
        self._enabled = enabled
        self._queries = queries
        self._root = os.path.realpath(root)

    async def answer(self, path: str, query: Mapping[str, Sequence[str]]) -> http.Response:
        """Serves a request. ``path`` is the part after ``/logs``."""
        if not self._enabled:
            return http.text("logs endpoint is disabled.\n", 405)
        if self._queries:
            found: Found = []
            asked = parse(query, found)
            if found:
                return _refused(found, 400)
            if asked is not None:
                if path.strip("/"):
                    return http.text("path not allowed in query mode\n", 406)
                if found := validate(asked):
                    return _refused(found, 406)
                if asked.services:
                    return http.Response(self._services(asked), content_type="text/plain;charset=UTF-8")
                path = asked.files[0].replace("\\", "/")
        return self._file(path)

    def _inside(self, path: str) -> str:
        """Resolves a path. Returns an empty string if it is missing or outside the root."""
        real = os.path.realpath(os.path.join(self._root, path.lstrip("/")))
        below = real == self._root or real.startswith(self._root + "/")
        return real if below and os.path.exists(real) else ""

    def _file(self, path: str) -> http.Response:
        real = self._inside(path)
        if not real:
            return http.text("404 page not found\n", 404)
        if os.path.isdir(real):
            names = (one.name + "/" * one.is_dir() for one in os.scandir(real))
            links = (f'<a href="{quote(name)}">{html.escape(name)}</a>\n' for name in sorted(names))
            return http.Response(
                f"<pre>\n{''.join(links)}</pre>\n".encode(), content_type="text/html; charset=utf-8"
            )
        kind, packed = mimetypes.guess_type(real)
        content_type = "application/octet-stream" if packed else kind or "text/plain; charset=utf-8"
        return http.Response(_chunks(real), content_type=content_type)

    async def _services(self, asked: Query) -> AsyncGenerator[bytes, None]:
        """Streams the journal for services that use it, then the log files of the others."""
        try:
            units = (
                await subprocesses.run("journalctl", "--field", "_SYSTEMD_UNIT", timeout=_SECONDS)
            ).decode()
        except subprocesses.CommandError:
            units = ""
        native = [name for name in asked.services if f"{name}.service" in units]
        others = [name for name in asked.services if name not in native]
        if native:
            async for data in _output("journalctl", *journal_arguments(asked, native)):
                yield data
        if others and asked.has_options:
            text = f"options present and query resolved to log files for {others}"
            yield f"\n{text}\ntry without specifying options\n".encode()
            return
        for name in others:
            places = (self._inside(one) for one in (name, f"{name}.log", f"{name}/{name}.log"))
            real = next((one for one in places if one and os.path.isfile(one)), "")
            if not real:
                yield f"\nlog not found for {name}\n".encode()
                continue
            async for data in _chunks(real):
                yield data


async def _output(*arguments: str) -> AsyncGenerator[bytes, None]:
    """Streams a command's output. The command is stopped at the query timeout or when the reader closes."""
    process = await asyncio.create_subprocess_exec(
        *arguments, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    assert process.stdout is not None
    loop = asyncio.get_running_loop()
    deadline = loop.time() + _SECONDS
    try:
        while data := await asyncio.wait_for(process.stdout.read(_BLOCK), deadline - loop.time()):
            yield data
    except TimeoutError:
        yield f"\nthe query was stopped after {_SECONDS:g} s\n".encode()
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
        await process.wait()


def _refused(found: Found, status: int) -> http.Response:
    text = ", ".join(str(one) for one in found)
    return http.text(f"[{text}]\n" if len(found) > 1 else f"{text}\n", status)


async def _chunks(path: str) -> AsyncGenerator[bytes, None]:
    with open(path, "rb") as stream:  # noqa: ASYNC230 - read in a thread
        while data := await asyncio.to_thread(stream.read, _BLOCK):
            yield data
