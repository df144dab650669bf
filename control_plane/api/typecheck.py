"""The codec's slow path, which checks a decoded object against its definition field by field.

It reports and prunes unknown and duplicate fields, and words type errors as Go does. Its normalization of
zero values, quantities and times matches upstream's, and the fast path shares the normalizers.

Source: sigs.k8s.io/json; kubernetes/apimachinery pkg/apis/meta/v1/{time,micro_time}.go.
"""

import base64
import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from control_plane.api import field_tags, limits, memo, meta, quantity, schema

#: The parts of upstream's time layouts, each with Go's name and a matching pattern.
_SECONDS: Final = (
    *(("2006", r"\d{4}"), ("-", "-"), ("01", r"\d\d"), ("-", "-"), ("02", r"\d\d"), ("T", "T")),
    *(("15", r"\d\d"), (":", ":"), ("04", r"\d\d"), (":", ":"), ("05", r"\d\d(?:\.\d+)?")),
    ("Z07:00", r"Z|[+-]\d\d:\d\d"),
)
_MICROSECONDS: Final = (*_SECONDS[:-2], ("05", r"\d\d"), (".000000", r"\.\d{6}"), _SECONDS[-1])
_RANGES: Final = (("month", 5, 1, 12), ("hour", 11, 0, 23), ("minute", 14, 0, 59), ("second", 17, 0, 59))
#: Characters of a path in a warning. Each path below a long key repeats that key.
LONGEST_PATH: Final = 4096
_CANONICAL_TIME_LENGTH: Final = len("2006-01-02T15:04:05Z")
_CANONICAL_MICRO_TIME_LENGTH: Final = len("2006-01-02T15:04:05.000000Z")
_ZERO: Final[dict[str, Any]] = {
    "string": "", "int32": 0, "int64": 0, "double": 0, "bool": False, "bytes": "", "quantity": "0",
    "int_or_string": 0,
}  # fmt: skip
_GO_KINDS: Final[dict[type, str]] = {
    str: "string", bool: "bool", int: "number", float: "number", list: "array", dict: "object",
}  # fmt: skip


def go_kind(value: Any) -> str:
    """What Go's decoder calls a JSON value: string, number, array, ..."""
    if value is None:
        return "null"
    return "object" if isinstance(value, dict) else _GO_KINDS.get(type(value), "object")


def normalize(type_: type, value: Any) -> Any:
    """The canonical form of a value of one of the schema's marker types; None for one that is dropped.

    Raises: ValueError.
    """
    if type_ is schema.Quantity:
        return quantity.canonical(value)
    if type_ is schema.Time:
        return _time(value)
    if type_ is schema.MicroTime:
        return _micro_time(value)
    if type_ is schema.Off:
        raise ValueError("the walker looks at what is dropped")
    return _base64(value)


