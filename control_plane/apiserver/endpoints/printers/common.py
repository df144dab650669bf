"""Column types and cell formatters that all table printers share.

Source: kubernetes/apimachinery pkg/util/duration, pkg/util/labels; kubernetes/kubernetes
pkg/printers/internalversion/printers.go.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

import msgspec

from control_plane.api import meta, selectors

NONE: Final = "<none>"
UNKNOWN: Final = "<unknown>"
UNSET: Final = "<unset>"

type Cells = list[Any]


class Column(msgspec.Struct, frozen=True):
    """A table column. Columns with a priority above 0 only appear with `-o wide`."""

    name: str
    type: str = "string"
    description: str = ""
    priority: int = 0
    format: str = ""

    @property
    def to_column_definition(self) -> meta.Object:
        return {
            "name": self.name,
            "type": self.type,
            "format": self.format,
            "description": self.description,
            "priority": self.priority,
        }


class Printer(msgspec.Struct, frozen=True):
    """A kind's columns and the function that computes an object's cells at a given time.

    ``default`` finds the default object of a list, and ``order`` overrides sorting by name. ``reads`` lists
    the fields outside the metadata that are used (see ``projection.py``). Without it, all fields are decoded.
    """

    columns: tuple[Column, ...]
    cells: Callable[[meta.Object, datetime], Cells]
    conditions: Callable[[meta.Object], list[meta.Object]] | None = None
    default: Callable[[Sequence[meta.Object]], str] | None = None
    order: Callable[[meta.Object], tuple[int, str]] | None = None
    reads: tuple[str, ...] | None = None


NAME: Final = Column("Name", description="Unique within a namespace.", format="name")
AGE: Final = Column("Age", description="Time since the object was created.")
CREATED_AT: Final = Column("Created At", "date", "When the object was created.")


def wide_column(name: str, description: str = "", type: str = "string") -> Column:
    return Column(name, type, description, 1)


def integer_column(name: str, description: str = "") -> Column:
    return Column(name, "integer", description)


CONTAINERS: Final = (
    wide_column("Containers", "Names of each container in the template."),
    wide_column("Images", "Images referenced by each container in the template."),
)
SELECTOR: Final = wide_column("Selector", "Selects the pods that belong to the object.")


def nested_value(obj: Mapping[str, Any], *path: str) -> Any:
    """The value at a path of fields, or None where one is absent."""
    value: Any = obj
    for field in path:
        if not value:
            return None
        value = value.get(field)
    return value


def nested_string(obj: Mapping[str, Any], *path: str, default: str = "") -> str:
    value: Any = obj
    for field in path:
        if not value:
            return default
        value = value.get(field)
    return default if value is None or value == "" else str(value)


def nested_int(obj: Mapping[str, Any], *path: str) -> int:
    return int(nested_value(obj, *path) or 0)


def age(obj: meta.Object, now: datetime) -> str:
    return time_since(nested_value(obj, "metadata", "creationTimestamp"), now)


def time_since(timestamp: str | None, now: datetime) -> str:
    """How long ago, or `<unknown>` without a time."""
    return human_duration((now - meta.parse_time(timestamp)).total_seconds()) if timestamp else UNKNOWN


def human_duration(seconds: float) -> str:
    """A length of time in at most two units, coarser the longer it is."""
    total = int(seconds)
    if total < -1:
        # Up to two seconds of clock skew are tolerated.
        return "<invalid>"
    if total < 0:
        return "0s"
    minutes, hours = total // 60, total // 3600
    days = hours // 24
    years = days // 365
    if total < 120:
        return f"{total}s"
    if minutes < 10:
        return _format_two_units(minutes, "m", total % 60, "s")
    if minutes < 180:
        return f"{minutes}m"
    if hours < 8:
        return _format_two_units(hours, "h", minutes % 60, "m")
    if hours < 48:
        return f"{hours}h"
    if days < 8:
        return _format_two_units(days, "d", hours % 24, "h")
    if years < 2:
        return f"{days}d"
    if years < 8:
        return _format_two_units(years, "y", days % 365, "d")
    return f"{years}y"


def _format_two_units(large_count: int, large_unit: str, small_count: int, small_unit: str) -> str:
    return (
        f"{large_count}{large_unit}{small_count}{small_unit}" if small_count else f"{large_count}{large_unit}"
    )


def format_labels(values: Mapping[str, str] | None) -> str:
    if not values:
        return NONE
    return ",".join(f"{key}={value}" for key, value in sorted(values.items()))


def format_label_selector(selector: Mapping[str, Any] | None) -> str:
    try:
        return str(selectors.from_label_selector(selector)) or NONE
    except selectors.SelectorError:
        return "<error>"


def container_names_and_images(template: Mapping[str, Any] | None) -> tuple[str, str]:
    """Names and images of a pod template's containers."""
    specs: Sequence[Mapping[str, Any]] = nested_value(template or {}, "spec", "containers") or ()
    return ",".join(container.get("name", "") for container in specs), ",".join(
        container.get("image", "") for container in specs
    )


def format_bool(value: bool | None) -> str:
    return UNSET if value is None else "True" if value else "False"


def format_truncated_list(items: Iterable[str], limit: int, total: int | None = None) -> str:
    """The first items, and how many more there are."""
    listed_items = list(items)
    count = len(listed_items) if total is None else total
    joined_text = ",".join(listed_items[:limit])
    return f"{joined_text} + {count - limit} more..." if count > limit else joined_text


def get_condition(obj: meta.Object, type_: str) -> meta.Object | None:
    return meta.get_condition(obj, type_)
