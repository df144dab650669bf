"""Compares two sets of CEL validation rules by what they accept, because their text differs.

The values are random but seeded. They satisfy the schema's other constraints, and have only the fields that
the rules name.
"""

import random
import re
from typing import Any

from control_plane.apiserver.apiextensions import cel_rules

type Schema = dict[str, Any]
RULES = "x-kubernetes-validations"
_NAMES = ("", "a", "b", "*", "*.a", "A_b", "a.b/c", "a/b", "a" * 253 + "/b", "192.0.2.1", "System", "HTTP")
_STRINGS = (*_NAMES, "/a", "/a b", "0s", "1s", "2s", "https://a", "https://b")


def rule_text(schema: Schema) -> str:
    return " ".join(rule["rule"] for rule in schema.get(RULES, ()))


def _without_rules(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    return {key: _without_rules(inner) for key, inner in value.items() if key != RULES}


class _Generator:
    """Generates values that are likely to reach the branches of the rules in `text`."""

    def __init__(self, text: str) -> None:
        self._random = random.Random(0)
        self._fields = {name.strip("_") for name in re.findall(r"\.(\w+)", text)}
        literals = sorted(set(re.findall(r"'([^' ]{0,30})'", text)))
        self._strings = [*_STRINGS, *literals, *(f"/a{part}" for part in literals if not part.isalpha())]
        self._limits_total = bool(re.search(r"<= \d{3}", text))
        self._allowed_strings: dict[int, list[str]] = {}

    def value(self, schema: Schema) -> Any:
        if "default" in schema and schema["type"] == "string" and self._random.random() < 0.3:
            return schema["default"]
        if "enum" in schema:
            return self._random.choice(schema["enum"])
        match schema["type"]:
            case "object":
                return self._object(schema)
            case "array":
                return self._array(schema)
            case "integer":
                return schema.get("minimum", 0) + self._random.randrange(3)
            case _:
                return self._string(schema)

    def _object(self, schema: Schema) -> dict[str, Any]:
        if "additionalProperties" in schema:
            return dict.fromkeys(self._random.sample(self._strings, self._random.randrange(3)), "a")
        presence = self._random.choice((0.2, 0.9, 0.9, 1))
        return {
            name: self.value(field)
            for name, field in sorted(schema["properties"].items())
            if name in self._fields
            and (name in schema.get("required", ()) or "default" in field or self._random.random() < presence)
        }

    def _array(self, schema: Schema) -> list[Any]:
        lengths = (0, 1, 2, schema["maxItems"]) if self._limits_total else (0, 1, 1, 2, 2, 3)
        items: list[Any] = []
        for _ in range(max(self._random.choice(lengths), schema.get("minItems", 0))):
            item = self.value(schema["items"])
            if items and isinstance(item, dict) and self._random.random() < 0.5:
                # Uniqueness rules need items that are equal, or nearly so.
                item = {**items[-1], **{key: item[key] for key in item if self._random.random() < 0.2}}
            items.append(item)
        return items

    def _string(self, schema: Schema) -> str:
        if id(schema) not in self._allowed_strings:
            self._allowed_strings[id(schema)] = [
                text
                for text in self._strings
                if schema.get("minLength", 0) <= len(text) <= schema.get("maxLength", len(text))
                and re.search(schema.get("pattern", ""), text)
            ]
        return self._random.choice(self._allowed_strings[id(schema)])


def disagreement(ours: Schema, upstream: Schema) -> str:
    """Return how the rules at the top of two otherwise equal schemas differ, or an empty string."""
    text = f"{rule_text(ours)} {rule_text(upstream)}"
    structure = _without_rules(upstream)
    our_rules, upstream_rules = (
        cel_rules.compile_nested_rules({**structure, RULES: schema.get(RULES, [])})
        for schema in (ours, upstream)
    )
    generator, verdicts = _Generator(text), set()
    for _ in range(400):
        value = generator.value(structure)
        old_value = generator.value(structure) if "oldSelf" in text else None
        upstream_accepts = not upstream_rules.validate(value, old_value)
        we_accept = not our_rules.validate(value, old_value)
        if upstream_accepts != we_accept:
            return f"only upstream {'accepts' if upstream_accepts else 'rejects'} {value}"
        verdicts.add(upstream_accepts)
    return "" if len(verdicts) == 2 else "the generated values were all accepted, or all rejected"
