"""Building blocks for the Gateway API schemas."""

from typing import Any

type Schema = dict[str, Any]
type Rule = tuple[str, str]
"""A CEL validation rule and its error message."""

GROUP = "gateway.networking.k8s.io"
_LABEL = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
DOMAIN = rf"{_LABEL}(\.{_LABEL})*"
_REASON = "^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$"
_CONDITION = rf"^({DOMAIN}/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$"


def with_validation_rules(schema: Schema, rules: tuple[Rule, ...]) -> Schema:
    if rules:
        schema["x-kubernetes-validations"] = [{"rule": rule, "message": message} for rule, message in rules]
    return schema


def string_schema(most: int = 0, least: int = 0, pattern: str = "", **extra: Any) -> Schema:
    limits = {"maxLength": most, "minLength": least, "pattern": pattern}
    return {"type": "string", **{name: value for name, value in limits.items() if value}, **extra}


def enum_schema(*values: str, **extra: Any) -> Schema:
    return {"type": "string", "enum": list(values), **extra}


def integer_schema(minimum: int | None = None, maximum: int | None = None, **extra: Any) -> Schema:
    limits = {"minimum": minimum, "maximum": maximum}
    bounds = {name: value for name, value in limits.items() if value is not None}
    return {"type": "integer", "format": "int32", **bounds, **extra}


def object_schema(required: str = "", *rules: Rule, default: Any = None, **fields: Schema) -> Schema:
    """Return an object schema. `required` is a space-separated list of field names."""
    schema: Schema = {"type": "object", "properties": fields}
    if required:
        schema["required"] = required.split()
    if default is not None:
        schema["default"] = default
    return with_validation_rules(schema, rules)


def array_schema(
    items: Schema, most: int, *rules: Rule, least: int = 0, key: str = "", form: str = "", **extra: Any
) -> Schema:
    """Return an array schema. With `key` it is a map list, and by default it is atomic."""
    schema: Schema = {"type": "array", "items": items, "maxItems": most, **extra}
    if least:
        schema["minItems"] = least
    schema["x-kubernetes-list-type"] = form or ("map" if key else "atomic")
    if key:
        schema["x-kubernetes-list-map-keys"] = [key]
    return with_validation_rules(schema, rules)


def string_map_schema(count: int, **limits: Any) -> Schema:
    """Return the schema of a map of strings."""
    return {"type": "object", "maxProperties": count, "additionalProperties": string_schema(**limits)}


def cel_optional_string(name: str, variable: str) -> str:
    """Return a CEL expression for an optional string field, defaulting to empty."""
    return f"(has({variable}.{name}) ? {variable}.{name} : '')"


def section_name_rules(noun: str, extra_condition: str = "") -> tuple[Rule, Rule]:
    """Return rules that references to the same `noun` must name different sections.

    `extra_condition` is a CEL condition for sameness, besides group, kind and name.
    """
    same_target_rule = f"a.group == b.group && a.kind == b.kind && a.name == b.name{extra_condition}"
    first_section, second_section = (cel_optional_string("sectionName", variable) for variable in "ab")
    return (
        (
            f"self.all(a, self.all(b, {same_target_rule} ? "
            f"({first_section} == '') == ({second_section} == '') : true))",
            f"two references to the same {noun} require sectionName",
        ),
        (
            f"self.all(a, self.exists_one(b, {same_target_rule} && {first_section} == {second_section}))",
            f"two references name the same section of the same {noun}",
        ),
    )


def group_schema(**extra: Any) -> Schema:
    return string_schema(253, pattern=f"^$|^{DOMAIN}$", **extra)


def kind_schema(**extra: Any) -> Schema:
    return string_schema(63, 1, "^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$", **extra)


NAME = string_schema(253, 1)
NAMESPACE = string_schema(63, 1, f"^{_LABEL}$")
SECTION = string_schema(253, 1, f"^{DOMAIN}$")
PORT = integer_schema(1, 65535)
HOST_PATTERN = rf"^(\*\.)?{DOMAIN}$"
HOST = string_schema(253, 1, HOST_PATTERN)
EXACT_HOST = string_schema(253, 1, f"^{DOMAIN}$")
CONTROLLER = string_schema(253, 1, rf"^{DOMAIN}\/[A-Za-z0-9\/\-._~%!$&'()*+,;=:]+$")


def local_reference_schema(**extra: Schema) -> Schema:
    return object_schema("group kind name", group=group_schema(), kind=kind_schema(), name=NAME, **extra)


SECRET_REFERENCE = object_schema(
    "name", group=group_schema(default=""), kind=kind_schema(default="Secret"), name=NAME, namespace=NAMESPACE
)


def conditions_schema(**extra: Any) -> Schema:
    condition = object_schema(
        "lastTransitionTime message reason status type",
        lastTransitionTime=string_schema(format="date-time"),
        message=string_schema(32768),
        observedGeneration={"type": "integer", "format": "int64", "minimum": 0},
        reason=string_schema(1024, 1, _REASON),
        status=enum_schema("True", "False", "Unknown"),
        type=string_schema(316, pattern=_CONDITION),
    )
    return array_schema(condition, 8, key="type", **extra)
