"""Generates values that nearly fit a schema, and small changes of them."""

import copy
import random
from typing import Any

from tests.parity.custom_resources import schemas, strings

_SCALARS = {
    "string": ["a", "a", "bb", "", "1", "é", "50%", "10.0.0.1"],
    "integer": [1, 1, 2, 2, 0, 3, -1, 2**31, 2**53 + 1],
    "number": [1, 1.5, 2, 0.3, 0, -2.5, 1e39],
    "boolean": [True, False],
}
_ANYTHING = [None, None, None, "a", 1, 1.5, True, [], {}, [None], {"x": None, "y": [{"z": 1}]}]
_METADATA = [{}, {"name": "a", "labels": {"a": "b"}}, {"name": "a/b"}, {"unknown": 1}, {"labels": {"a": 1}}]


def generate(rng: random.Random, schema: Any, noise: float) -> Any:
    """``noise`` is the chance that a value ignores its schema."""
    if not isinstance(schema, dict) or rng.random() < noise:
        return copy.deepcopy(rng.choice(_ANYTHING))
    if schema.get("nullable") and rng.random() < 0.25:
        return None
    if schema.get(schemas.INT_OR_STRING):
        return rng.choice((1, 2, "50%", "a"))
    match schema.get("type"):
        case "object":
            return _generate_object(rng, schema, noise)
        case "array":
            return [generate(rng, schema["items"], noise) for _ in range(rng.randint(0, 3))]
        case "string" if schema.get("format") in strings.SAMPLES:
            return rng.choice(strings.SAMPLES[schema["format"]])
        case None:
            return copy.deepcopy(rng.choice(_ANYTHING))
    return rng.choice(_SCALARS[schema["type"]])


def _generate_object(rng: random.Random, schema: schemas.Schema, noise: float) -> dict[str, Any]:
    fields = schema.get("properties") or dict.fromkeys("abc", schema.get("additionalProperties"))
    value = {
        name: generate(rng, field, noise)
        for name, field in fields.items()
        if rng.random() < (0.95 if name in schema.get("required", ()) else 0.6)
    }
    if rng.random() < noise + 0.3 * schema.get(schemas.PRESERVE, False):
        value["unknown"] = generate(rng, None, 1)
    if schema.get(schemas.EMBEDDED) and rng.random() >= noise:
        value |= {"apiVersion": "v1", "kind": "Pod", "metadata": copy.deepcopy(rng.choice(_METADATA))}
    return value


def change(rng: random.Random, schema: Any, value: Any) -> Any:
    """Returns the value with one part replaced, removed or reordered, and the rest as it was."""
    if not isinstance(schema, dict) or not isinstance(value, dict | list) or not value or rng.random() < 0.1:
        return generate(rng, schema, 0.05)
    if isinstance(value, list):
        if rng.random() < 0.5:
            return rng.choice((value[::-1], value[::-1], value[1:], [*value, value[0]]))
        index = rng.randrange(len(value))
        return [*value[:index], change(rng, schema.get("items"), value[index]), *value[index + 1 :]]
    name = rng.choice(sorted(value))
    if rng.random() < 0.1:
        return {key: item for key, item in value.items() if key != name}
    field = schema.get("properties", {}).get(name, schema.get("additionalProperties"))
    return value | {name: change(rng, field, value[name])}
