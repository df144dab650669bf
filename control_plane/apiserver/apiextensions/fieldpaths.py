"""Resolves the paths in ``fieldPath`` and ``selectableFields``, such as ``.spec['a.b'].c``.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/cel/validation.go (ValidFieldPath).
"""

import re

from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import schemas

_TOKEN = re.compile(r"[.\[\]]|'(?:[^'\\]|\\.)*'?|[^.\[\]]+")
_QUOTED = re.compile(r"'(?:[^'\\]|\\.)*'")
_ESCAPES = {
    "a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "'": "'", "\\": "\\",
}  # fmt: skip
_UNEXPECTED_END = "unexpected end of JSON path"
_NO_FIELD = "does not refer to a valid field"


class BadFieldPath(ValueError):
    """The path is invalid. The message is upstream's."""


def resolve_field_path(text: str, schema: Object, *, arrays: bool = True) -> tuple[str, Object]:
    """Returns the path as shown in errors and its schema. ``arrays`` allows bracket notation.

    Raises: BadFieldPath.
    """
    tokens = iter(_TOKEN.findall(text))
    display_path = ""
    for token in tokens:
        if token == "[":
            if not arrays:
                raise BadFieldPath("array notation is not allowed")
            quoted_token = next(tokens, None)
            if quoted_token is None:
                raise BadFieldPath(_UNEXPECTED_END)
            if not _QUOTED.fullmatch(quoted_token):
                raise BadFieldPath(f"expected single quoted string but got {quoted_token}")
            name = _unescape(quoted_token[1:-1])
            display_path, schema = _descend_to_field(display_path, schema, name)
            closing_token = next(tokens, None)
            if closing_token is None:
                raise BadFieldPath(_UNEXPECTED_END)
            if closing_token != "]":
                raise BadFieldPath(f"expected ] but got {closing_token}")
        elif token == ".":
            name_token = next(tokens, None)
            if name_token is None:
                raise BadFieldPath(_UNEXPECTED_END)
            display_path, schema = _descend_to_field(display_path, schema, name_token)
        else:
            raise BadFieldPath(f"expected [ or . but got: {token}")
    return display_path, schema


def _descend_to_field(display_path: str, schema: Object, name: str) -> tuple[str, Object]:
    fields = schemas.properties(schema)
    if fields:
        if name not in fields:
            raise BadFieldPath(_NO_FIELD)
        return f"{display_path}.{name}", fields[name]
    values = schemas.additional_properties(schema)
    if values is None:
        raise BadFieldPath(_NO_FIELD)
    return f"{display_path}[{name}]", values


def _unescape(text: str) -> str:
    def unescape_match(match: re.Match[str]) -> str:
        if match[1] not in _ESCAPES:
            raise BadFieldPath(f"invalid string literal: invalid escape char {match[0]}")
        return _ESCAPES[match[1]]

    return re.sub(r"\\(.)", unescape_match, text)
