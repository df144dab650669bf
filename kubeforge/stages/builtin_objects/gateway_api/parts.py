"""Building blocks for the Gateway API schemas."""

from __future__ import annotations

from typing import Any

Schema = dict[str, Any]
Rule = tuple[str, str]
"""A CEL validation rule and its error message."""

GROUP = "gateway.networking.k8s.io"
_LABEL = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
DOMAIN = rf"{_LABEL}(\.{_LABEL})*"
_REASON = "^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$"
_CONDITION = rf"^({DOMAIN}/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$"


def with_rules(schema: Schema, rules: tuple[Rule, ...]) -> Schema:
    if rules:
        schema["x-kubernetes-validations"] = [{"rule": rule, "message": said} for rule, said in rules]
    return schema


def text(most: int = 0, least: int = 0, pattern: str = "", **more: Any) -> Schema:
    limits = {"maxLength": most, "minLength": least, "pattern": pattern}
    return {"type": "string", **{name: value for name, value in limits.items() if value}, **more}


def choice(*values: str, **more: Any) -> Schema:
    return {"type": "string", "enum": list(values), **more}


def number(least: int | None = None, most: int | None = None, **more: Any) -> Schema:
    limits = {"minimum": least, "maximum": most}
    found = {name: value for name, value in limits.items() if value is not None}
    return {"type": "integer", "format": "int32", **found, **more}


def record(required: str = "", *rules: Rule, default: Any = None, **fields: Schema) -> Schema:
    """Return an object schema. `required` is a space-separated list of field names."""
    made: Schema = {"type": "object", "properties": fields}
    if required:
        made["required"] = required.split()
    if default is not None:
        made["default"] = default
    return with_rules(made, rules)


def array(
    items: Schema, most: int, *rules: Rule, least: int = 0, key: str = "", form: str = "", **more: Any
) -> Schema:
    """Return an array schema. With `key` it is a map list, and by default it is atomic."""
    made: Schema = {"type": "array", "items": items, "maxItems": most, **more}
    if least:
        made["minItems"] = least
    made["x-kubernetes-list-type"] = form or ("map" if key else "atomic")
    if key:
        made["x-kubernetes-list-map-keys"] = [key]
    return with_rules(made, rules)


def texts(count: int, **limits: Any) -> Schema:
    """Return the schema of a map of strings."""
    return {"type": "object", "maxProperties": count, "additionalProperties": text(**limits)}


def given(name: str, one: str) -> str:
    """Return a CEL expression for an optional string field, defaulting to empty."""
    return f"(has({one}.{name}) ? {one}.{name} : '')"


def sections(what: str, further: str = "") -> tuple[Rule, Rule]:
    """Return rules that references to the same `what` must name different sections.

    `further` is an extra CEL condition for sameness, besides group, kind and name.
    """
    same = f"a.group == b.group && a.kind == b.kind && a.name == b.name{further}"
    first, second = (given("sectionName", one) for one in "ab")
    return (
        (
            f"self.all(a, self.all(b, {same} ? ({first} == '') == ({second} == '') : true))",
            f"two references to the same {what} require sectionName",
        ),
        (
            f"self.all(a, self.exists_one(b, {same} && {first} == {second}))",
            f"two references name the same section of the same {what}",
        ),
    )


def group(**more: Any) -> Schema:
    return text(253, pattern=f"^$|^{DOMAIN}$", **more)


def kind(**more: Any) -> Schema:
    return text(63, 1, "^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$", **more)


NAME = text(253, 1)
NAMESPACE = text(63, 1, f"^{_LABEL}$")
SECTION = text(253, 1, f"^{DOMAIN}$")
PORT = number(1, 65535)
HOST_PATTERN = rf"^(\*\.)?{DOMAIN}$"
HOST = text(253, 1, HOST_PATTERN)
EXACT_HOST = text(253, 1, f"^{DOMAIN}$")
CONTROLLER = text(253, 1, rf"^{DOMAIN}\/[A-Za-z0-9\/\-._~%!$&'()*+,;=:]+$")


def local_reference(**more: Schema) -> Schema:
    return record("group kind name", group=group(), kind=kind(), name=NAME, **more)


SECRET = record("name", group=group(default=""), kind=kind(default="Secret"), name=NAME, namespace=NAMESPACE)


def conditions(**more: Any) -> Schema:
    one = record(
        "lastTransitionTime message reason status type",
        lastTransitionTime=text(format="date-time"),
        message=text(32768),
        observedGeneration={"type": "integer", "format": "int64", "minimum": 0},
        reason=text(1024, 1, _REASON),
        status=choice("True", "False", "Unknown"),
        type=text(316, pattern=_CONDITION),
    )
    return array(one, 8, key="type", **more)
