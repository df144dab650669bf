"""Generates structural schemas with constraints, defaults and CEL rules, and ways to damage them."""

import copy
import random
from typing import Any

from tests.parity.custom_resources import strings

type Schema = dict[str, Any]
PRESERVE, EMBEDDED = "x-kubernetes-preserve-unknown-fields", "x-kubernetes-embedded-resource"
INT_OR_STRING, RULES = "x-kubernetes-int-or-string", "x-kubernetes-validations"
LIST_TYPE, MAP_KEYS = "x-kubernetes-list-type", "x-kubernetes-list-map-keys"
MAP_TYPE = "x-kubernetes-map-type"
FIELDS = ("a", "b", "c", "d-e", "namespace")
_CEL_NAMES = {"d-e": "d__dash__e", "namespace": "__namespace__"}
_FORMATS = (*strings.SAMPLES, *["date-time", "duration", "byte", "date"] * 4, "int32", "unknown")

#: Each constraint with its possible values, by type.
_CONSTRAINTS: dict[str, dict[str, list[Any]]] = {
    "string": {
        "minLength": [1, 2],
        "pattern": ["^[a-z]+$", r"\d", "^$|é"],
        "enum": [["a", "bb"], ["a", ""], ["a", None]],
        "not": [{"enum": ["a"]}],
        "anyOf": [[{"format": "ipv4"}, {"maxLength": 1}]],
    },
    "integer": {
        "minimum": [0, 1, 0.5],
        "maximum": [3, 2.5],
        "exclusiveMaximum": [True],
        "multipleOf": [2, 1.5, 0.5],
        "enum": [[1, 2], [1.0, 3]],
        "format": ["int32", "int64", "uint32", "date"],
        "oneOf": [[{"minimum": 2}, {"maximum": 2}]],
    },
    "number": {
        "minimum": [0, 0.5],
        "exclusiveMinimum": [True],
        "maximum": [2.5],
        "multipleOf": [0.1, 2],
        "enum": [[1, 1.5]],
        "format": ["float", "double", "int32"],
    },
    "boolean": {"enum": [[True]], "format": ["date"]},
    "array": {"minItems": [1, 2], "format": ["date"], "allOf": [[{"maxItems": 2}, {"minItems": 1}]]},
    "object": {"minProperties": [1, 2], "format": ["date"]},
}
_RULES = {
    "string": ["self.size() < 2", "self.startsWith('a')", "self.matches('^[a-z]*$')", "int(self) > 0"],
    "date-time": ["self > timestamp('2024-02-01T00:00:00Z')", "self.getHours() == 23"],
    "date": ["self.getFullYear() == 2024"],
    "duration": ["self <= duration('24h')"],
    "byte": ["self.size() == 3"],
    "integer": ["self <= 2", "6 / self > 2", "self % 2 == 0"],
    "number": ["self < 1.5", "self == 1.0", "int(self) == 1"],
    "boolean": ["self"],
    "array": ["self.size() < 2", "self[0] == self[1]", "self.all(x, x in self)", "size(self + self) > 2"],
    "map": ["'a' in self", "self.size() == 1", "self.all(k, k != 'b')", "has(self.a)", "self.a == self.b"],
    "object": [
        "has(self.FIELD)",
        "!has(self.FIELD)",
        "self.?FIELD.hasValue()",
        "self.FIELD == self.FIELD",
        "self.FIELD == oldSelf.FIELD",
    ],
    "int-or-string": ["type(self) == string ? self.endsWith('%') : self > 1", "self == 1", "self > 1"],
}
_RULE_OPTIONS = (
    *[{}] * 4,
    {"message": " not allowed "},
    {"messageExpression": "'from an ' + 'expression'"},
    {"messageExpression": "oldSelf == self ? 'same' : 'other'", "message": "new"},
    {"reason": "FieldValueForbidden"},
    {"reason": "FieldValueDuplicate"},
    {"reason": "FieldValueRequired"},
)


