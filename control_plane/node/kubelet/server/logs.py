"""Reads CRI-format container logs for ``kubectl logs``.

Each line is ``<RFC 3339 time> <stream> <tag> <text>``. The tag is F for a full line, or P for a partial one
that the next line continues.

Source: kubernetes pkg/kubelet/kuberuntime/logs (cri-client logs.go), pkg/kubelet/server/server.go
(getContainerLogs).
"""

import asyncio
import os
import re
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import BinaryIO, Final

import msgspec

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.runtime import log_files

_BLOCK: Final = 65536
_FIRST_POLL: Final = 0.05
_MAX_POLL: Final = 0.5
#: A timestamp's whole seconds, fraction and zone.
_TIMESTAMP: Final = re.compile(rb"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?(Z|[+-]\d\d:\d\d)")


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

    def bool_parameter(name: str) -> bool:
        return query.get(name, "").lower() not in ("", "0", "false")

    def int_parameter(name: str) -> int | None:
        text = query.get(name)
        if text is None or text in ("", "all"):
            return None
        value = int(text)
        if value < (1 if name == "limitBytes" else 0):
            raise ValueError(f"{name} must be greater than or equal to {1 if name == 'limitBytes' else 0}")
        return value

    if (stream := query.get("stream") or "All") != "All":
        raise ValueError(
            f'unable to return the given log stream: "{stream}". '
            "Please enable PodLogsQuerySplitStreams feature gate in kubelet"
        )
    since_time = None
    if query.get("sinceTime"):
        since_time = meta.parse_time(query["sinceTime"])
    elif query.get("sinceSeconds"):
        # A larger value would reach back before the first date that Python has.
        since_time = now - timedelta(seconds=min(int(query["sinceSeconds"]), int(now.timestamp())))
    return LogOptions(
        follow=bool_parameter("follow"),
        previous=bool_parameter("previous"),
        timestamps=bool_parameter("timestamps"),
        tail=int_parameter("tail" if query.get("tail") else "tailLines"),
        since=since_time,
        limit=int_parameter("limitBytes"),
    )


_IMAGE_PULL_MESSAGES: Final = {
    "ErrImagePull": "image can't be pulled",
    "ImagePullBackOff": "trying and failing to pull image",
}


def select_log_container(
    name: str, pod: v1.Pod, instances: Sequence[state.ContainerStatus], *, previous: bool
) -> state.ContainerStatus | str:
    """Returns the container instance whose log to read, or an error message.

    ``instances`` lists the instances with that name, newest first. ``pod`` must include its status.

    Source: kubernetes pkg/kubelet/kubelet_pods.go (validateContainerLogStatus).
    """
    if instances and instances[0].state is state.State.RUNNING and not previous:
        return instances[0]
    subject = f'container "{name}" in pod "{meta.name_of(pod)}"'
    reported_status = pod_util.find_container_status(pod.get("status") or {}, name)
    if reported_status is None:
        return f"{subject} is not available"
    last_termination = (reported_status.get("lastState") or {}).get("terminated")
    current_state = {} if previous else reported_status.get("state") or {}
    terminated_state = current_state.get("terminated")
    container_id = (terminated_state or {}).get("containerID") or (last_termination or {}).get("containerID")
    if "running" in current_state:
        container_id = reported_status.get("containerID")
    if container_id:
        log = next((instance for instance in instances if instance.container_id == container_id), None)
        return log or f"unable to retrieve container logs for {container_id}"
    if previous:
        return f"previous terminated {subject} not found"
    if terminated_state or last_termination:
        return f"{subject} is terminated"
    reason = (current_state.get("waiting") or {}).get("reason")
    return f"{subject} is waiting to start" + (
        f": {_IMAGE_PULL_MESSAGES.get(reason, reason)}" if reason else " - no logs yet"
    )


def tail_offset(stream: BinaryIO, size: int, lines: int) -> int:
    """Returns where the last ``lines`` complete lines of an open file begin."""
    position, line_ends = size, 0
    while position > 0:
        step = min(_BLOCK, position)
        position -= step
        stream.seek(position)
        block = stream.read(step)
        newline = block.rfind(b"\n")
        while newline >= 0:
            if line_ends == lines:
                return position + newline + 1
            line_ends += 1
            newline = block.rfind(b"\n", 0, newline)
    return 0


def render(line: bytes, options: LogOptions, *, continued: bool = False) -> bytes | None:
    """Formats a log line. Returns None if it is malformed or older than ``since``.

    A line that is ``continued`` from a partial one gets no timestamp.
    """
    if (record := log_files.parse_record(line)) is None:
        return None
    timestamp, text = record
    if options.since is not None and _parse_timestamp(timestamp) < options.since:
        return None
    return _pad_timestamp(timestamp) + b" " + text if options.timestamps and not continued else text


