"""Strictly decodes component configuration files, such as KubeProxyConfiguration.

An unknown key is rejected with its path and the closest valid name. Unsupported values are rejected too.

Source: k8s.io/component-base/codec, KEP-1198.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Protocol, TypeVar

import msgspec

from control_plane.api import suggestions, yamltext
from control_plane.component_base.flags import UsageError, read_file

T = TypeVar("T", bound=msgspec.Struct)
_JSON_TYPES = ("", "application/json")

_UNKNOWN = re.compile(r"Object contains unknown field `([^`]*)`(?: - at `\$\.?([^`]*)`)?")


def load(path: str, kind: type[T], *, api_version: str, name: str, flag: str = "config") -> T:
    """Reads a configuration file of one kind.

    Args:
        kind: a msgspec struct with ``forbid_unknown_fields`` and camelCase renaming.

    Raises:
        UsageError: unreadable, not YAML, another kind, an unknown key or a value of the wrong type.
    """
    return decode(versioned(mapping(read_file(path, flag), path), path, (api_version,), name), kind, path)


def parse(data: bytes, where: str) -> Any:
    """Parses YAML or JSON. Raises: UsageError, also for a duplicate key."""
    try:
        document = yamltext.load(data)
    except ValueError as error:
        text = " ".join(str(error.__cause__ or error).split())
        raise UsageError(f"{where} is not valid YAML: {text}") from error
    repeated = yamltext.repeated_keys(data)
    if repeated:
        raise UsageError(f"{where}: {'; '.join(repeated)}")
    return document


def mapping(data: bytes, where: str) -> dict[str, Any]:
    """Parses a document that must be a mapping."""
    document = parse(data, where)
    if not isinstance(document, dict):
        raise UsageError(f"{where} is empty or not a mapping")
    return document


def versioned(document: dict[str, Any], where: str, versions: Sequence[str], kind: str) -> dict[str, Any]:
    """Checks a document's kind and apiVersion, and returns its other fields.

    Raises: UsageError.
    """
    if document.get("kind") != kind or document.get("apiVersion") not in versions:
        found = f"{document.get('apiVersion')}, {document.get('kind')}"
        raise UsageError(f"{where}: expected {' or '.join(versions)}, {kind}, found {found}")
    return {key: value for key, value in document.items() if key not in ("apiVersion", "kind")}


def decode(body: dict[str, Any], kind: type[T], where: str) -> T:
    """Strictly converts a parsed document to a struct."""
    try:
        return msgspec.convert(body, kind)
    except msgspec.ValidationError as error:
        raise UsageError(f"{where}: {_explain(str(error), kind)}") from error


def _explain(text: str, kind: type[msgspec.Struct]) -> str:
    found = _UNKNOWN.search(text)
    if found is None:
        return text.replace("`$.", "`")
    key, path = found[1], found[2] or ""
    near = suggestions.nearest(key, _names(kind))
    hint = f" (did you mean {near!r}?)" if near else ""
    return f"unknown field {f'{path}.{key}' if path else key!r}{hint}"


def _names(kind: type[msgspec.Struct]) -> list[str]:
    """Encoded field names of a struct and of the structs in it."""
    names: list[str] = []
    for field in msgspec.structs.fields(kind):
        names.append(field.encode_name)
        if isinstance(field.type, type) and issubclass(field.type, msgspec.Struct):
            names.extend(_names(field.type))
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


def without_effect(connection: _Connection, usual: _Connection) -> list[str]:
    """Returns a note for each ``clientConnection`` setting that has no effect.

    Our clients always use JSON and rely on the API server's flow control instead of throttling themselves.
    """
    rows = (
        ("qps", connection.qps != usual.qps, "the API server's flow control limits this client's rate"),
        ("burst", connection.burst != usual.burst, "the API server's flow control limits this client's rate"),
        ("contentType", connection.content_type not in _JSON_TYPES, "this client always uses JSON"),
        (
            "acceptContentTypes",
            connection.accept_content_types not in _JSON_TYPES,
            "this client always uses JSON",
        ),
    )
    return [f"clientConnection.{name} has no effect: {reason}" for name, given, reason in rows if given]