def generate(rng: random.Random, depth: int = 3, *, has_old: bool = True, kind: str = "") -> Schema:
    """Returns a schema that is nearly always valid. ``has_old`` allows transition rules."""
    scalars = ("string", "string", "integer", "number", "boolean", "int-or-string", "any")
    kind = kind or rng.choice(scalars + (("object", "object", "map", "array", "array") if depth else ()))
    schema = _shape(rng, kind, depth, has_old)
    for keyword, choices in _CONSTRAINTS.get(schema.get("type", ""), {}).items():
        if rng.random() < 0.12:
            schema[keyword] = copy.deepcopy(rng.choice(choices))
    if rng.random() < 0.2:
        schema["nullable"] = True
    if rng.random() < 0.25 and (rules := _RULES.get(schema.get("format") if kind == "string" else kind)):
        schema[RULES] = [_rule(rng, schema, rules, has_old)]
    elif rng.random() < 0.15 and kind == "string" and "format" not in schema:
        schema[RULES] = [_rule(rng, schema, _RULES[kind], has_old)]
    elif rng.random() < 0.4 and schema.keys() <= {"type", "nullable", "maxLength", INT_OR_STRING, PRESERVE}:
        schema["default"] = {"string": "d", "boolean": False, "any": {"x": None}}.get(kind, 2)
    return schema


def _shape(rng: random.Random, kind: str, depth: int, has_old: bool) -> Schema:
    match kind:
        case "int-or-string":
            junctor = {"anyOf": [{"type": "integer"}, {"type": "string"}]}
            return {INT_OR_STRING: True, **rng.choice(({}, junctor, {"pattern": "%$"}))}
        case "any":
            return {PRESERVE: True}
        case "string":
            schema = {"type": kind, "maxLength": rng.choice((2, 99, 99, 99))}
            return schema | ({"format": rng.choice(_FORMATS)} if rng.random() < 0.4 else {})
        case "map":
            values = rng.choice([generate(rng, depth - 1, has_old=has_old)] * 9 + [True])
            return {"type": "object", "additionalProperties": values, "maxProperties": rng.choice((2, 5))}
        case "array":
            return _list_shape(rng, depth, has_old)
        case "object":
            return _object_shape(rng, depth, has_old)
    return {"type": kind}


def _list_shape(rng: random.Random, depth: int, has_old: bool) -> Schema:
    list_type = rng.choice(("", "atomic", "set", "map", "map"))
    schema: Schema = {"type": "array", "maxItems": rng.choice((2, 5, 5))}
    if list_type == "map":
        keys = rng.choice((["key"], ["key"], ["key", "port"]))
        items = _object_shape(rng, depth - 1, has_old)
        items["properties"] |= {"key": {"type": "string", "maxLength": 9}}
        items["properties"] |= {"port": {"type": "integer", "default": 1}}
        items["required"] = [*items.get("required", ()), "key"]
        schema[MAP_KEYS] = keys
    elif list_type == "set":
        items = generate(rng, 0, has_old=False, kind=rng.choice(("string", "integer")))
        items.pop("nullable", None)
    else:
        items = generate(rng, depth - 1, has_old=False)
    return schema | {"items": items} | ({LIST_TYPE: list_type} if list_type else {})


def _object_shape(rng: random.Random, depth: int, has_old: bool) -> Schema:
    names = rng.sample(FIELDS, rng.randint(2, 4))
    fields = {name: generate(rng, max(depth - 1, 0), has_old=has_old) for name in names}
    first, second = ({"required": [name]} for name in names[:2])
    options = (
        *(first, first, {PRESERVE: True}, {PRESERVE: True}, {MAP_TYPE: "atomic"}, {EMBEDDED: True}),
        *({"oneOf": [first, second]}, {"anyOf": [first, second]}, {"not": second}),
        {"allOf": [{"properties": {names[0]: {"maximum": 1, "maxLength": 1}}}]},
    )
    schema = {"type": "object", "properties": fields}
    for option in options:
        if rng.random() < 0.08:
            schema |= copy.deepcopy(option)
    return schema


def _rule(rng: random.Random, schema: Schema, rules: list[str], has_old: bool) -> Schema:
    typed_fields = [name for name, field in schema.get("properties", {}).items() if "type" in field]
    field = rng.choice(typed_fields or ["a"])
    text = rng.choice([*rules, "self == oldSelf"]).replace("FIELD", _CEL_NAMES.get(field, field))
    if not has_old:
        text = text.replace("oldSelf", "self")
    elif rng.random() < 0.1:
        return {"rule": "oldSelf.hasValue() && oldSelf.value() == self", "optionalOldSelf": True}
    rule = {"rule": text, **rng.choice(_RULE_OPTIONS)}
    return rule | ({"fieldPath": f"['{field}']"} if typed_fields and rng.random() < 0.3 else {})


