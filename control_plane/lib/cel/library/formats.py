"""The format library, which validates strings against named formats.

Source: k8s.io/apiserver/pkg/cel/library/format.go.
"""

import re
from collections.abc import Callable
from typing import Final

from control_plane.api import validation_names
from control_plane.lib.cel import functions, string_formats, types, values
from control_plane.lib.cel.library import urls
from control_plane.lib.cel.types import STRING, list_of, optional_of
from control_plane.lib.cel.values import NONE, Optional

_FORMAT: Final = types.Type("struct", "kubernetes.NamedFormat")
_UUID: Final = re.compile(r"[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}", re.IGNORECASE)
type _Validate = Callable[[str], list[str]]


class Format(values.Opaque):
    """A named format. ``max_regex_size`` determines the cost of a validation."""

    __slots__ = ("max_regex_size", "name", "validate")
    cel_type = _FORMAT

    def __init__(self, name: str, max_regex_size: int, validate: _Validate) -> None:
        self.name = name
        self.max_regex_size = max_regex_size
        self.validate = validate

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Format) and self.name == other.name

    def __hash__(self) -> int:
        return hash(self.name)


def _name_validator(validate: Callable[[str, bool], list[str]], is_prefix: bool = False) -> _Validate:
    """Wraps a name validator. With ``is_prefix``, the name may end in a dash."""
    return lambda text: validate(text, is_prefix)


def _validate_uri(text: str) -> list[str]:
    try:
        urls.parse(text)
    except ValueError as error:
        return [str(error)]
    return []


def _checked_by(is_valid: Callable[[str], bool], problem: str) -> _Validate:
    return lambda text: [] if is_valid(text) else [problem]


_label = validation_names.name_is_dns_label
_subdomain = validation_names.name_is_dns_subdomain
_label1035 = validation_names.name_is_dns1035_label
FORMATS: Final = {
    "dns1123Label": Format("DNS1123Label", 30, _name_validator(_label)),
    "dns1123Subdomain": Format("DNS1123Subdomain", 60, _name_validator(_subdomain)),
    "dns1035Label": Format("DNS1035Label", 30, _name_validator(_label1035)),
    "qualifiedName": Format("QualifiedName", 60, validation_names.is_qualified_name),
    "dns1123LabelPrefix": Format("DNS1123LabelPrefix", 30, _name_validator(_label, True)),
    "dns1123SubdomainPrefix": Format("DNS1123SubdomainPrefix", 60, _name_validator(_subdomain, True)),
    "dns1035LabelPrefix": Format("DNS1035LabelPrefix", 30, _name_validator(_label1035, True)),
    "labelValue": Format("LabelValue", 40, validation_names.is_label_value),
    "uri": Format("URI", 1100, _validate_uri),
    "uuid": Format(
        "uuid", 83, lambda text: [] if _UUID.fullmatch(text) else ["does not match the UUID format"]
    ),
    "byte": Format("byte", 85, _checked_by(string_formats.is_base64, "invalid base64")),
    "date": Format("date", 93, _checked_by(string_formats.is_date, "invalid date")),
    "datetime": Format("datetime", 93, _checked_by(string_formats.is_date_time, "invalid datetime")),
}


def _validate_against_format(format_: Format, text: str) -> Optional:
    problems = format_.validate(text)
    return Optional(True, problems) if problems else NONE


def _lookup_format(name: str) -> Optional:
    named_format = FORMATS.get(name)
    return NONE if named_format is None else Optional(True, named_format)


def register(registry: functions.Registry) -> None:
    functions.PYTHON_TYPES["kubernetes.NamedFormat"] = Format
    registry.types_by_name["kubernetes.NamedFormat"] = _FORMAT
    for name, format_ in FORMATS.items():
        registry.add(
            f"format.{name}", f"format.{name}", (), _FORMAT, lambda named_format=format_: named_format
        )
    registry.add("format.named", "format-named", (STRING,), optional_of(_FORMAT), _lookup_format)
    registry.add_member_function(
        "validate",
        "format-validate",
        (_FORMAT, STRING),
        optional_of(list_of(STRING)),
        _validate_against_format,
    )
