"""Writes docs/settings.md. Run ``python -m scripts.settings_page`` after changing a setting.

Names, defaults, values and descriptions come from `kubeforge.config`.
"""

import datetime
import functools
import typing
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Annotated, Any

import msgspec

from kubeforge.config import kubelets
from scripts import settings_descriptions, settings_sections

PAGE = Path(__file__).parents[1] / "docs/settings.md"


def iter_setting_fields(kind: type[msgspec.Struct], prefix: str = "") -> Iterator[tuple[str, Any, Any]]:
    """Yield each setting's dotted name, type and default."""
    hints = typing.get_type_hints(kind, include_extras=True)
    for field in msgspec.structs.fields(kind):
        has_separate_table = field.type is kubelets.KubeletSettings
        if isinstance(field.type, type) and issubclass(field.type, msgspec.Struct) and not has_separate_table:
            yield from iter_setting_fields(field.type, f"{prefix}{field.name}.")
            continue
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        yield prefix + field.name, hints[field.name], default


def render() -> str:
    """Return the page.

    Raises: KeyError for a setting without a description.
    """
    parts = [settings_sections.PAGE_HEADER]
    for section in settings_sections.SECTIONS:
        repeated_rows = _render_rows(section.extends).values() if section.extends else ()
        rows = _render_rows(section.kind)
        own_rows = [rows[name] for name in _names_in(section, rows) if rows[name] not in repeated_rows]
        parts.append(f"## {section.title}\n")
        if section.text:
            parts.append(f"{section.text}\n")
        parts.append("\n".join(["| Setting | Default | Description |", "| --- | --- | --- |", *own_rows, ""]))
    return "\n".join([*parts, settings_sections.MACHINES])


def _names_in(section: settings_sections.Section, names: Collection[str]) -> list[str]:
    if section.keys:
        return [name for key in section.keys for name in names if name.partition(".")[0] == key]
    elsewhere = {
        key for other in settings_sections.SECTIONS if other.kind is section.kind for key in other.keys
    }
    return [name for name in names if name.partition(".")[0] not in elsewhere]


@functools.cache
def _render_rows(kind: type[msgspec.Struct]) -> dict[str, str]:
    return {
        name: _render_row(name, hint, default, settings_descriptions.describe(kind, name).replace("|", r"\|"))
        for name, hint, default in iter_setting_fields(kind)
    }


def _render_row(name: str, hint: Any, default: Any, meaning: str) -> str:
    description = " ".join(filter(None, [meaning, _describe_allowed_values(hint, default, meaning)]))
    return f"| `{name}` | {_format_default(default)} | {description} |"


def _format_default(value: Any) -> str:
    if value is msgspec.NODEFAULT:
        return "required"
    if value == kubelets.KubeletSettings():
        return "-"
    if isinstance(value, tuple) and value and isinstance(value[0], msgspec.Struct):
        return "one pool"
    if isinstance(value, tuple | list):
        return f"`[{', '.join(map(str, value))}]`"
    if isinstance(value, bool):
        return f"`{str(value).lower()}`"
    if isinstance(value, datetime.timedelta):
        return f"`{format_duration(value)}`"
    return "-" if value in (None, "") else f"`{value}`"


def format_duration(value: datetime.timedelta) -> str:
    """Format a duration in the largest unit that divides it."""
    seconds = int(value.total_seconds())
    size, unit = next((size, unit) for size, unit in _UNITS if seconds % size == 0)
    return f"{seconds // size}{unit}"


_UNITS = ((86400, "d"), (3600, "h"), (60, "m"), (1, "s"))


def _describe_allowed_values(hint: Any, default: Any, meaning: str) -> str:
    """Return a setting's range or choices, unless its default or its description already shows them."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is Annotated:
        bounds = next(annotation for annotation in arguments[1:] if isinstance(annotation, msgspec.Meta))
        return f"({bounds.ge}–{bounds.le})" if bounds.ge is not None else ""
    if origin is typing.Literal:
        choices = [f"`{argument}`" for argument in arguments if argument != ""]
        return "" if all(choice in meaning for choice in choices) else f"({', '.join(choices)})"
    if hint is bool:
        return "(`true`, `false`)" if default is None else ""
    if origin in (tuple, dict) or not arguments:
        return ""
    return _describe_allowed_values(arguments[0], default, meaning)


if __name__ == "__main__":
    PAGE.write_text(render())