def _base64(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError("expected base64 text")
    # Line breaks, which ``base64`` prints, are accepted but not stored.
    plain = value.replace("\n", "").replace("\r", "")
    try:
        decoded = base64.b64decode(plain, validate=True)
    except ValueError as error:
        raise ValueError(f"illegal base64 data at input byte {_bad_base64_byte(value)}") from error
    return base64.b64encode(decoded).decode()


def _bad_base64_byte(text: str) -> int:
    match = re.match(r"[A-Za-z0-9+/\r\n]*", text)
    good = match.end() if match else 0
    return good if good < len(text) and text[good] != "=" else max(len(text) // 4 * 4, 0)


def _parsed_time(value: Any, layout: Sequence[tuple[str, str]]) -> datetime:
    if not isinstance(value, str):
        name = go_kind(value)
        raise ValueError(f"json: cannot unmarshal {name} into Go value of type string")
    return _moment(value, layout)


@memo.bounded_cache(256)
def _moment(value: str, layout: Sequence[tuple[str, str]]) -> datetime:
    """Parses a time. It is cached because timestamps repeat within objects."""
    rest = value
    for name, pattern in layout:
        found = re.match(pattern, rest, re.ASCII)
        if found is None:
            shown = "".join(name for name, _ in layout)
            raise ValueError(f'parsing time "{value}" as "{shown}": cannot parse "{rest}" as "{name}"')
        rest = rest[found.end() :]
    if rest:
        raise ValueError(f'parsing time "{value}": extra text: "{rest}"')
    for unit, start, least, most in _RANGES:
        if not least <= int(value[start : start + 2]) <= most:
            raise ValueError(f'parsing time "{value}": {unit} out of range')
    # Go cuts nanoseconds to what it prints; Python reads at most six digits.
    text = re.sub(r"(\.\d{6})\d+", r"\1", value)
    try:
        return datetime.fromisoformat(text).astimezone(UTC)
    except (ValueError, OverflowError) as error:
        raise ValueError(f'parsing time "{value}": day out of range') from error


def _time(value: Any) -> str:
    moment = _parsed_time(value, _SECONDS)
    if len(value) == _CANONICAL_TIME_LENGTH:
        return str(value)
    return meta.format_time(moment)


def _micro_time(value: Any) -> str:
    moment = _parsed_time(value, _MICROSECONDS)
    if len(value) == _CANONICAL_MICRO_TIME_LENGTH and value[-1] == "Z":
        return str(value)
    return meta.format_micro_time(moment)


class Pairs(dict[str, Any]):
    """A decoded JSON object that keeps its original members if it has duplicate keys."""

    __slots__ = ("members",)

    def __init__(self, pairs: list[tuple[str, Any]]) -> None:
        super().__init__(pairs)
        self.members: list[tuple[str, Any]] | None = pairs if len(self) != len(pairs) else None


#: An object, and the name and value of a feature-gated field that was dropped from it.
Off = tuple[meta.Object, str, Any]


class Mismatch(Exception):
    """A value of the wrong type; the text is Go's."""


class Walker:
    """Type-checks and prunes one object.

    `unknown` and `duplicate` collect field paths, and `told` their messages in document order. `off` collects
    the fields of disabled features.
    """

    def __init__(self) -> None:
        self.unknown: list[str] = []
        self.duplicate: list[str] = []
        self.told: list[str] = []
        self.off: list[Off] = []

    def value(self, value: Any, type_: schema.Type, path: str, owner: str) -> Any:
        """The value, pruned. `owner` is the Go struct that holds it, with the fields that lead there."""
        match type_.form:
            case "object":
                return self.object(value, type_.definition, path, owner)
            case "list":
                return self.list(value, type_, path, owner)
            case "map":
                return self.map(value, type_, path, owner)
            case "any":
                return plain(value)
            case "string":
                good = isinstance(value, str)
            case "bool":
                good = isinstance(value, bool)
            case "int32":
                good = type(value) is int and -(2**31) <= value < 2**31
            case "int64":
                good = type(value) is int and -(2**63) <= value < 2**63
            case "double":
                good = type(value) in (int, float)
            case "int_or_string":
                good = isinstance(value, str) or (type(value) is int and -(2**31) <= value < 2**31)
            case _:
                return self.special(value, type_, path, owner)
        if not good:
            raise _mismatch(value, type_, path, owner)
        return value

    def special(self, value: Any, type_: schema.Type, path: str, owner: str) -> str:
        if type_.form in ("time", "micro_time") and not isinstance(value, str):
            raise _mismatch(value, _TEXT, path, owner)
        try:
            match type_.form:
                case "quantity" if isinstance(value, (str, int, float)):
                    return quantity.canonical(value)
                case "time":
                    return _time(value)
                case "micro_time":
                    return _micro_time(value)
                case "bytes" if isinstance(value, str):
                    return _base64(value)
        except ValueError as error:
            raise Mismatch(str(error)) from error
        raise _mismatch(value, type_, path, owner)

    def object(self, value: Any, definition: str, path: str, owner: str) -> Any:
        if definition in schema.SCHEMA_OR and not isinstance(value, dict):
            return self.schema_or(value, definition, owner)
        if not isinstance(value, dict):
            raise _mismatch(value, schema.type_of(definition), path, owner)
        if definition in schema.SCHEMA_OR:
            # Upstream decodes these separately and ignores unknown fields in them.
            return Walker().object(value, schema.JSON_SCHEMA_PROPS, path, owner)
        fields = schema.fields(definition)
        struct, way = schema.go_name(definition).partition(".")[2], owner.partition(".")[2]
        lead = f"{struct}.{way}." if way else f"{struct}."
        embedded = field_tags.embedded(definition)
        result: meta.Object = {}
        for key, item, again in _members(value):
            inner = f"{path}.{key}" if path else key
            field = fields.get(key)
            if field is None:
                self.tell(inner, known=False)
                continue
            if again:
                self.tell(inner, known=True)
                result.pop(key, None)
            if item is not None:
                found = self.value(item, field.type, inner, lead + embedded.get(key, "") + key)
                if field.off:
                    self.off.append((result, key, found))
                elif found or (field.keeps_zero and (found is not None or item == [])):
                    result[key] = found  # An empty schema list leaves a null, and a string leaves nothing.
        for name, make in schema.always_written(definition):
            if name not in result:
                result[name] = make()
        return result

    def tell(self, path: str, *, known: bool) -> None:
        """Records a duplicate or unknown field."""
        if len(self.told) >= limits.REPORTED_ERRORS:
            return
        path = path[:LONGEST_PATH]
        (self.duplicate if known else self.unknown).append(path)
        self.told.append(f'{"duplicate" if known else "unknown"} field "{path}"')

    def schema_or(self, value: Any, definition: str, owner: str) -> Any:
        """Decodes the alternative to a schema: a boolean, or a list of schemas or property names.

        Where a list is expected, upstream treats any other value as unset.
        """
        if definition.endswith("OrBool"):
            if isinstance(value, bool):
                return value
            raise Mismatch("boolean or JSON schema expected")
        if not isinstance(value, list) or not value:
            return None
        element = _TEXT if definition.endswith("OrStringArray") else schema.type_of(schema.JSON_SCHEMA_PROPS)
        return [
            _zero(element) if item is None else Walker().value(item, element, "", owner) for item in value
        ]

    def list(self, value: Any, type_: schema.Type, path: str, owner: str) -> list[Any]:
        if not isinstance(value, list):
            raise _mismatch(value, type_, path, owner)
        assert type_.element is not None
        element = type_.element
        return [
            _zero(element) if item is None else self.value(item, element, f"{path}[{index}]", owner)
            for index, item in enumerate(value)
        ]

    def map(self, value: Any, type_: schema.Type, path: str, owner: str) -> meta.Object:
        if not isinstance(value, dict):
            raise _mismatch(value, type_, path, owner)
        assert type_.element is not None
        element = type_.element
        result: meta.Object = {}
        for key, item, again in _members(value):
            inner = f"{path}.{key}"[:LONGEST_PATH]
            if again:
                self.tell(inner, known=True)
            result[key] = _zero(element) if item is None else self.value(item, element, inner, owner)
        return result


_TEXT: Final = schema.Type("string", "string")


def _members(value: Mapping[str, Any]) -> Iterator[tuple[str, Any, bool]]:
    """Yields each key and value, and whether the key is a duplicate."""
    members = value.members if isinstance(value, Pairs) else None
    if members is None:
        for key, item in value.items():
            yield key, item, False
        return
    seen: set[str] = set()
    for key, item in members:
        yield key, item, key in seen
        seen.add(key)


def _mismatch(value: Any, type_: schema.Type, path: str, owner: str) -> Mismatch:
    name, wanted = go_kind(value), type_.go
    if type_.form == "int_or_string":
        wanted = "int32"
    elif wanted == "map[string]resource.Quantity":
        wanted = "v1.ResourceList"
    if name == "number" and type_.form in ("int32", "int64", "int_or_string"):
        name = f"number {value}"
    if not path:
        return Mismatch(f"json: cannot unmarshal {name} into Go value of type {wanted}")
    return Mismatch(f"json: cannot unmarshal {name} into Go struct field {owner} of type {wanted}")


def _zero(type_: schema.Type) -> Any:
    """What Go leaves for a null inside a list or a map."""
    if type_.form == "object":
        return schema.zero(type_.definition)
    if type_.form == "map":
        return {}
    if type_.form == "list":
        return []
    return _ZERO.get(type_.form)


def duplicates(value: Any, path: str = "") -> list[str]:
    """Returns the paths of duplicate keys in a free-form value."""
    found: list[str] = []
    if isinstance(value, Pairs):
        for key, item, again in _members(value):
            inner = (f"{path}.{key}" if path else key)[:LONGEST_PATH]
            found += [inner] if again else []
            found += duplicates(item, inner)
            del found[limits.REPORTED_ERRORS :]
    elif isinstance(value, list):
        for index, item in enumerate(value):
            if isinstance(item, (Pairs, list)) and len(found) < limits.REPORTED_ERRORS:
                found += duplicates(item, f"{path}[{index}]")
    return found


def plain(value: Any) -> Any:
    """A copy made of plain dicts and lists only; nulls stay, the value is free-form."""
    if isinstance(value, dict):
        return {key: plain(item) for key, item in value.items()}
    if isinstance(value, list):
        return [plain(item) for item in value]
    return value
