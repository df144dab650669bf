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

from control_plane.api import field_tags, go_base64, limits, memo, meta, quantity, schema

#: The parts of upstream's time layouts, each with Go's name and a matching pattern.
_TIME_LAYOUT: Final = (
    *(("2006", r"\d{4}"), ("-", "-"), ("01", r"\d\d"), ("-", "-"), ("02", r"\d\d"), ("T", "T")),
    *(("15", r"\d\d"), (":", ":"), ("04", r"\d\d"), (":", ":"), ("05", r"\d\d(?:\.\d+)?")),
    ("Z07:00", r"Z|[+-]\d\d:\d\d"),
)
_MICRO_TIME_LAYOUT: Final = (*_TIME_LAYOUT[:-2], ("05", r"\d\d"), (".000000", r"\.\d{6}"), _TIME_LAYOUT[-1])
#: The form in which clients send times. Only the date can still be out of range.
_UTC_SECOND: Final = r"\d{4}-\d\d-\d\dT(?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d"
_CANONICAL_TIME: Final = re.compile(_UTC_SECOND + "Z", re.ASCII)
_CANONICAL_MICRO_TIME: Final = re.compile(_UTC_SECOND + r"\.\d{6}Z", re.ASCII)
_TIME_FIELD_RANGES: Final = (
    ("month", 5, 1, 12),
    ("hour", 11, 0, 23),
    ("minute", 14, 0, 59),
    ("second", 17, 0, 59),
)
#: Characters of a path in a warning. Each path below a long key repeats that key.
MAX_PATH_LENGTH: Final = 4096
_ZERO_VALUES: Final[dict[str, Any]] = {
    "string": "", "int32": 0, "int64": 0, "double": 0, "bool": False, "bytes": "", "quantity": "0",
    "int_or_string": 0,
}  # fmt: skip
_GO_KINDS: Final[dict[type, str]] = {
    str: "string", bool: "bool", int: "number", float: "number", list: "array", dict: "object",
}  # fmt: skip


def go_json_kind(value: Any) -> str:
    """What Go's decoder calls a JSON value: string, number, array, ..."""
    if value is None:
        return "null"
    return "object" if isinstance(value, dict) else _GO_KINDS.get(type(value), "object")


def unmarshal_error(value: Any, go_type: str, field: str = "") -> str:
    """Returns Go's message for a value of the wrong type. ``field`` is written as ``Struct.Field``."""
    target = f"struct field {field}" if field else "value"
    return f"json: cannot unmarshal {go_json_kind(value)} into Go {target} of type {go_type}"


def normalize_marker_value(type_: type, value: Any) -> Any:
    """The canonical form of a value of one of the schema's marker types; None for one that is dropped.

    Raises: ValueError.
    """
    if type_ is schema.Quantity:
        return quantity.canonicalize(value)
    if type_ is schema.Time:
        return _normalize_time(value)
    if type_ is schema.MicroTime:
        return _normalize_micro_time(value)
    if type_ is schema.DisabledField:
        raise ValueError("the walker looks at what is dropped")
    return _normalize_base64(value)


