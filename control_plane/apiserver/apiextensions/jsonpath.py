"""JSONPath, as printer columns use it: ``.spec.ports[?(@.name=="http")].port``.

Fields, quoted fields, indices, slices, unions, wildcards, recursive descent and filters with one comparison.
A path that leads nowhere has no results; nothing is an error at run time.

Source: k8s.io/client-go/util/jsonpath (parser.go, jsonpath.go).
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from control_plane.api import go_numbers
from control_plane.apiserver.apiextensions import schemas

#: Maps a value and the root object to the values that a step selects.
type Step = Callable[[Any, Any], Iterable[Any]]

_FIELD = re.compile(r"(?:\\.|[^\s.\[\](){}'\"|=!<>&,:?@$*\\])+")
_INDEX = re.compile(r"-?\d+")
_SLICE = re.compile(r"(-?\d*):(-?\d*)(?::(-?\d*))?")
_QUOTED = re.compile(r"'((?:\\.|[^'\\])*)'|\"((?:\\.|[^\"\\])*)\"")
_COMPARISON = re.compile(r"==|!=|<=|>=|<|>")
_MAX_STEPS = 64


class BadPath(ValueError):
    """The text is not a valid JSONPath."""


class Path:
    """A parsed path."""

    def __init__(self, text: str) -> None:
        self.text = text
        self._steps = _Parser(text).parse_steps()
        names = text.split(".")[1:]
        #: Set if the path only names fields, as most do.
        self._simple_field_names = names if text.startswith(".") and all(map(str.isalnum, names)) else None

    def find(self, obj: Any) -> list[Any]:
        if self._simple_field_names is None:
            return list(_apply_steps(self._steps, obj, obj))
        for name in self._simple_field_names:
            if not isinstance(obj, dict) or name not in obj:
                return []
            obj = obj[name]
        return [obj]


def _apply_steps(steps: list[Step], value: Any, root: Any) -> Iterator[Any]:
    matches = [value]
    for step in steps:
        matches = [child for parent in matches for child in step(parent, root)]
    yield from matches


class _Parser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0

    def parse_steps(self) -> list[Step]:
        text = self._text
        steps: list[Step] = []
        if text[:1] in ("$", "@"):
            self._position = 1
        while self._position < len(text):
            if len(steps) >= _MAX_STEPS:
                raise BadPath(f"too many steps in {text}")
            steps.append(self._parse_step())
        return steps

    def _parse_step(self) -> Step:
        text = self._text
        if text.startswith("..", self._position):
            self._position += 2
            return _recursive_descent_step(
                self._parse_bracket()
                if text[self._position : self._position + 1] == "["
                else self._parse_field_name()
            )
        if text[self._position] == ".":
            self._position += 1
            if self._position == len(text) or text[self._position] == "[":
                return _identity_step
            return self._parse_field_name()
        if text[self._position] == "[":
            return self._parse_bracket()
        if self._position == 0:
            return self._parse_field_name()
        raise BadPath(f"unexpected {text[self._position]!r} at {self._position} in {text}")

    def _parse_field_name(self) -> Step:
        if self._text[self._position : self._position + 1] == "*":
            self._position += 1
            return _wildcard_step
        match = _FIELD.match(self._text, self._position)
        if match is None:
            raise BadPath(f"a field's name is missing at {self._position} in {self._text}")
        self._position = match.end()
        return _field_step(re.sub(r"\\(.)", r"\1", match[0]))

    def _parse_bracket(self) -> Step:
        end = self._find_closing_bracket()
        content = self._text[self._position + 1 : end].strip()
        self._position = end + 1
        if content == "*":
            return _wildcard_step
        if content.startswith("?(") and content.endswith(")"):
            return _parse_filter(content[2:-1].strip())
        choices = [_parse_subscript(part.strip()) for part in _split_union(content)]
        return choices[0] if len(choices) == 1 else _union_step(choices)

    def _find_closing_bracket(self) -> int:
        """Returns the position of the matching closing bracket."""
        depth, index, quote = 0, self._position, ""
        while index < len(self._text):
            letter = self._text[index]
            if letter == "\\":
                index += 1
            elif quote:
                quote = "" if letter == quote else quote
            elif letter in "'\"":
                quote = letter
            elif letter in "[(":
                depth += 1
            elif letter in "])":
                depth -= 1
                if not depth:
                    return index
            index += 1
        raise BadPath(f"unterminated array in {self._text}")


def _split_union(text: str) -> list[str]:
    """Splits at commas outside quotes."""
    parts, start, quote = [], 0, ""
    for index, letter in enumerate(text):
        if quote:
            quote = "" if letter == quote else quote
        elif letter in "'\"":
            quote = letter
        elif letter == ",":
            parts.append(text[start:index])
            start = index + 1
    return [*parts, text[start:]]


def _parse_subscript(text: str) -> Step:
    quoted_match = _QUOTED.fullmatch(text)
    if quoted_match is not None:
        name = quoted_match[1] if quoted_match[1] is not None else quoted_match[2]
        return _field_step(re.sub(r"\\(.)", r"\1", name))
    if _INDEX.fullmatch(text):
        index = _parse_index(text)
        return _slice_step(index, index + 1 or None, 1) if index < 0 else _slice_step(index, index + 1, 1)
    match = _SLICE.fullmatch(text)
    if match is not None:
        start, stop, step = (_parse_index(part) if part else None for part in match.groups())
        if step is not None and step <= 0:
            raise BadPath("step must be > 0")
        return _slice_step(start, stop, step or 1)
    raise BadPath(f"invalid array index {text}")


def _parse_index(text: str) -> int:
    try:
        return go_numbers.parse(text)
    except ValueError as error:
        raise BadPath(f"invalid array index {text}") from error


def _identity_step(value: Any, root: Any) -> Iterable[Any]:
    return (value,)


def _field_step(name: str) -> Step:
    return lambda value, root: (value[name],) if isinstance(value, dict) and name in value else ()


def _wildcard_step(value: Any, root: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return [value[key] for key in sorted(value)]
    return value if isinstance(value, list) else ()


def _slice_step(start: int | None, stop: int | None, step: int) -> Step:
    return lambda value, root: value[start:stop:step] if isinstance(value, list) else ()


def _union_step(choices: list[Step]) -> Step:
    return lambda value, root: [match for branch in choices for match in branch(value, root)]


def _recursive_descent_step(step: Step) -> Step:
    def descend(value: Any, root: Any) -> Iterator[Any]:
        pending_values = [value]
        while pending_values:
            current_value = pending_values.pop(0)
            yield from step(current_value, root)
            pending_values += _wildcard_step(current_value, root)

    return descend


def _parse_filter(text: str) -> Step:
    match = _COMPARISON.search(
        re.sub(r"'[^']*'|\"[^\"]*\"", lambda quoted_match: " " * len(quoted_match[0]), text)
    )
    if match is None:
        find_operand = _parse_operand(text)
        return lambda value, root: [item for item in _wildcard_step(value, root) if find_operand(item, root)]
    left, right = _parse_operand(text[: match.start()].strip()), _parse_operand(text[match.end() :].strip())
    operator = match[0]

    def select_matching_items(value: Any, root: Any) -> list[Any]:
        return [
            item
            for item in _wildcard_step(value, root)
            if _compare_filter_operands(operator, list(left(item, root)), list(right(item, root)))
        ]

    return select_matching_items


def _parse_operand(text: str) -> Callable[[Any, Any], Iterable[Any]]:
    quoted_match = _QUOTED.fullmatch(text)
    if quoted_match is not None:
        constant: Any = quoted_match[1] if quoted_match[1] is not None else quoted_match[2]
        return lambda item, root: (constant,)
    if text in ("true", "false"):
        return lambda item, root: (text == "true",)
    try:
        number = float(text)
    except ValueError:
        pass
    else:
        return lambda item, root: (number,)
    steps = _Parser(text).parse_steps()
    is_root_relative = text.startswith("$")
    return lambda item, root: list(_apply_steps(steps, root if is_root_relative else item, root))


def _compare_filter_operands(operator: str, left: list[Any], right: list[Any]) -> bool:
    if len(left) != 1 or len(right) != 1:
        return False
    left_value, right_value = left[0], right[0]
    if operator in ("==", "!="):
        return schemas.is_json_equal(left_value, right_value) is (operator == "==")
    are_numbers = all(
        isinstance(value, (int, float)) and not isinstance(value, bool) for value in (left_value, right_value)
    )
    if not are_numbers and not (isinstance(left_value, str) and isinstance(right_value, str)):
        return False
    if operator.startswith("<"):
        return bool(left_value < right_value or (operator == "<=" and left_value == right_value))
    return bool(left_value > right_value or (operator == ">=" and left_value == right_value))