def _pad_timestamp(timestamp: bytes) -> bytes:
    """Pads a timestamp to nanoseconds. Runtimes omit trailing zeros, which would break sorting."""
    match = _TIMESTAMP.fullmatch(timestamp)
    if match is None:
        return timestamp
    return match[1] + b"." + (match[2] or b"")[:9].ljust(9, b"0") + match[3].replace(b"+00:00", b"Z")


def _parse_timestamp(timestamp: bytes) -> datetime:
    text = timestamp.decode("ascii", "replace")
    seconds_text, dot, fraction_text = text.partition(".")
    if dot:
        digits = len(fraction_text) - len(fraction_text.lstrip("0123456789"))
        text = f"{seconds_text}.{fraction_text[: min(digits, 6)]}{fraction_text[digits:]}"
    try:
        parsed_time = datetime.fromisoformat(text)
    except ValueError:
        return datetime.min.replace(tzinfo=UTC)
    return parsed_time if parsed_time.tzinfo else parsed_time.replace(tzinfo=UTC)


class _Formatter:
    """Turns blocks of a log file into output, and applies the limits on lines and bytes."""

    def __init__(self, options: LogOptions) -> None:
        self._options = options
        self._lines_left = None if options.follow else options.tail
        self._bytes_left = options.limit
        self._continues_partial_line = False
        self.incomplete_line = b""
        """The start of a line whose end has not been read."""

    @property
    def is_done(self) -> bool:
        return self._lines_left == 0 or self._bytes_left == 0

    def feed(self, data: bytes) -> bytes:
        # Split only on line feeds, because progress bars contain carriage returns.
        *lines, self.incomplete_line = (self.incomplete_line + data).split(b"\n")
        return self._format_lines([line + b"\n" for line in lines])

    def flush_incomplete_line(self) -> bytes:
        """Formats a last line that has no line feed, as a power cut leaves it."""
        return self._format_lines([self.incomplete_line]) if self.incomplete_line.count(b" ") >= 3 else b""

    def _format_lines(self, lines: list[bytes]) -> bytes:
        if self._lines_left is not None:
            del lines[self._lines_left :]
            self._lines_left -= len(lines)
        parts = []
        for line in lines:
            if text := render(line, self._options, continued=self._continues_partial_line):
                parts.append(text)
                self._continues_partial_line = not text.endswith(b"\n")
        output = b"".join(parts)[: self._bytes_left]
        if self._bytes_left is not None:
            self._bytes_left -= len(output)
        return output


async def read(path: str, options: LogOptions, running: Callable[[], bool]) -> AsyncGenerator[bytes]:
    """Yields chunks of the log. Following ends when the container has stopped.

    Raises:
        FileNotFoundError: there is no such log.
    """
    # Not closed by `with`: it is replaced by its successor when the log is rotated.
    stream, next_file = _open_log_file(path), None
    formatter, poll_seconds = _Formatter(options), _FIRST_POLL
    try:
        if options.tail is not None:
            stream.seek(tail_offset(stream, os.fstat(stream.fileno()).st_size, options.tail))
        while not formatter.is_done:
            is_running = running()
            if data := stream.read(_BLOCK):
                poll_seconds = _FIRST_POLL
                if chunk := formatter.feed(data):
                    yield chunk
                else:
                    await asyncio.sleep(0)  # ``since`` can skip megabytes
            elif not options.follow:
                if chunk := formatter.flush_incomplete_line():
                    yield chunk
                return
            elif next_file is not None:
                stream.close()
                stream, next_file, formatter.incomplete_line = next_file, None, b""
            elif (next_file := _reopen_if_rotated(path, stream.fileno())) is not None:
                continue  # The old file may have grown since it was last read.
            elif is_running:
                await asyncio.sleep(poll_seconds)
                poll_seconds = min(poll_seconds * 1.5, _MAX_POLL)
            else:
                return
    finally:
        stream.close()
        if next_file is not None:
            next_file.close()


def _open_log_file(path: str) -> BinaryIO:
    return open(path, "rb")


def _reopen_if_rotated(path: str, descriptor: int) -> BinaryIO | None:
    """The new file when the log has been rotated away under us."""
    try:
        status = os.stat(path)
        # Docker truncates a log of which it keeps only one file.
        is_truncated = status.st_size < os.lseek(descriptor, 0, os.SEEK_CUR)
        if status.st_ino == os.fstat(descriptor).st_ino and not is_truncated:
            return None
        return open(path, "rb")
    except FileNotFoundError:
        return None