def _normalize_base64(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError("expected base64 text")
    # Line breaks, which ``base64`` prints, are accepted but not stored.
    return base64.b64encode(go_base64.decode_standard(value)).decode()


def _parse_time_value(value: Any, layout: Sequence[tuple[str, str]]) -> datetime:
    if not isinstance(value, str):
        raise ValueError(unmarshal_error(value, "string"))
    return _parse_time_cached(value, layout)


@memo.bounded_cache(256)
def _parse_time_cached(value: str, layout: Sequence[tuple[str, str]]) -> datetime:
    """Parses a time. It is cached because timestamps repeat within objects."""
    remaining_text = value
    for name, pattern in layout:
        match = re.match(pattern, remaining_text, re.ASCII)
        if match is None:
            layout_text = "".join(name for name, _ in layout)
            raise ValueError(
                f'parsing time "{value}" as "{layout_text}": cannot parse "{remaining_text}" as "{name}"'
            )
        remaining_text = remaining_text[match.end() :]
    if remaining_text:
        raise ValueError(f'parsing time "{value}": extra text: "{remaining_text}"')
    for unit, start, minimum, maximum in _TIME_FIELD_RANGES:
        if not minimum <= int(value[start : start + 2]) <= maximum:
            raise ValueError(f'parsing time "{value}": {unit} out of range')
    # Go cuts nanoseconds to what it prints; Python reads at most six digits.
    text = re.sub(r"(\.\d{6})\d+", r"\1", value)
    try:
        return datetime.fromisoformat(text).astimezone(UTC)
    except (ValueError, OverflowError) as error:
        raise ValueError(f'parsing time "{value}": day out of range') from error


def _is_canonical_time(value: Any, pattern: re.Pattern[str]) -> bool:
    """Recognizes valid times without the cache, which the new time in each Lease renewal would miss."""
    if not isinstance(value, str) or pattern.fullmatch(value) is None:
        return False
    try:
        datetime.fromisoformat(value)
    except ValueError:
        return False
    return True


def _normalize_time(value: Any) -> str:
    if _is_canonical_time(value, _CANONICAL_TIME):
        return str(value)
    return meta.format_time(_parse_time_value(value, _TIME_LAYOUT))


def _normalize_micro_time(value: Any) -> str:
    if _is_canonical_time(value, _CANONICAL_MICRO_TIME):
        return str(value)
    return meta.format_micro_time(_parse_time_value(value, _MICRO_TIME_LAYOUT))


class DuplicateAwareDict(dict[str, Any]):
    """A decoded JSON object that keeps its original members if it has duplicate keys."""

    __slots__ = ("members",)

    def __init__(self, pairs: list[tuple[str, Any]]) -> None:
        super().__init__(pairs)
        self.members: list[tuple[str, Any]] | None = pairs if len(self) != len(pairs) else None


#: An object, and the name and value of a feature-gated field that was dropped from it.
type DisabledField = tuple[meta.Object, str, Any]


class TypeMismatchError(Exception):
    """A value of the wrong type; the text is Go's."""


class Walker:
    """Type-checks and prunes one object.

    `unknown_paths` and `duplicate_paths` collect field paths, and `strict_error_messages` their messages in
    document order.
    `disabled_fields` collects the fields of disabled features.
    """

    def __init__(self) -> None:
        self.unknown_paths: list[str] = []
        self.duplicate_paths: list[str] = []
        self.strict_error_messages: list[str] = []
        self.disabled_fields: list[DisabledField] = []

    def check_value(self, value: Any, type_: schema.Type, path: str, owner: str) -> Any:
        """The value, pruned. `owner` is the Go struct that holds it, with the fields that lead there."""
        match type_.form:
            case "object":
                return self.check_object(value, type_.definition, path, owner)
            case "list":
                return self.check_list(value, type_, path, owner)
            case "map":
                return self.check_map(value, type_, path, owner)
            case "any":
                return to_plain_containers(value)
            case "string":
                is_valid = isinstance(value, str)
            case "bool":
                is_valid = isinstance(value, bool)
            case "int32":
                is_valid = type(value) is int and -(2**31) <= value < 2**31
            case "int64":
                is_valid = type(value) is int and -(2**63) <= value < 2**63
            case "double":
                is_valid = type(value) in (int, float)
            case "int_or_string":
                is_valid = isinstance(value, str) or (type(value) is int and -(2**31) <= value < 2**31)
            case _:
                return self.check_formatted_scalar(value, type_, path, owner)
        if not is_valid:
            raise _mismatch_error(value, type_, path, owner)
        return value

    def check_formatted_scalar(self, value: Any, type_: schema.Type, path: str, owner: str) -> str:
        if type_.form in ("time", "micro_time") and not isinstance(value, str):
            raise _mismatch_error(value, _STRING_TYPE, path, owner)
        try:
            match type_.form:
                case "quantity" if isinstance(value, (str, int, float)):
                    return quantity.canonicalize(value)
                case "time":
                    return _normalize_time(value)
                case "micro_time":
                    return _normalize_micro_time(value)
                case "bytes" if isinstance(value, str):
                    return _normalize_base64(value)
        except ValueError as error:
            raise TypeMismatchError(str(error)) from error
        raise _mismatch_error(value, type_, path, owner)

    def check_object(self, value: Any, definition: str, path: str, owner: str) -> Any:
        if definition in schema.SCHEMA_UNIONS and not isinstance(value, dict):
            return self.check_schema_alternative(value, definition, owner)
        if not isinstance(value, dict):
            raise _mismatch_error(value, schema.type_of(definition), path, owner)
        if definition in schema.SCHEMA_UNIONS:
            # Upstream decodes these separately and ignores unknown fields in them.
            return Walker().check_object(value, schema.JSON_SCHEMA_PROPS, path, owner)
        fields = schema.fields_of_definition(definition)
        struct, parent_path = schema.go_name(definition).partition(".")[2], owner.partition(".")[2]
        owner_prefix = f"{struct}.{parent_path}." if parent_path else f"{struct}."
        embedded_prefixes = field_tags.embedded_prefixes(definition)
        result: meta.Object = {}
        for key, item, is_duplicate in _iter_members(value):
            child_path = f"{path}.{key}" if path else key
            field = fields.get(key)
            if field is None:
                self.record_strict_error(child_path, known=False)
                continue
            if is_duplicate:
                self.record_strict_error(child_path, known=True)
                result.pop(key, None)
            if item is not None:
                checked_value = self.check_value(
                    item, field.type, child_path, owner_prefix + embedded_prefixes.get(key, "") + key
                )
                if field.off:
                    self.disabled_fields.append((result, key, checked_value))
                elif checked_value or (field.keeps_zero and (checked_value is not None or item == [])):
                    result[key] = (
                        checked_value  # An empty schema list leaves a null, and a string leaves nothing.
                    )
        for name, default_factory in schema.never_omitted_fields(definition):
            if name not in result:
                result[name] = default_factory()
        return result

    def record_strict_error(self, path: str, *, known: bool) -> None:
        """Records a duplicate or unknown field."""
        if len(self.strict_error_messages) >= limits.REPORTED_ERRORS:
            return
        path = path[:MAX_PATH_LENGTH]
        (self.duplicate_paths if known else self.unknown_paths).append(path)
        self.strict_error_messages.append(f'{"duplicate" if known else "unknown"} field "{path}"')

    def check_schema_alternative(self, value: Any, definition: str, owner: str) -> Any:
        """Decodes the alternative to a schema: a boolean, or a list of schemas or property names.

        Where a list is expected, upstream treats any other value as unset.
        """
        if definition.endswith("OrBool"):
            if isinstance(value, bool):
                return value
            raise TypeMismatchError("boolean or JSON schema expected")
        if not isinstance(value, list) or not value:
            return None
        element = (
            _STRING_TYPE if definition.endswith("OrStringArray") else schema.type_of(schema.JSON_SCHEMA_PROPS)
        )
        return [
            _zero_value(element) if item is None else Walker().check_value(item, element, "", owner)
            for item in value
        ]

    def check_list(self, value: Any, type_: schema.Type, path: str, owner: str) -> list[Any]:
        if not isinstance(value, list):
            raise _mismatch_error(value, type_, path, owner)
        assert type_.element is not None
        element = type_.element
        return [
            _zero_value(element)
            if item is None
            else self.check_value(item, element, f"{path}[{index}]", owner)
            for index, item in enumerate(value)
        ]

    def check_map(self, value: Any, type_: schema.Type, path: str, owner: str) -> meta.Object:
        if not isinstance(value, dict):
            raise _mismatch_error(value, type_, path, owner)
        assert type_.element is not None
        element = type_.element
        result: meta.Object = {}
        for key, item, is_duplicate in _iter_members(value):
            child_path = f"{path}.{key}"[:MAX_PATH_LENGTH]
            if is_duplicate:
                self.record_strict_error(child_path, known=True)
            result[key] = (
                _zero_value(element) if item is None else self.check_value(item, element, child_path, owner)
            )
        return result


_STRING_TYPE: Final = schema.Type("string", "string")


def _iter_members(value: Mapping[str, Any]) -> Iterator[tuple[str, Any, bool]]:
    """Yields each key and value, and whether the key is a duplicate."""
    members = value.members if isinstance(value, DuplicateAwareDict) else None
    if members is None:
        for key, item in value.items():
            yield key, item, False
        return
    seen: set[str] = set()
    for key, item in members:
        yield key, item, key in seen
        seen.add(key)


def _mismatch_error(value: Any, type_: schema.Type, path: str, owner: str) -> TypeMismatchError:
    name, expected_type = go_json_kind(value), type_.go
    if type_.form == "int_or_string":
        expected_type = "int32"
    elif expected_type == "map[string]resource.Quantity":
        expected_type = "v1.ResourceList"
    if name == "number" and type_.form in ("int32", "int64", "int_or_string"):
        name = f"number {value}"
    if not path:
        return TypeMismatchError(f"json: cannot unmarshal {name} into Go value of type {expected_type}")
    return TypeMismatchError(
        f"json: cannot unmarshal {name} into Go struct field {owner} of type {expected_type}"
    )


def _zero_value(type_: schema.Type) -> Any:
    """What Go leaves for a null inside a list or a map."""
    if type_.form == "object":
        return schema.zero_value(type_.definition)
    if type_.form == "map":
        return {}
    if type_.form == "list":
        return []
    return _ZERO_VALUES.get(type_.form)


def duplicate_key_paths(value: Any, path: str = "") -> list[str]:
    """Returns the paths of duplicate keys in a free-form value."""
    paths: list[str] = []
    if isinstance(value, DuplicateAwareDict):
        for key, item, is_duplicate in _iter_members(value):
            child_path = (f"{path}.{key}" if path else key)[:MAX_PATH_LENGTH]
            paths += [child_path] if is_duplicate else []
            paths += duplicate_key_paths(item, child_path)
            del paths[limits.REPORTED_ERRORS :]
    elif isinstance(value, list):
        for index, item in enumerate(value):
            if isinstance(item, (DuplicateAwareDict, list)) and len(paths) < limits.REPORTED_ERRORS:
                paths += duplicate_key_paths(item, f"{path}[{index}]")
    return paths


def to_plain_containers(value: Any) -> Any:
    """A copy made of plain dicts and lists only; nulls stay, the value is free-form."""
    if isinstance(value, dict):
        return {key: to_plain_containers(item) for key, item in value.items()}
    if isinstance(value, list):
        return [to_plain_containers(item) for item in value]
    return value
