"""Reads environment variables from a file that an init container wrote (``fileKeyRef``).

Each entry is ``NAME='value'``. Values are single-quoted literals and may span lines.

Source: KEP-3721, kubernetes pkg/kubelet/util/env/env_util.go.
"""

from __future__ import annotations

from typing import Final

from control_plane.node.kubelet import limits
from control_plane.node.kubelet.volumes import safe_open
from control_plane.node.kubelet.volumes.payload import VolumeError

_BLANK: Final = " \t"


def parse(text: str, key: str) -> str:
    """Returns the value of ``key``, or an empty string.

    Raises: ValueError if the file is malformed.
    """
    lines = iter(enumerate(text.split("\n"), 1))
    for line_number, line in lines:
        line = line.lstrip(_BLANK)
        if not line or line.startswith("#"):
            continue
        name, equals, value = line.partition("=")
        if not equals or not name or name != name.rstrip(_BLANK):
            raise ValueError(f"line {line_number}: expected NAME='value'")
        if value.startswith((" ", "\t")):
            # As in a shell: the variable is empty, and what follows is another word.
            if name == key:
                return ""
            continue
        if not value.startswith("'"):
            raise ValueError(f"line {line_number}: the value must be in single quotes")
        value_text, quote, trailing_text = value[1:].partition("'")
        while not quote:
            next_line = next(lines, None)
            if next_line is None:
                raise ValueError(f"line {line_number}: the single quote is not closed")
            continuation, quote, trailing_text = next_line[1].partition("'")
            value_text += f"\n{continuation}"
        if trailing_text.strip(_BLANK) and not trailing_text.lstrip(_BLANK).startswith("#"):
            raise ValueError(f"line {line_number}: unexpected text after the value")
        if name == key:
            return value_text
    return ""


def read(volume: str, path: str, key: str) -> str:
    """Reads ``key`` from a file in a volume. Symlinks may not lead out of the volume.

    Raises: VolumeError.
    """
    try:
        with safe_open.open_beneath(volume, path) as handle, safe_open.open_regular_file(handle) as stream:
            text = stream.read(limits.ENV_FILE_BYTES + 1)
        if len(text) > limits.ENV_FILE_BYTES:
            raise ValueError("the file is too large")
        return parse(text.decode("utf-8", "surrogateescape"), key)
    except (OSError, ValueError) as error:
        raise VolumeError("couldn't parse env file") from error
