"""Normalizes text files: byte-order marks, UTF-16, and word processors' spaces and quotes.

Spaces and quotes are replaced only where they are syntax, never inside values. Line numbers do not change.
"""

import codecs
import re

from kubeforge import errors

_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose BOM is a prefix of this one
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_UNICODE_SPACES = "\u00a0\u1680\u2000-\u200a\u202f\u205f\u3000"
_INVISIBLE = "\u200b-\u200d\u2060\ufeff"
_NEEDS_NORMALIZATION = re.compile(f"[{_UNICODE_SPACES}{_INVISIBLE}“”„‟‘’‚‛]")
_UNICODE_SPACE_PATTERN = re.compile(f"[{_UNICODE_SPACES}]")
_INVISIBLE_PATTERN = re.compile(f"[{_INVISIBLE}]")
_SPACE_NEAR_SYNTAX = re.compile(
    # At the start and end of a line, and next to the separators of keys, values and items.
    f"^[ {_UNICODE_SPACES}{_INVISIBLE}]+"
    f"|(?<=[:,\\[{{-])[ {_UNICODE_SPACES}{_INVISIBLE}]+"
    f"|[ {_UNICODE_SPACES}{_INVISIBLE}]+(?=[:#]|$)"
)
_CURLY_QUOTED = re.compile(
    r"""(^|[\s\[{,:=])(?:[“”„‟]([^“”„‟"\\]*)[“”„‟]|[‘’‚‛]([^‘’‚‛'\\]*)[‘’‚‛])(?=\s*(?:[:,\]}#]|$)|\s)"""
)
_LATIN_COMMENT = re.compile(rb"^[ \t]*[#;].*[\x80-\xff].*$", re.MULTILINE)
_ASCII_QUOTED = re.compile(r"""("(?:[^"\\]|\\.)*"|'[^']*')""")
_BLOCK_SCALAR_START = re.compile(r"(?:^|[:\-]\s+)(?:![^\s]+\s+)?[|>][-+0-9]*\s*(?:#.*)?$")
_TEMPLATE = re.compile(r"{[{%#]|^#jinja2:")
"""Jinja's delimiters, and the header with which a text chooses other ones."""


def is_template(value: str) -> bool:
    """Return whether Ansible would evaluate this text."""
    return bool(_TEMPLATE.search(value))


def to_utf8(data: bytes) -> bytes:
    """Return marked or obvious UTF-16 and UTF-32 as UTF-8 without a mark, and anything else unchanged."""
    encoding = next((name for bom, name in _BYTE_ORDER_MARKS if data.startswith(bom)), "")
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


def repair_comment_encoding(data: bytes) -> bytes:
    """Replace invalid UTF-8 in comments, so that they can be in any encoding."""
    return _LATIN_COMMENT.sub(lambda match: match.group().decode(errors="replace").encode(), data)


def decode(data: bytes, display_name: str) -> str:
    """Return a file's text. `display_name` is its name in messages.

    Raises: errors.ConfigError for binary data, or for a legacy code page that would have to be guessed.
    """
    data = to_utf8(data)
    try:
        text = repair_comment_encoding(data).decode()
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise errors.ConfigError(
            [
                (
                    f"{display_name}:{line}: not UTF-8: the byte 0x{error.object[error.start]:02x} "
                    "belongs to another encoding"
                )
            ],
            hint="save the file as UTF-8",
        ) from error
    if "\0" in text:
        raise errors.ConfigError([f"{display_name}: not a text file"])
    return text


def clean_yaml(text: str) -> str:
    """Normalize the spaces and quotes that are YAML syntax. Block scalars are unchanged."""
    if not _NEEDS_NORMALIZATION.search(text):
        return text
    lines = []
    block: int | None = None
    for line in text.split("\n"):
        if block is not None and (not line.strip() or _indent_width(line) > block):
            lines.append(line)
            continue
        block = None
        parts = _ASCII_QUOTED.split(line)
        parts[::2] = [
            _CURLY_QUOTED.sub(
                _straighten_quotes, _SPACE_NEAR_SYNTAX.sub(_normalize_matched_spaces, unquoted_part)
            )
            for unquoted_part in parts[::2]
        ]
        line = "".join(parts)
        if _BLOCK_SCALAR_START.search(line):
            block = _indent_width(line)
        lines.append(line)
    return "\n".join(lines)


def clean_ini(text: str) -> str:
    """Normalize spaces and quotes in an INI inventory, except inside ASCII quotes."""
    if not _NEEDS_NORMALIZATION.search(text):
        return text
    parts = _ASCII_QUOTED.split(text)
    parts[::2] = [
        _CURLY_QUOTED.sub(_straighten_quotes, _normalize_spaces(unquoted_part))
        for unquoted_part in parts[::2]
    ]
    return "".join(parts)


def _normalize_spaces(text: str) -> str:
    return _INVISIBLE_PATTERN.sub("", _UNICODE_SPACE_PATTERN.sub(" ", text))


def _normalize_matched_spaces(match: re.Match[str]) -> str:
    return _normalize_spaces(match.group())


def _indent_width(line: str) -> int:
    return len(line) - len(line.lstrip())


def _straighten_quotes(match: re.Match[str]) -> str:
    leading_text, double_quoted, single_quoted = match.groups()
    return (
        f'{leading_text}"{double_quoted}"'
        if double_quoted is not None
        else f"{leading_text}'{single_quoted}'"
    )