def without_constraints(schema: Any) -> Any:
    """Returns the schema's structure, under which objects can be stored that the whole schema rejects."""
    if not isinstance(schema, dict):
        return schema
    kept = (
        "type",
        "nullable",
        "default",
        PRESERVE,
        EMBEDDED,
        INT_OR_STRING,
        MAP_TYPE,
        "items",
        "additionalProperties",
    )
    loose = {keyword: without_constraints(schema[keyword]) for keyword in kept if keyword in schema}
    if "properties" in schema:
        loose["properties"] = {name: without_constraints(item) for name, item in schema["properties"].items()}
    return loose


_TEXT = {"type": "string"}
#: Keywords that are wrong in some or all places. Java's official client sends every empty list and map.
_DAMAGE: dict[str, list[Any]] = {
    "type": ["", "object", "array", "string", "null", "float"],
    "default": [None, "x", 1, 1.5, {}, [], {"a": None}, {"unknown": 1}, ["a", "a"], {"kind": "K"}],
    "properties": [{}, {"metadata": {"type": "object", "description": "d"}}, {"kind": {"type": "integer"}}],
    "additionalProperties": [True, False, {}, _TEXT],
    "items": [{}, [], [_TEXT], _TEXT, {"type": "object"}],
    "pattern": ["(", "(?=a)", r"\pL", "a{1001}"],
    "format": ["unknown", "int32", "uuid"],
    "not": [{}, _TEXT, {"properties": {"missing": {}}}],
    **{
        name: [[], [{}], [_TEXT], [{"items": {}}], [{"nullable": True}]]
        for name in ("allOf", "anyOf", "oneOf")
    },
    **{name: [{}, {"a": _TEXT}] for name in ("definitions", "dependencies", "patternProperties")},
    **{name: [[], ["a"], ["key", "key"]] for name in ("required", "enum", MAP_KEYS)},
    **{name: [True, False] for name in ("nullable", "uniqueItems", "additionalItems")},
    **{name: [True, False] for name in (PRESERVE, EMBEDDED, INT_OR_STRING)},
    **{name: ["", "x"] for name in ("$ref", "$schema", "id", "title")},
    **{name: [0, -1] for name in ("multipleOf", "maxLength", "minProperties", "maximum")},
    **{name: ["", "set", "map", "atomic", "granular"] for name in (LIST_TYPE, MAP_TYPE)},
    "externalDocs": [{}, {"url": "x"}],
    RULES: [
        *(
            [],
            [{"rule": " "}],
            [{"rule": "true\n&& true"}],
            [{"rule": "self == oldSelf"}],
            [{"rule": "true"}],
        ),
        *([{"rule": "1"}], [{"rule": "true", "messageExpression": "1"}], [{"rule": "true", "reason": ""}]),
        *([{"rule": "true", "optionalOldSelf": False}], [{"rule": "true", "fieldPath": ".a"}]),
        [{"rule": "true", "messageExpression": "string(oldSelf == self)"}],
        [{"rule": "true", "messageExpression": "string(oldSelf.hasValue())", "optionalOldSelf": True}],
    ],
}


def damage(rng: random.Random, root: Schema) -> str:
    """Sets one keyword somewhere in the schema, and returns what it did."""
    schema, path = root, ""
    while rng.random() < 0.7:
        children = {**schema.get("properties", {}), "[]": schema.get("items")}
        children["*"] = schema.get("additionalProperties")
        if not (names := [name for name, child in children.items() if isinstance(child, dict)]):
            break
        name = rng.choice(names)
        schema, path = children[name], f"{path}.{name}"
    keyword = rng.choice([*_DAMAGE, "default", "default", RULES, RULES])
    schema[keyword] = copy.deepcopy(rng.choice(_DAMAGE[keyword]))
    return f"{path}: {keyword}={schema[keyword]}"
