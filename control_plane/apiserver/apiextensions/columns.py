"""Printer columns of custom resources.

Source: kubernetes/apiextensions-apiserver pkg/registry/customresource/tableconvertor.
"""

import re
from collections.abc import Callable
from datetime import datetime
from typing import Any

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.structured.values import format_go_value
from control_plane.apiserver.apiextensions import jsonpath
from control_plane.apiserver.registry.catalog import Columns

_PATH_START = re.compile(r"\.(\w{1,64}(?:\.\w{1,64})?)(?:[.\[]|\Z)", re.ASCII)
_PROJECTED_COLUMNS = 64
_NAME_COLUMN: Object = {
    "name": "Name",
    "type": "string",
    "format": "name",
    "description": "Unique within a namespace.",
    "priority": 0,
}
_AGE_COLUMN: Object = {
    "name": "Age",
    "type": "date",
    "description": "When the object was created.",
    "jsonPath": ".metadata.creationTimestamp",
}


def build_columns(columns: list[Object], age: Callable[[str, datetime], str]) -> Columns:
    """Builds a CRD's table columns. ``age`` formats timestamps, and an invalid path gives empty cells."""
    paths: list[tuple[str, jsonpath.Path | None]] = []
    column_definitions = [_NAME_COLUMN]
    for column in columns or [_AGE_COLUMN]:
        text = column.get("jsonPath") or ""
        column_type = column.get("type") or ""
        try:
            path: jsonpath.Path | None = jsonpath.Path(text)
        except jsonpath.BadPath:
            path = None
        paths.append((column_type, path))
        column_definitions.append(
            {
                "name": column.get("name") or "",
                "type": column_type,
                "format": column.get("format") or "",
                "description": column.get("description")
                or f"Custom resource definition column (in JSONPath format): {text}",
                "priority": column.get("priority") or 0,
            }
        )

    def row_cells(obj: Object, now: datetime) -> list[Any]:
        row: list[Any] = [meta.name_of(obj)]
        for cell_type, path in paths:
            matches = path.find(obj) if path is not None else []
            row.append(_cell_value(cell_type, matches[0], now, age) if matches else None)
        return row

    return Columns(
        tuple(column_definitions),
        row_cells,
        _projected_fields([path.text for _, path in paths if path is not None]),
    )


def _projected_fields(paths: list[str]) -> tuple[str, ...] | None:
    """The fields that the paths start in, or None if they can lead anywhere."""
    root_fields = [match[1] for path in paths if "$" not in path and (match := _PATH_START.match(path))]
    return tuple(sorted(set(root_fields))) if len(root_fields) == len(paths) <= _PROJECTED_COLUMNS else None


def _cell_value(column_type: str, value: Any, now: datetime, age: Callable[[str, datetime], str]) -> Any:
    is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
    if column_type == "string":
        return "" if value is None else format_go_value(value)
    if column_type == "integer":
        return int(value) if is_number else None
    if column_type == "number":
        return float(value) if is_number else None
    if column_type == "boolean":
        return value if isinstance(value, bool) else None
    if column_type == "date" and isinstance(value, str):
        return age(value, now)
    return None
