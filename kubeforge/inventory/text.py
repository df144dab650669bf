"""Normalizes text files: byte-order marks, UTF-16, and word processors' spaces and quotes.

Spaces and quotes are replaced only where they are syntax, never inside values. Line numbers do not change.
"""

from __future__ import annotations

import codecs
import re

from kubeforge import errors

_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose BOM is a prefix of this one
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_BLANKS = "\u00a0\u1680\u2000-\u200a\u202f\u205f\u3000"
_INVISIBLE = "\u200b-\u200d\u2060\ufeff"
_ODD = re.compile(f"[{_BLANKS}{_INVISIBLE}“”„‟‘’‚‛]")
_BLANK = re.compile(f"[{_BLANKS}]")
_NOTHING = re.compile(f"[{_INVISIBLE}]")
_BESIDE_SIGNS = re.compile(
    # At the start and end of a line, and next to the separators of keys, values and items.
    f"^[ {_BLANKS}{_INVISIBLE}]+|(?<=[:,\\[{{-])[ {_BLANKS}{_INVISIBLE}]+|[ {_BLANKS}{_INVISIBLE}]+(?=[:#]|$)"
)
_QUOTED = re.compile(
    r"""(^|[\s\[{,:=])(?:[“”„‟]([^“”„‟"\\]*)[“”„‟]|[‘’‚‛]([^‘’‚‛'\\]*)[‘’‚‛])(?=\s*(?:[:,\]}#]|$)|\s)"""
)
_LATIN_COMMENT = re.compile(rb"^[ \t]*[#;].*[\x80-\xff].*$", re.MULTILINE)
_STRAIGHT = re.compile(r"""("(?:[^"\\]|\\.)*"|'[^']*')""")
_BLOCK = re.compile(r"(?:^|[:\-]\s+)(?:![^\s]+\s+)?[|>][-+0-9]*\s*(?:#.*)?$")


def to_utf8(data: bytes) -> bytes:
    """Return marked or obvious UTF-16 and UTF-32 as UTF-8 without a mark, and anything else unchanged."""
    encoding = next((name for mark, name in _MARKS if data.startswith(mark)), "")
    if not encoding and len(data) > 3:
        # Latin letters in UTF-16 have a zero in every second place.
        encoding = {(True, False): "utf-16-be", (False, True): "utf-16-le"}.get(
            (data[0] == 0, data[1] == 0), ""
        )
    if not encoding:
        return data
    try:
        return data.decode(encoding).encode()
    except UnicodeDecodeError:
        return data


def plain_comments(data: bytes) -> bytes:
    """Replace invalid UTF-8 in comments, so that they can be in any encoding."""
    return _LATIN_COMMENT.sub(lambda found: found.group().decode(errors="replace").encode(), data)


def decode(data: bytes, shown: str) -> str:
    """Return a file's text. `shown` is its name in messages.

    Raises: errors.ConfigError for binary data, or for a legacy code page that would have to be guessed.
    """
    data = to_utf8(data)
    try:
        text = plain_comments(data).decode()
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise errors.ConfigError(
            [
                (
                    f"{shown}:{line}: not UTF-8: the byte 0x{error.object[error.start]:02x} belongs to "
                    "another encoding"
                )
            ],
            hint="save the file as UTF-8",
        ) from error
    if "\0" in text:
        raise errors.ConfigError([f"{shown}: not a text file"])
    return text


def clean_yaml(text: str) -> str:
    """Normalize the spaces and quotes that are YAML syntax. Block scalars are unchanged."""
    if not _ODD.search(text):
        return text
    lines = []
    block: int | None = None
    for line in text.split("\n"):
        if block is not None and (not line.strip() or _indent(line) > block):
            lines.append(line)
            continue
        block = None
        parts = _STRAIGHT.split(line)
        parts[::2] = [_QUOTED.sub(_straighten, _BESIDE_SIGNS.sub(_plain_found, one)) for one in parts[::2]]
        line = "".join(parts)
        if _BLOCK.search(line):
            block = _indent(line)
        lines.append(line)
    return "\n".join(lines)


def clean_ini(text: str) -> str:
    """Normalize spaces and quotes in an INI inventory, except inside ASCII quotes."""
    if not _ODD.search(text):
        return text
    parts = _STRAIGHT.split(text)
    parts[::2] = [_QUOTED.sub(_straighten, _plain(part)) for part in parts[::2]]
    return "".join(parts)


def _plain(text: str) -> str:
    return _NOTHING.sub("", _BLANK.sub(" ", text))


def _plain_found(found: re.Match[str]) -> str:
    return _plain(found.group())


def _indent(line: str) -> int:
    return len(line) - len(line.lstrip())


def _straighten(found: re.Match[str]) -> str:
    before, double, single = found.groups()
    return f'{before}"{double}"' if double is not None else f"{before}'{single}'"
