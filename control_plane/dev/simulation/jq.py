"""The subset of jq that Stages use to select fields.

Examples are ``.status.phase``, ``.metadata.labels["a"]``, ``.spec.containers.[].name`` and
``.status.conditions.[] | select( .type == "Ready" ) | .status``.

Source: https://jqlang.org/manual.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

_STEP: Final = re.compile(r'\.?\[("(?:\\.|[^"\\])*"|-?\d+)?\]|\.(\w+)|\.(?=$|\s)|\."((?:\\.|[^"\\])*)"')
_SELECT: Final = re.compile(r"select\s*\((.*)\)$", re.DOTALL)
_PIPE_PART: Final = re.compile(r'(?:[^|"]|"[^"]*+"?)+')

Step = Callable[[Any], Iterable[Any]]


def parse(text: str) -> Callable[[Any], Sequence[Any]]:
    """Compiles a path into a function that returns the non-null values it selects.

    Raises: ValueError.
    """
    steps = [step for part in _pipes(text) for step in _part(part.strip())]

    def find(obj: Any) -> Sequence[Any]:
        values: Iterable[Any] = [obj]
        for step in steps:
            values = [found for value in values for found in step(value)]
        return [value for value in values if value is not None]

    return find


def _pipes(text: str) -> list[str]:
    """Splits at each ``|`` outside quotes."""
    return [part for part in _PIPE_PART.findall(text) if part.strip()]


def _part(text: str) -> list[Step]:
    chosen = _SELECT.match(text)
    if chosen is not None and len(sides := re.split("(==|!=)", chosen[1], maxsplit=1)) == 3:
        find, wanted = parse(sides[0].strip()), json.loads(sides[2].strip())
        same = sides[1] == "=="
        return [lambda value: [value] if (wanted in find(value)) is same else []]
    steps: list[Step] = []
    position = 0
    while position < len(text):
        found = _STEP.match(text, position)
        if found is None:
            raise ValueError(f"{text[position:]!r} is not supported; use paths, [] and select(PATH == VALUE)")
        bracket, name, quoted = found.groups()
        if name or quoted:
            steps.append(_key(name or json.loads(f'"{quoted}"')))
        elif bracket:
            steps.append(_key(json.loads(bracket)))
        elif "[" in found[0]:
            steps.append(_each)
        position = found.end()
    return steps


def _key(key: str | int) -> Step:
    def step(value: Any) -> Iterable[Any]:
        if isinstance(key, str):
            return [value.get(key)] if isinstance(value, Mapping) else []
        inside = isinstance(value, list) and -len(value) <= key < len(value)
        return [value[key]] if inside else []

    return step


def _each(value: Any) -> Iterable[Any]:
    if isinstance(value, Mapping):
        return list(value.values())
    return value if isinstance(value, list) else []
