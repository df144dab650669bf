"""Reads environment variables from a file that an init container wrote (``fileKeyRef``).

Each entry is ``NAME='value'``. Values are single-quoted literals and may span lines.

Source: KEP-3721, kubernetes pkg/kubelet/util/env/env_util.go.
"""

import re
from collections.abc import Iterator
from typing import Final

from control_plane.node.kubelet import limits
from control_plane.node.kubelet.volumes import safe_open
from control_plane.node.kubelet.volumes.payload import VolumeError

_BLANK: Final = " \t"
_BLANK_LINES_AND_COMMENTS: Final = re.compile(r"(?:[ \t\n]++|#[^\n]*+)*+")
_MIN_CHARGE_BYTES: Final = 4096


def parse(text: str, key: str) -> str:
    """Returns the value of ``key``, or an empty string.

    Raises: ValueError if the file is malformed before that key.
    """
    return next((value for name, value in _entries(text) if name == key), "")


def _entries(text: str) -> Iterator[tuple[str, str]]:
    """Yields the names and values in order. Raises ValueError on reaching a malformed entry."""

    def line_end(position: int) -> int:
        return end if (end := text.find("\n", position)) >= 0 else len(text)

    def malformed(problem: str) -> ValueError:
        line_number = text.count("\n", 0, start) + 1
        return ValueError(f"line {line_number}: {problem}")

    end = 0
    while (skipped := _BLANK_LINES_AND_COMMENTS.match(text, end)) and (start := skipped.end()) < len(text):
        end = line_end(start)
        name, equals, value = text[start:end].partition("=")
        if not equals or not name or name != name.rstrip(_BLANK):
            raise malformed("expected NAME='value'")
        if value.startswith((" ", "\t")):
            # As in a shell: the variable is empty, and what follows is another word.
            yield name, ""
            continue
        if not value.startswith("'"):
            raise malformed("the value must be in single quotes")
        value_start = start + len(name) + 2
        value_end = text.find("'", value_start)
        if value_end < 0:
            raise malformed("the single quote is not closed")
        end = line_end(value_end)
        if text[value_end + 1 : end].lstrip(_BLANK)[:1] not in ("", "#"):
            raise malformed("unexpected text after the value")
        yield name, text[value_start:value_end]


class EnvFiles:
    """Reads the env files of one container, and parses each only once and only as far as needed."""

    def __init__(self) -> None:
        self._files: dict[tuple[str, str], tuple[dict[str, str], Iterator[tuple[str, str]]]] = {}
        self._bytes_read = 0

    def read(self, volume: str, path: str, key: str) -> str:
        """Reads ``key`` from a file in a volume. Symlinks may not lead out of the volume.

        Raises: VolumeError.
        """
        try:
            if (volume, path) not in self._files:
                self._files[volume, path] = {}, _entries(self._read_text(volume, path))
            values, remaining_entries = self._files[volume, path]
            while key not in values and (entry := next(remaining_entries, None)):
                values.setdefault(*entry)
        except (OSError, ValueError) as error:
            raise VolumeError("couldn't parse env file") from error
        return values.get(key, "")

    def _read_text(self, volume: str, path: str) -> str:
        with safe_open.open_beneath(volume, path) as handle, safe_open.open_regular_file(handle) as stream:
            content = stream.read(limits.ENV_FILE_BYTES + 1)
        if len(content) > limits.ENV_FILE_BYTES:
            raise ValueError("the file is too large")
        self._bytes_read += max(len(content), _MIN_CHARGE_BYTES)
        if self._bytes_read > limits.ENV_FILES_BYTES:
            size = limits.ENV_FILES_BYTES >> 20
            raise VolumeError(f"the container's fileKeyRef entries read more than {size} MiB of files")
        return content.decode("utf-8", "surrogateescape")


def read(volume: str, path: str, key: str) -> str:
    """Reads one key. See ``EnvFiles.read``."""
    return EnvFiles().read(volume, path, key)
