"""Printer columns of custom resources.

Source: kubernetes/apiextensions-apiserver pkg/registry/customresource/tableconvertor.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime
from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.structured.values import go_plain
from control_plane.apiserver.apiextensions import jsonpath
from control_plane.apiserver.registry.catalog import Columns

_START = re.compile(r"\.(\w{1,64}(?:\.\w{1,64})?)(?:[.\[]|\Z)", re.ASCII)
_PROJECTED_COLUMNS = 64
_NAME: Object = {
    "name": "Name",
    "type": "string",
    "format": "name",
    "description": "Unique within a namespace.",
    "priority": 0,
}
_AGE: Object = {
    "name": "Age",
    "type": "date",
    "description": "When the object was created.",
    "jsonPath": ".metadata.creationTimestamp",
}


def build(columns: list[Object], age: Callable[[str, datetime], str]) -> Columns:
    """Builds a CRD's table columns. ``age`` formats timestamps, and an invalid path gives empty cells."""
    paths: list[tuple[str, jsonpath.Path | None]] = []
    definitions = [_NAME]
    for column in columns or [_AGE]:
        text = column.get("jsonPath") or ""
        kind = column.get("type") or ""
        try:
            path: jsonpath.Path | None = jsonpath.Path(text)
        except jsonpath.BadPath:
            path = None
        paths.append((kind, path))
        definitions.append(
            {
                "name": column.get("name") or "",
                "type": kind,
                "format": column.get("format") or "",
                "description": column.get("description")
                or f"Custom resource definition column (in JSONPath format): {text}",
                "priority": column.get("priority") or 0,
            }
        )

    def cells(obj: Object, now: datetime) -> list[Any]:
        row: list[Any] = [meta.name_of(obj)]
        for kind, path in paths:
            found = path.find(obj) if path is not None else []
            row.append(_cell(kind, found[0], now, age) if found else None)
        return row

    return Columns(tuple(definitions), cells, _reads([path.text for _, path in paths if path is not None]))


def _reads(paths: list[str]) -> tuple[str, ...] | None:
    """The fields that the paths start in, or None if they can lead anywhere."""
    starts = [match[1] for path in paths if "$" not in path and (match := _START.match(path))]
    return tuple(sorted(set(starts))) if len(starts) == len(paths) <= _PROJECTED_COLUMNS else None


def _cell(kind: str, value: Any, now: datetime, age: Callable[[str, datetime], str]) -> Any:
    number = isinstance(value, (int, float)) and not isinstance(value, bool)
    if kind == "string":
        return "" if value is None else go_plain(value)
    if kind == "integer":
        return int(value) if number else None
    if kind == "number":
        return float(value) if number else None
    if kind == "boolean":
        return value if isinstance(value, bool) else None
    if kind == "date" and isinstance(value, str):
        return age(value, now)
    return None
