"""Reads CRI-format container logs for ``kubectl logs``.

Each line is ``<RFC 3339 time> <stream> <tag> <text>``. The tag is F for a full line, or P for a partial one
that the next line continues.

Source: kubernetes pkg/kubelet/kuberuntime/logs (cri-client logs.go), pkg/kubelet/server/server.go
(getContainerLogs).
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import BinaryIO, Final

import msgspec

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.cri import state

_BLOCK: Final = 65536
_FIRST_POLL: Final = 0.05
_MAX_POLL: Final = 0.5


class LogOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a log request. ``since`` is inclusive, ``limit`` is in bytes, and None is unlimited."""

    follow: bool = False
    previous: bool = False
    timestamps: bool = False
    tail: int | None = None
    since: datetime | None = None
    limit: int | None = None


def parse_options(query: Mapping[str, str], now: datetime) -> LogOptions:
    """Parses a log request's query.

    Raises: ValueError for an invalid value.
    """

    def flag(name: str) -> bool:
        return query.get(name, "") in ("1", "true", "True")

    def number(name: str) -> int | None:
        text = query.get(name)
        if text is None or text in ("", "all"):
            return None
        value = int(text)
        if value < (1 if name == "limitBytes" else 0):
            raise ValueError(f"{name} must be greater than or equal to {1 if name == 'limitBytes' else 0}")
        return value

    since = None
    if query.get("sinceTime"):
        since = meta.parse_time(query["sinceTime"])
    elif query.get("sinceSeconds"):
        since = now - timedelta(seconds=int(query["sinceSeconds"]))
    return LogOptions(
        follow=flag("follow"),
        previous=flag("previous"),
        timestamps=flag("timestamps"),
        tail=number("tailLines"),
        since=since,
        limit=number("limitBytes"),
    )


_PULLING: Final = {
    "ErrImagePull": "image can't be pulled",
    "ImagePullBackOff": "trying and failing to pull image",
}


def source(
    name: str, pod: v1.Pod, found: Sequence[state.ContainerStatus], *, previous: bool
) -> state.ContainerStatus | str:
    """Returns the container instance whose log to read, or an error message.

    ``found`` lists the instances with that name, newest first. ``pod`` must include its status.

    Source: kubernetes pkg/kubelet/kubelet_pods.go (validateContainerLogStatus).
    """
    if found and found[0].state is state.State.RUNNING and not previous:
        return found[0]
    who = f'container "{name}" in pod "{meta.name_of(pod)}"'
    told = pod_util.find_container_status(pod.get("status") or {}, name)
    if told is None:
        return f"{who} is not available"
    last = (told.get("lastState") or {}).get("terminated")
    now = {} if previous else told.get("state") or {}
    ended = now.get("terminated")
    chosen = (ended or {}).get("containerID") or (last or {}).get("containerID")
    if "running" in now:
        chosen = told.get("containerID")
    if chosen:
        log = next((one for one in found if one.container_id == chosen), None)
        return log or f"unable to retrieve container logs for {chosen}"
    if previous:
        return f"previous terminated {who} not found"
    if ended or last:
        return f"{who} is terminated"
    reason = (now.get("waiting") or {}).get("reason")
    return f"{who} is waiting to start" + (
        f": {_PULLING.get(reason, reason)}" if reason else " - no logs yet"
    )


def tail_offset(stream: BinaryIO, size: int, lines: int) -> int:
    """Where the last ``lines`` lines of an open file begin."""
    if lines == 0:
        return size
    position, found, block = size, 0, b""
    while position > 0:
        step = min(_BLOCK, position)
        position -= step
        stream.seek(position)
        block = stream.read(step)
        end = len(block) - 1 if position + step == size else len(block)
        where = block.rfind(b"\n", 0, end)
        while where >= 0:
            found += 1
            if found == lines:
                return position + where + 1
            where = block.rfind(b"\n", 0, where)
    return 0


def render(line: bytes, options: LogOptions) -> bytes | None:
    """Formats a log line. Returns None if it is malformed or older than ``since``."""
    parts = line.split(b" ", 3)
    if len(parts) < 3:
        return None
    stamp, _, tag = parts[:3]
    text = parts[3] if len(parts) > 3 else b"\n"
    if options.since is not None and _time(stamp) < options.since:
        return None
    if tag.startswith(b"P"):
        text = text.rstrip(b"\n")
    return stamp + b" " + text if options.timestamps else text


def _time(stamp: bytes) -> datetime:
    text = stamp.decode("ascii", "replace")
    head, dot, rest = text.partition(".")
    if dot:
        digits = len(rest) - len(rest.lstrip("0123456789"))
        text = f"{head}.{rest[: min(digits, 6)]}{rest[digits:]}"
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return datetime.min.replace(tzinfo=UTC)
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)


async def read(path: str, options: LogOptions, running: Callable[[], bool]) -> AsyncGenerator[bytes, None]:
    """Chunks of the log. Following ends when the container does not run any more.

    Raises:
        FileNotFoundError: there is no such log.
    """
    # Not closed by `with`: it is replaced by its successor when the log is rotated.
    stream = _open(path)
    left = options.limit
    try:
        size = os.fstat(stream.fileno()).st_size
        if options.tail is not None:
            stream.seek(tail_offset(stream, size, options.tail))
        rest, poll = b"", _FIRST_POLL
        while True:
            alive = running()
            data = stream.read(_BLOCK)
            if data:
                poll = _FIRST_POLL
                # Split only on line feeds, because progress bars contain carriage returns.
                *lines, rest = (rest + data).split(b"\n")
                chunk = b"".join(
                    part for part in (render(line + b"\n", options) for line in lines) if part is not None
                )
                if left is not None:
                    chunk = chunk[:left]
                    left -= len(chunk)
                if chunk:
                    yield chunk
                if left == 0:
                    return
                continue
            if not options.follow or not alive:
                return
            fresh = _reopened(path, stream.fileno())
            if fresh is not None:
                stream.close()
                stream, rest = fresh, b""
                continue
            await asyncio.sleep(poll)
            poll = min(poll * 1.5, _MAX_POLL)
    finally:
        stream.close()


def _open(path: str) -> BinaryIO:
    return open(path, "rb")


def _reopened(path: str, descriptor: int) -> BinaryIO | None:
    """The new file when the log has been rotated away under us."""
    try:
        if os.stat(path).st_ino == os.fstat(descriptor).st_ino:
            return None
        return open(path, "rb")
    except FileNotFoundError:
        return None
