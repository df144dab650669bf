"""Seeded random objects of any built-in type, in the form in which the API server stores them."""

import base64
import functools
import random
from datetime import datetime, timedelta
from typing import Any

from control_plane.api import protobuf_table, schema

_PIECES = (*'a"\\/\n\t\b\x00\x1f\x7f<>&{}[],: é€\u2028\u2029\U0001f600', "null", "\\u0041", "word", "x" * 125)
_MAX_DEPTH = 6


def random_text(rng: random.Random) -> str:
    return "".join(rng.choices(_PIECES, k=rng.randrange(5)))


def random_json(rng: random.Random, depth: int = 0) -> Any:
    choice = rng.randrange(4 if depth < 3 else 2)
    if rng.random() < 0.02:
        return functools.reduce(lambda inner, _: [inner], range(rng.randrange(30)), random_text(rng))
    if choice == 2:
        return [random_json(rng, depth + 1) for _ in range(rng.randrange(3))]
    if choice == 3:
        return {random_text(rng): random_json(rng, depth + 1) for _ in range(rng.randrange(3))}
    return random_text(rng) if choice else rng.choice((None, True, False, 0, -7, 1.5, 1e30))


def _random_integer(rng: random.Random, bits: int) -> int:
    return rng.choice((1, 1, -1)) * rng.getrandbits(rng.randrange(bits))


def _random_time(rng: random.Random, precision: str) -> str:
    moment = datetime.min + (datetime.max - datetime.min) // timedelta(days=1) * timedelta(days=rng.random())
    return f"{moment.isoformat(timespec=precision)}Z"


_SCALARS = {
    "string": random_text,
    "int32": lambda rng: _random_integer(rng, 32),
    "int64": lambda rng: _random_integer(rng, 64),
    "bool": lambda rng: rng.random() < 0.5,
    "double": lambda rng: rng.choice((_random_integer(rng, 64), _random_integer(rng, 32) / 1000)),
    "bytes": lambda rng: base64.b64encode(rng.randbytes(rng.choice((0, 1, 2, 3, 4, 127, 128)))).decode(),
    "time": lambda rng: _random_time(rng, "seconds"),
    "micro_time": lambda rng: _random_time(rng, "microseconds"),
    "quantity": lambda rng: rng.choice(("0", "100m", "1Gi", "-1e3")),
    "int_or_string": lambda rng: rng.choice((_random_integer(rng, 32), random_text(rng))),
    "any": random_json,
}


def random_value(type_: schema.Type, rng: random.Random, depth: int = 0) -> Any:
    """Objects have fewer fields the deeper they are, in any order. Some are null, and some are unknown."""
    if type_.form == "list":
        return [random_value(type_.element, rng, depth) for _ in range(rng.randrange(3))]
    if type_.form == "map":
        return {random_text(rng): random_value(type_.element, rng, depth) for _ in range(rng.randrange(3))}
    if type_.form != "object":
        return _SCALARS[type_.form](rng)
    if type_.definition in schema.SCHEMA_UNIONS:
        return _random_union(type_.definition, rng, depth)
    if not protobuf_table.has_layout(type_.definition):
        return {"unknown": random_json(rng)}
    share = 0.3 if type_.definition == schema.JSON_SCHEMA_PROPS else 1
    items = [
        (name, random_value(field.type, rng, depth + 1) if rng.random() > 0.05 else None)
        for name, field in schema.fields_of_definition(type_.definition).items()
        if rng.random() < share * (1 - depth / (_MAX_DEPTH + 1))
    ]
    if rng.random() < 0.1:
        items.append(("unknown", random_json(rng)))
    rng.shuffle(items)
    return dict(items)


def _random_union(definition: str, rng: random.Random, depth: int) -> Any:
    schema_type = schema.type_of(schema.JSON_SCHEMA_PROPS)
    if rng.random() < 0.5:
        return random_value(schema_type, rng, depth)
    if definition.endswith("OrBool"):
        return rng.random() < 0.5
    element = schema.Type("string", "string") if definition.endswith("OrStringArray") else schema_type
    return [random_value(element, rng, depth) for _ in range(rng.randrange(3))]
