"""Generates schemas and nearly valid objects from a seed. Arbitrary JSON would fail at the first field."""

import copy
import random
from typing import Any

from control_plane.apiserver.apiextensions import schemas

type Schema = dict[str, Any]

_NAMES = ("a", "b", "c")
#: Values that Python calls equal although JSON does not are the most likely to mislead a shortcut.
_SCALARS: dict[str, list[Any]] = {
    "string": ["", "a", "ab", "é", "abcdefghijklm", "2026-01-02"],
    "integer": [0, 1, 2, 7, 2**40],
    "number": [0, 1, 1.5, 7.25],
    "boolean": [True, False],
}
_JUNK = [None, True, False, 0, 1, 1.0, 0.5, "a", [], [1], [None], [{"a": 1}], {}, {"z": {"z": 1}}]
_CONSTRAINTS: dict[str, list[Schema]] = {
    "string": [
        *({"maxLength": 2}, {"minLength": 1}, {"pattern": "^[a-z]*$"}, {"pattern": "("}),
        *({"format": "date"}, {"enum": ["a", "ab", "", 1]}, {"enum": [1]}),
    ],
    "integer": [{"minimum": 1}, {"maximum": 7}, {"format": "int32"}, {"enum": [0, 1, 2]}, {"multipleOf": 2}],
    "number": [{"minimum": 0.5}, {"maximum": 7, "exclusiveMaximum": True}],
    "boolean": [{"enum": [True]}],
    "array": [{"maxItems": 2}, {"minItems": 1}, {"uniqueItems": True}],
    "object": [
        *({"required": ["a"]}, {"maxProperties": 2}, {"minProperties": 1}, {"additionalProperties": False}),
        *({"additionalProperties": True}, {schemas.PRESERVE: True}, {schemas.EMBEDDED: True}),
        {"oneOf": [{"required": ["a"]}, {"required": ["b"]}]},
        {"anyOf": [{"required": ["c"]}, {"properties": {"a": {"maxLength": 1}}}]},
    ],
}
_ANY_TYPE: list[Schema] = [
    *({"nullable": True}, {"not": {"enum": ["a", 1]}}, {"allOf": [{"maxLength": 2}]}, {"type": ""}),
    {"type": "", schemas.INT_OR_STRING: True, "anyOf": [{"type": "integer"}, {"type": "string"}]},
]
_RULES: dict[str, list[str]] = {
    "string": ["self != 'a'", "self.matches('^[a-z0-9-]*$')", "self.size() < 20"],
    "integer": ["self != 7", "10 / self < 20", "self >= oldSelf"],
    "number": ["self < 7.0"],
    "boolean": ["self || !self", "self == true"],
    "array": ["self.all(x, self.exists(y, x == y))", "self.size() < 3", "self.size() >= oldSelf.size()"],
    "object": ["self == self", "true", "dyn(self).size() != 2"],
}
_ANY_RULES: list[Schema] = [
    {"rule": "self == oldSelf"},
    {"rule": "!oldSelf.hasValue() || oldSelf.value() == self", "optionalOldSelf": True},
    {"rule": "self != self", "messageExpression": "self == oldSelf ? 'same' : 'changed'"},
    {"rule": "("},
]


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def _chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def root_schema(self) -> Schema:
        fields = {"kind": {"type": "string", "maxLength": self.random.choice((1, 9, 9, 9, 9, 9))}}
        return {"type": "object", "properties": fields | {"spec": self._schema(3), "status": self._schema(1)}}

    def _schema(self, depth: int) -> Schema:
        choose = self.random.choice
        type_ = choose(("object", "object", "array")) if self._chance(depth / 3) else choose(list(_SCALARS))
        schema: Schema = {"type": type_}
        if type_ == "object" and self._chance(0.2):
            schema["additionalProperties"] = self._schema(depth - 1)
        elif type_ == "object":
            schema["properties"] = {name: self._schema(depth - 1) for name in _NAMES}
        elif type_ == "array" and self._chance(0.5):
            item = {"type": "object", "properties": {name: self._schema(depth - 2) for name in _NAMES}}
            keys = choose((["a"], ["a", "b"]))
            schema |= {"items": item, schemas.LIST_TYPE: "map", schemas.LIST_MAP_KEYS: keys}
        elif type_ == "array":
            schema |= {"items": self._schema(depth - 1), schemas.LIST_TYPE: choose(("set", "atomic"))}
            schema[schemas.PRESERVE] = self._chance(0.1)
        if self._chance(0.3):
            schema |= choose(_ANY_TYPE if self._chance(0.3) else _CONSTRAINTS[type_])
        if self._chance(0.5):
            schema[schemas.VALIDATIONS] = [
                choose(_ANY_RULES) if self._chance(0.1) else {"rule": choose(_RULES[type_])}
                for _ in range(choose((1, 2)))
            ]
        return schema

    def value(self, schema: Schema) -> Any:
        choose = self.random.choice
        if self._chance(0.02):
            return copy.deepcopy(choose(_JUNK))
        if "items" in schema:
            return [self.value(schema["items"]) for _ in range(choose((0, 1, 2, 2, 3)))]
        if "properties" in schema:
            fields = {name: self.value(field) for name, field in schema["properties"].items()}
            unknown = {"z": 1} if self._chance(0.03) else {}
            return {name: value for name, value in fields.items() if self._chance(0.9)} | unknown
        if value_schema := schemas.additional_properties(schema):
            return {name: self.value(value_schema) for name in _NAMES if self._chance(0.5)}
        return choose(_SCALARS.get(schema["type"]) or [1, "a"])

    def changed(self, schema: Schema, value: Any) -> Any:
        """Returns a copy with a few changes."""
        if self._chance(0.1):
            return self.value(schema)
        if isinstance(value, dict):
            fields, others = schemas.properties(schema), schemas.additional_properties(schema) or {"type": ""}
            return {name: self.changed(fields.get(name, others), child) for name, child in value.items()}
        if isinstance(value, list):
            items = [self.changed(schemas.items(schema) or {"type": ""}, item) for item in value]
            return items[::-1] if self._chance(0.1) else items
        if value in (0, 1) and self._chance(0.1):
            return int(value) if isinstance(value, bool) else bool(value)
        return value

    def history(self, schema: Schema, length: int) -> list[tuple[Any, Any]]:
        """Returns the new and old object of a creation and of each update, whether they are valid or not."""
        writes, old = [], None
        for _ in range(length):
            new: dict[str, Any] = {"apiVersion": "example.com/v1", "kind": "Tab"}
            for name in ("spec", "status"):
                field = schema["properties"][name]
                if old is None:
                    new[name] = self.value(field)
                else:
                    new[name] = old[name] if self._chance(0.3) else self.changed(field, old[name])
            writes.append((new, old))
            old = new
        return writes
