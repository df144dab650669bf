"""Formats parts of a CRD as JSON of upstream's internal types, for identical error messages.

Source: kubernetes/apiextensions-apiserver pkg/apis/apiextensions/{types,types_jsonschema}.go.
"""

import json
from collections.abc import Callable, Collection
from typing import Any, Final

from control_plane.api.errors import FieldError
from control_plane.api.meta import Object

type Printer = Callable[[Any], Any]
#: Maps an internal field name to its JSON name, zero value and formatter.
type Fields = dict[str, tuple[str, Any, Printer | None]]


def invalid_error(path: str, formatted: Any, detail: str) -> FieldError:
    """Returns an Invalid error for a value that this module has formatted."""
    text = json.dumps(formatted, ensure_ascii=False, separators=(",", ":"))
    for letter in "<>&\u2028\u2029":
        text = text.replace(letter, f"\\u{ord(letter):04x}")
    return FieldError("FieldValueInvalid", path, f"Invalid value: {text}: {detail}")


def _format_fields(value: Object, fields: Fields) -> Object:
    formatted_fields: Object = {}
    for name, (wire_name, zero_value, printer) in fields.items():
        field_value = value.get(wire_name)
        formatted_fields[name] = (
            zero_value if field_value is None else field_value if printer is None else printer(field_value)
        )
    return formatted_fields


def format_rule(value: Object) -> Object:
    return _format_fields(value, _RULE)


def format_schema(value: Object) -> Object:
    return _format_fields(value, _SCHEMA)


def format_versions(crd_versions: list[Object], in_common: Collection[str]) -> list[Object]:
    """Formats the versions without the fields that they have ``in_common``."""
    return [
        _format_fields({key: child for key, child in version.items() if key not in in_common}, _VERSION)
        for version in crd_versions
    ]


def _list_printer(printer: Printer) -> Printer:
    return lambda values: [printer(value) for value in values] or None


def _map_printer(printer: Printer) -> Printer:
    return lambda values: {name: printer(values[name]) for name in sorted(values)} or None


def _none_if_empty(values: Any) -> Any:
    return values or None


def _format_schema_or_array(value: Any) -> Object:
    if isinstance(value, list):
        return {"Schema": None, "JSONSchemas": [format_schema(item) for item in value]}
    return {"Schema": format_schema(value), "JSONSchemas": None}


def _format_schema_or_bool(value: Any) -> Object:
    return (
        {"Allows": value, "Schema": None}
        if isinstance(value, bool)
        else {"Allows": True, "Schema": format_schema(value)}
    )


def _format_schema_or_string_array(value: Any) -> Object:
    if isinstance(value, list):
        return {"Schema": None, "Property": value}
    return {"Schema": None if value is None else format_schema(value), "Property": None}


_RULE: Final[Fields] = {
    "Rule": ("rule", "", None),
    "Message": ("message", "", None),
    "MessageExpression": ("messageExpression", "", None),
    "Reason": ("reason", None, None),
    "FieldPath": ("fieldPath", "", None),
    "OptionalOldSelf": ("optionalOldSelf", None, None),
}
_DOCS: Final[Fields] = {"Description": ("description", "", None), "URL": ("url", "", None)}
_SCHEMA: Final[Fields] = {
    "ID": ("id", "", None),
    "Schema": ("$schema", "", None),
    "Ref": ("$ref", None, None),
    "Description": ("description", "", None),
    "Type": ("type", "", None),
    "Nullable": ("nullable", False, None),
    "Format": ("format", "", None),
    "Title": ("title", "", None),
    "Default": ("default", None, None),
    "Maximum": ("maximum", None, None),
    "ExclusiveMaximum": ("exclusiveMaximum", False, None),
    "Minimum": ("minimum", None, None),
    "ExclusiveMinimum": ("exclusiveMinimum", False, None),
    "MaxLength": ("maxLength", None, None),
    "MinLength": ("minLength", None, None),
    "Pattern": ("pattern", "", None),
    "MaxItems": ("maxItems", None, None),
    "MinItems": ("minItems", None, None),
    "UniqueItems": ("uniqueItems", False, None),
    "MultipleOf": ("multipleOf", None, None),
    "Enum": ("enum", None, _none_if_empty),
    "MaxProperties": ("maxProperties", None, None),
    "MinProperties": ("minProperties", None, None),
    "Required": ("required", None, _none_if_empty),
    "Items": ("items", None, _format_schema_or_array),
    "AllOf": ("allOf", None, _list_printer(format_schema)),
    "OneOf": ("oneOf", None, _list_printer(format_schema)),
    "AnyOf": ("anyOf", None, _list_printer(format_schema)),
    "Not": ("not", None, format_schema),
    "Properties": ("properties", None, _map_printer(format_schema)),
    "AdditionalProperties": ("additionalProperties", None, _format_schema_or_bool),
    "PatternProperties": ("patternProperties", None, _map_printer(format_schema)),
    "Dependencies": ("dependencies", None, _map_printer(_format_schema_or_string_array)),
    "AdditionalItems": ("additionalItems", None, _format_schema_or_bool),
    "Definitions": ("definitions", None, _map_printer(format_schema)),
    "ExternalDocs": ("externalDocs", None, lambda value: _format_fields(value, _DOCS)),
    "Example": ("example", None, None),
    "XPreserveUnknownFields": ("x-kubernetes-preserve-unknown-fields", None, None),
    "XEmbeddedResource": ("x-kubernetes-embedded-resource", False, None),
    "XIntOrString": ("x-kubernetes-int-or-string", False, None),
    "XListMapKeys": ("x-kubernetes-list-map-keys", None, _none_if_empty),
    "XListType": ("x-kubernetes-list-type", None, None),
    "XMapType": ("x-kubernetes-map-type", None, None),
    "XValidations": ("x-kubernetes-validations", None, _list_printer(format_rule)),
}
_SCALE: Final[Fields] = {
    "SpecReplicasPath": ("specReplicasPath", "", None),
    "StatusReplicasPath": ("statusReplicasPath", "", None),
    "LabelSelectorPath": ("labelSelectorPath", None, None),
}
_SUBRESOURCES: Final[Fields] = {
    "Status": ("status", None, lambda value: {}),
    "Scale": ("scale", None, lambda value: _format_fields(value, _SCALE)),
}
_COLUMN: Final[Fields] = {
    "Name": ("name", "", None),
    "Type": ("type", "", None),
    "Format": ("format", "", None),
    "Description": ("description", "", None),
    "Priority": ("priority", 0, None),
    "JSONPath": ("jsonPath", "", None),
}
_VERSION: Final[Fields] = {
    "Name": ("name", "", None),
    "Served": ("served", False, None),
    "Storage": ("storage", False, None),
    "Deprecated": ("deprecated", False, None),
    "DeprecationWarning": ("deprecationWarning", None, None),
    "Schema": (
        "schema",
        None,
        lambda value: _format_fields(value, {"OpenAPIV3Schema": ("openAPIV3Schema", None, format_schema)}),
    ),
    "Subresources": ("subresources", None, lambda value: _format_fields(value, _SUBRESOURCES)),
    "AdditionalPrinterColumns": (
        "additionalPrinterColumns",
        None,
        _list_printer(lambda value: _format_fields(value, _COLUMN)),
    ),
    "SelectableFields": (
        "selectableFields",
        None,
        _list_printer(lambda value: _format_fields(value, {"JSONPath": ("jsonPath", "", None)})),
    ),
}
