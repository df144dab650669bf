"""Formats parts of a CRD as JSON of upstream's internal types, for identical error messages.

Source: kubernetes/apiextensions-apiserver pkg/apis/apiextensions/{types,types_jsonschema}.go.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection
from typing import Any, Final

from control_plane.api.errors import FieldError
from control_plane.api.meta import Object

Printer = Callable[[Any], Any]
#: Maps an internal field name to its JSON name, zero value and formatter.
Fields = dict[str, tuple[str, Any, Printer | None]]


def invalid(path: str, shown: Any, detail: str) -> FieldError:
    """Returns an Invalid error for a value that this module has formatted."""
    text = json.dumps(shown, ensure_ascii=False, separators=(",", ":"))
    for letter in "<>&\u2028\u2029":
        text = text.replace(letter, f"\\u{ord(letter):04x}")
    return FieldError("FieldValueInvalid", path, f"Invalid value: {text}: {detail}")


def _print(value: Object, fields: Fields) -> Object:
    shown: Object = {}
    for name, (wire, nothing, printer) in fields.items():
        found = value.get(wire)
        shown[name] = nothing if found is None else found if printer is None else printer(found)
    return shown


def rule(value: Object) -> Object:
    return _print(value, _RULE)


def schema(value: Object) -> Object:
    return _print(value, _SCHEMA)


def versions(found: list[Object], in_common: Collection[str]) -> list[Object]:
    """Formats the versions without the fields that they have ``in_common``."""
    return [
        _print({key: inner for key, inner in version.items() if key not in in_common}, _VERSION)
        for version in found
    ]


def _each(printer: Printer) -> Printer:
    return lambda values: [printer(value) for value in values] or None


def _named(printer: Printer) -> Printer:
    return lambda values: {name: printer(values[name]) for name in sorted(values)} or None


def _some(values: Any) -> Any:
    return values or None


def _items(value: Any) -> Object:
    if isinstance(value, list):
        return {"Schema": None, "JSONSchemas": [schema(one) for one in value]}
    return {"Schema": schema(value), "JSONSchemas": None}


def _or_bool(value: Any) -> Object:
    return (
        {"Allows": value, "Schema": None}
        if isinstance(value, bool)
        else {"Allows": True, "Schema": schema(value)}
    )


def _or_names(value: Any) -> Object:
    if isinstance(value, list):
        return {"Schema": None, "Property": value}
    return {"Schema": None if value is None else schema(value), "Property": None}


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
    "Enum": ("enum", None, _some),
    "MaxProperties": ("maxProperties", None, None),
    "MinProperties": ("minProperties", None, None),
    "Required": ("required", None, _some),
    "Items": ("items", None, _items),
    "AllOf": ("allOf", None, _each(schema)),
    "OneOf": ("oneOf", None, _each(schema)),
    "AnyOf": ("anyOf", None, _each(schema)),
    "Not": ("not", None, schema),
    "Properties": ("properties", None, _named(schema)),
    "AdditionalProperties": ("additionalProperties", None, _or_bool),
    "PatternProperties": ("patternProperties", None, _named(schema)),
    "Dependencies": ("dependencies", None, _named(_or_names)),
    "AdditionalItems": ("additionalItems", None, _or_bool),
    "Definitions": ("definitions", None, _named(schema)),
    "ExternalDocs": ("externalDocs", None, lambda value: _print(value, _DOCS)),
    "Example": ("example", None, None),
    "XPreserveUnknownFields": ("x-kubernetes-preserve-unknown-fields", None, None),
    "XEmbeddedResource": ("x-kubernetes-embedded-resource", False, None),
    "XIntOrString": ("x-kubernetes-int-or-string", False, None),
    "XListMapKeys": ("x-kubernetes-list-map-keys", None, _some),
    "XListType": ("x-kubernetes-list-type", None, None),
    "XMapType": ("x-kubernetes-map-type", None, None),
    "XValidations": ("x-kubernetes-validations", None, _each(rule)),
}
_SCALE: Final[Fields] = {
    "SpecReplicasPath": ("specReplicasPath", "", None),
    "StatusReplicasPath": ("statusReplicasPath", "", None),
    "LabelSelectorPath": ("labelSelectorPath", None, None),
}
_SUBRESOURCES: Final[Fields] = {
    "Status": ("status", None, lambda value: {}),
    "Scale": ("scale", None, lambda value: _print(value, _SCALE)),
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
        lambda value: _print(value, {"OpenAPIV3Schema": ("openAPIV3Schema", None, schema)}),
    ),
    "Subresources": ("subresources", None, lambda value: _print(value, _SUBRESOURCES)),
    "AdditionalPrinterColumns": (
        "additionalPrinterColumns",
        None,
        _each(lambda value: _print(value, _COLUMN)),
    ),
    "SelectableFields": (
        "selectableFields",
        None,
        _each(lambda value: _print(value, {"JSONPath": ("jsonPath", "", None)})),
    ),
}
