"""Resolves the paths in ``fieldPath`` and ``selectableFields``, such as ``.spec['a.b'].c``.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/cel/validation.go (ValidFieldPath).
"""

from __future__ import annotations

import re

from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas

_TOKEN = re.compile(r"[.\[\]]|'(?:[^'\\]|\\.)*'?|[^.\[\]]+")
_QUOTED = re.compile(r"'(?:[^'\\]|\\.)*'")
_ESCAPES = {
    "a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "'": "'", "\\": "\\",
}  # fmt: skip
_END = "unexpected end of JSON path"
_NO_FIELD = "does not refer to a valid field"


class BadFieldPath(ValueError):
    """The path is invalid. The message is upstream's."""


def resolve(text: str, schema: Object, *, arrays: bool = True) -> tuple[str, Object]:
    """Returns the path as shown in errors and its schema. ``arrays`` allows bracket notation.

    Raises: BadFieldPath.
    """
    tokens = iter(_TOKEN.findall(text))
    shown = ""
    for token in tokens:
        if token == "[":
            if not arrays:
                raise BadFieldPath("array notation is not allowed")
            quoted = next(tokens, None)
            if quoted is None:
                raise BadFieldPath(_END)
            if not _QUOTED.fullmatch(quoted):
                raise BadFieldPath(f"expected single quoted string but got {quoted}")
            name = _unescaped(quoted[1:-1])
            shown, schema = _step(shown, schema, name)
            closing = next(tokens, None)
            if closing is None:
                raise BadFieldPath(_END)
            if closing != "]":
                raise BadFieldPath(f"expected ] but got {closing}")
        elif token == ".":
            named = next(tokens, None)
            if named is None:
                raise BadFieldPath(_END)
            shown, schema = _step(shown, schema, named)
        else:
            raise BadFieldPath(f"expected [ or . but got: {token}")
    return shown, schema


def _step(shown: str, schema: Object, name: str) -> tuple[str, Object]:
    fields = schemas.properties(schema)
    if fields:
        if name not in fields:
            raise BadFieldPath(_NO_FIELD)
        return f"{shown}.{name}", fields[name]
    values = schemas.additional(schema)
    if values is None:
        raise BadFieldPath(_NO_FIELD)
    return f"{shown}[{name}]", values


def _unescaped(text: str) -> str:
    def replace(match: re.Match[str]) -> str:
        if match[1] not in _ESCAPES:
            raise BadFieldPath(f"invalid string literal: invalid escape char {match[0]}")
        return _ESCAPES[match[1]]

    return re.sub(r"\\(.)", replace, text)
