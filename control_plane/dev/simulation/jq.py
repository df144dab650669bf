"""The subset of jq that Stages use to select fields.

Examples are ``.status.phase``, ``.metadata.labels["a"]``, ``.spec.containers.[].name`` and
``.status.conditions.[] | select( .type == "Ready" ) | .status``.

Source: https://jqlang.org/manual.
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

_STEP: Final = re.compile(r'\.?\[("(?:\\.|[^"\\])*"|-?\d+)?\]|\.(\w+)|\.(?=$|\s)|\."((?:\\.|[^"\\])*)"')
_SELECT: Final = re.compile(r"select\s*\((.*)\)$", re.DOTALL)
_PIPE_PART: Final = re.compile(r'(?:[^|"]|"[^"]*+"?)+')

type Step = Callable[[Any], Iterable[Any]]


def parse(text: str) -> Callable[[Any], Sequence[Any]]:
    """Compiles a path into a function that returns the non-null values it selects.

    Raises: ValueError.
    """
    steps = [step for segment in _split_pipeline(text) for step in _parse_pipeline_stage(segment.strip())]

    def select_values(obj: Any) -> Sequence[Any]:
        values: Iterable[Any] = [obj]
        for step in steps:
            values = [item for value in values for item in step(value)]
        return [value for value in values if value is not None]

    return select_values


def _split_pipeline(text: str) -> list[str]:
    """Splits at each ``|`` outside quotes."""
    return [segment for segment in _PIPE_PART.findall(text) if segment.strip()]


def _parse_pipeline_stage(text: str) -> list[Step]:
    select_match = _SELECT.match(text)
    if select_match is not None and len(operands := re.split("(==|!=)", select_match[1], maxsplit=1)) == 3:
        find_values, expected_value = parse(operands[0].strip()), json.loads(operands[2].strip())
        is_equality = operands[1] == "=="
        return [lambda value: [value] if (expected_value in find_values(value)) is is_equality else []]
    steps: list[Step] = []
    position = 0
    while position < len(text):
        match = _STEP.match(text, position)
        if match is None:
            raise ValueError(f"{text[position:]!r} is not supported; use paths, [] and select(PATH == VALUE)")
        bracket_text, name, quoted_name = match.groups()
        if name or quoted_name:
            steps.append(_build_key_lookup_step(name or json.loads(f'"{quoted_name}"')))
        elif bracket_text:
            steps.append(_build_key_lookup_step(json.loads(bracket_text)))
        elif "[" in match[0]:
            steps.append(_iterate_elements)
        position = match.end()
    return steps


def _build_key_lookup_step(key: str | int) -> Step:
    def lookup_key(value: Any) -> Iterable[Any]:
        if isinstance(key, str):
            return [value.get(key)] if isinstance(value, Mapping) else []
        in_range = isinstance(value, list) and -len(value) <= key < len(value)
        return [value[key]] if in_range else []

    return lookup_key


def _iterate_elements(value: Any) -> Iterable[Any]:
    if isinstance(value, Mapping):
        return list(value.values())
    return value if isinstance(value, list) else []
