"""Strictly decodes component configuration files, such as KubeProxyConfiguration.

An unknown key is rejected with its path and the closest valid name. Unsupported values are rejected too.

Source: k8s.io/component-base/codec, KEP-1198.
"""

import re
from collections.abc import Sequence
from typing import Any, Protocol

import msgspec

from control_plane.api import nulls, suggestions, yamltext
from control_plane.component_base.flags import UsageError, read_file

_JSON_TYPES = ("", "application/json")

_UNKNOWN = re.compile(r"Object contains unknown field `([^`]*)`(?: - at `\$\.?([^`]*)`)?")


def load[T: msgspec.Struct](
    path: str, kind: type[T], *, api_version: str, name: str, flag: str = "config"
) -> T:
    """Reads a configuration file of one kind.

    Args:
        kind: a msgspec struct with ``forbid_unknown_fields`` and camelCase renaming.

    Raises:
        UsageError: unreadable, not YAML, another kind, an unknown key or a value of the wrong type.
    """
    return decode(
        strip_type_meta(parse_mapping(read_file(path, flag), path), path, (api_version,), name), kind, path
    )


def parse(data: bytes, source: str) -> Any:
    """Parses YAML or JSON. Raises: UsageError, also for a duplicate key."""
    try:
        document = yamltext.load(data)
    except ValueError as error:
        text = " ".join(str(error.__cause__ or error).split())
        raise UsageError(f"{source} is not valid YAML: {text}") from error
    duplicate_messages = yamltext.duplicate_key_messages(data)
    if duplicate_messages:
        raise UsageError(f"{source}: {'; '.join(duplicate_messages)}")
    return document


def parse_mapping(data: bytes, source: str) -> dict[str, Any]:
    """Parses a document that must be a mapping."""
    document = parse(data, source)
    if not isinstance(document, dict):
        raise UsageError(f"{source} is empty or not a mapping")
    return document


def strip_type_meta(
    document: dict[str, Any], source: str, versions: Sequence[str], kind: str
) -> dict[str, Any]:
    """Checks a document's kind and apiVersion, and returns its other fields.

    Raises: UsageError.
    """
    if document.get("kind") != kind or document.get("apiVersion") not in versions:
        actual_type = f"{document.get('apiVersion')}, {document.get('kind')}"
        raise UsageError(f"{source}: expected {' or '.join(versions)}, {kind}, found {actual_type}")
    return {key: value for key, value in document.items() if key not in ("apiVersion", "kind")}


def decode[T: msgspec.Struct](body: dict[str, Any], kind: type[T], source: str) -> T:
    """Strictly converts a parsed document to a struct. A null field counts as omitted."""
    try:
        return msgspec.convert(nulls.drop_null_fields(body, kind), kind)
    except msgspec.ValidationError as error:
        raise UsageError(f"{source}: {_explain_decode_error(str(error), kind)}") from error


def _explain_decode_error(text: str, struct_type: type[msgspec.Struct]) -> str:
    match = _UNKNOWN.search(text)
    if match is None:
        return text.replace("`$.", "`")
    key, path = match[1], match[2] or ""
    suggestion = suggestions.closest_match(key, _field_names(struct_type))
    hint = f" (did you mean {suggestion!r}?)" if suggestion else ""
    return f"unknown field {f'{path}.{key}' if path else key!r}{hint}"


def _field_names(struct_type: type[msgspec.Struct]) -> list[str]:
    """Encoded field names of a struct and of the structs in it."""
    names: list[str] = []
    for field in msgspec.structs.fields(struct_type):
        names.append(field.encode_name)
        if isinstance(field.type, type) and issubclass(field.type, msgspec.Struct):
            names.extend(_field_names(field.type))
    return names


class _Connection(Protocol):
    """The fields of ``clientConnection`` in every component's configuration."""

    @property
    def qps(self) -> float: ...

    @property
    def burst(self) -> int: ...

    @property
    def content_type(self) -> str: ...

    @property
    def accept_content_types(self) -> str: ...


def ignored_connection_settings(connection: _Connection, defaults: _Connection) -> list[str]:
    """Returns a note for each ``clientConnection`` setting that has no effect.

    Our clients always use JSON and rely on the API server's flow control instead of throttling themselves.
    """
    rows = (
        ("qps", connection.qps != defaults.qps, "the API server's flow control limits this client's rate"),
        (
            "burst",
            connection.burst != defaults.burst,
            "the API server's flow control limits this client's rate",
        ),
        ("contentType", connection.content_type not in _JSON_TYPES, "this client always uses JSON"),
        (
            "acceptContentTypes",
            connection.accept_content_types not in _JSON_TYPES,
            "this client always uses JSON",
        ),
    )
    return [f"clientConnection.{name} has no effect: {reason}" for name, is_set, reason in rows if is_set]
