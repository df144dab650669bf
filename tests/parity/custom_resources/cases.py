"""A schema and changes that random ones seldom produce."""

from typing import Any

from tests.parity.custom_resources.schemas import EMBEDDED, LIST_TYPE, MAP_KEYS, PRESERVE, RULES

_TEXT = {"type": "string"}
_PORT = {"type": "object", "required": ["name"], "properties": {"name": _TEXT}}
_SIZE_RULE = {"rule": "self <= 3", "messageExpression": "oldSelf <= 3 ? 'it may not grow' : 'too large'"}
SPEC = {
    "type": "object",
    "required": ["added"],
    "properties": {
        "added": _TEXT,
        "anything": {PRESERVE: True},
        "count": {"type": "integer", "format": "int32", "maximum": 2**32},
        "host": {**_TEXT, "format": "hostname"},
        "labels": {"type": "object", "additionalProperties": _TEXT},
        "numbers": {"type": "array", LIST_TYPE: "set", "items": {"type": "integer"}},
        "owner": {
            "type": "object",
            "properties": {"name": {**_TEXT, "nullable": True}},
            RULES: [{"rule": "has(self.name)"}],
        },
        "ports": {"type": "array", LIST_TYPE: "map", MAP_KEYS: ["name"], "items": _PORT},
        "size": {"type": "integer", RULES: [_SIZE_RULE]},
        "template": {"type": "object", EMBEDDED: True, PRESERVE: True},
        "timeout": {**_TEXT, "format": "duration", RULES: [{"rule": "self > duration('24h')"}]},
    },
}
#: These are stored under a schema without constraints, and lack the required field.
STORED: dict[str, dict[str, Any]] = {
    "o1": {"ports": [{"name": "p"}, {"name": "q"}], "numbers": [2]},
    "o2": {"anything": 1, "added": ""},
}
#: The object, the kind of patch, and its spec.
CHANGES: list[tuple[str, str, dict[str, Any]]] = [
    ("o1", "merge", {"ports": [{"name": "q"}, {"name": "p"}]}),
    ("o1", "apply", {"numbers": [2.0]}),
    ("o2", "merge", {"anything": True}),
]
#: The specs of new objects.
NEW: list[dict[str, Any]] = [
    {"size": 100},
    {"owner": {"name": None}},
    {"labels": {"a": "b", "empty": None}},
    {"host": "1.2.3.4"},
    {"count": 1},
    {"timeout": "2 Weeks"},
    {"template": {"apiVersion": "v1", "kind": 1}},
]
#: What Java's official client adds to every schema.
JAVA_DEFAULTS = {
    **{name: [] for name in ("allOf", "anyOf", "enum", "oneOf", "required", MAP_KEYS, RULES)},
    **{name: {} for name in ("definitions", "dependencies", "patternProperties", "properties")},
}
