"""JSONPath, as printer columns use it: ``.spec.ports[?(@.name=="http")].port``.

Fields, quoted fields, indices, slices, unions, wildcards, recursive descent and filters with one comparison.
A path that leads nowhere has no results; nothing is an error at run time.

Source: k8s.io/client-go/util/jsonpath (parser.go, jsonpath.go).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from control_plane.api import go_numbers
from control_plane.apiserver.apiextensions import schemas

#: Maps a value and the root object to the values that a step selects.
Step = Callable[[Any, Any], Iterable[Any]]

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
        self._steps = _Parser(text).steps()
        names = text.split(".")[1:]
        #: Set if the path only names fields, as most do.
        self._names = names if text.startswith(".") and all(map(str.isalnum, names)) else None

    def find(self, obj: Any) -> list[Any]:
        if self._names is None:
            return list(_follow(self._steps, obj, obj))
        for name in self._names:
            if not isinstance(obj, dict) or name not in obj:
                return []
            obj = obj[name]
        return [obj]


def _follow(steps: list[Step], value: Any, root: Any) -> Iterator[Any]:
    found = [value]
    for step in steps:
        found = [inner for outer in found for inner in step(outer, root)]
    yield from found


class _Parser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0

    def steps(self) -> list[Step]:
        text = self._text
        found: list[Step] = []
        if text[:1] in ("$", "@"):
            self._at = 1
        while self._at < len(text):
            if len(found) >= _MAX_STEPS:
                raise BadPath(f"too many steps in {text}")
            found.append(self._step())
        return found

    def _step(self) -> Step:
        text = self._text
        if text.startswith("..", self._at):
            self._at += 2
            return _everywhere(self._bracket() if text[self._at : self._at + 1] == "[" else self._named())
        if text[self._at] == ".":
            self._at += 1
            if self._at == len(text) or text[self._at] == "[":
                return _itself
            return self._named()
        if text[self._at] == "[":
            return self._bracket()
        if self._at == 0:
            return self._named()
        raise BadPath(f"unexpected {text[self._at]!r} at {self._at} in {text}")

    def _named(self) -> Step:
        if self._text[self._at : self._at + 1] == "*":
            self._at += 1
            return _members
        match = _FIELD.match(self._text, self._at)
        if match is None:
            raise BadPath(f"a field's name is missing at {self._at} in {self._text}")
        self._at = match.end()
        return _field(re.sub(r"\\(.)", r"\1", match[0]))

    def _bracket(self) -> Step:
        end = self._end()
        inner = self._text[self._at + 1 : end].strip()
        self._at = end + 1
        if inner == "*":
            return _members
        if inner.startswith("?(") and inner.endswith(")"):
            return _filter(inner[2:-1].strip())
        choices = [_choice(part.strip()) for part in _split(inner)]
        return choices[0] if len(choices) == 1 else _union(choices)

    def _end(self) -> int:
        """Returns the position of the matching closing bracket."""
        depth, index, quote = 0, self._at, ""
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


def _split(text: str) -> list[str]:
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


def _choice(text: str) -> Step:
    quoted = _QUOTED.fullmatch(text)
    if quoted is not None:
        name = quoted[1] if quoted[1] is not None else quoted[2]
        return _field(re.sub(r"\\(.)", r"\1", name))
    if _INDEX.fullmatch(text):
        number = _number(text)
        return _slice(number, number + 1 or None, 1) if number < 0 else _slice(number, number + 1, 1)
    match = _SLICE.fullmatch(text)
    if match is not None:
        start, stop, step = (_number(part) if part else None for part in match.groups())
        if step is not None and step <= 0:
            raise BadPath("step must be > 0")
        return _slice(start, stop, step or 1)
    raise BadPath(f"invalid array index {text}")


def _number(text: str) -> int:
    try:
        return go_numbers.parse(text)
    except ValueError as error:
        raise BadPath(f"invalid array index {text}") from error


def _itself(value: Any, root: Any) -> Iterable[Any]:
    return (value,)


def _field(name: str) -> Step:
    return lambda value, root: (value[name],) if isinstance(value, dict) and name in value else ()


def _members(value: Any, root: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return [value[key] for key in sorted(value)]
    return value if isinstance(value, list) else ()


def _slice(start: int | None, stop: int | None, step: int) -> Step:
    return lambda value, root: value[start:stop:step] if isinstance(value, list) else ()


def _union(choices: list[Step]) -> Step:
    return lambda value, root: [found for choice in choices for found in choice(value, root)]


def _everywhere(step: Step) -> Step:
    def descend(value: Any, root: Any) -> Iterator[Any]:
        waiting = [value]
        while waiting:
            current = waiting.pop(0)
            yield from step(current, root)
            waiting += _members(current, root)

    return descend


def _filter(text: str) -> Step:
    match = _COMPARISON.search(re.sub(r"'[^']*'|\"[^\"]*\"", lambda found: " " * len(found[0]), text))
    if match is None:
        exists = _operand(text)
        return lambda value, root: [item for item in _members(value, root) if exists(item, root)]
    left, right = _operand(text[: match.start()].strip()), _operand(text[match.end() :].strip())
    operator = match[0]

    def select(value: Any, root: Any) -> list[Any]:
        return [
            item
            for item in _members(value, root)
            if _compare(operator, list(left(item, root)), list(right(item, root)))
        ]

    return select


def _operand(text: str) -> Callable[[Any, Any], Iterable[Any]]:
    quoted = _QUOTED.fullmatch(text)
    if quoted is not None:
        constant: Any = quoted[1] if quoted[1] is not None else quoted[2]
        return lambda item, root: (constant,)
    if text in ("true", "false"):
        return lambda item, root: (text == "true",)
    try:
        number = float(text)
    except ValueError:
        pass
    else:
        return lambda item, root: (number,)
    steps = _Parser(text).steps()
    of_root = text.startswith("$")
    return lambda item, root: list(_follow(steps, root if of_root else item, root))


def _compare(operator: str, left: list[Any], right: list[Any]) -> bool:
    if len(left) != 1 or len(right) != 1:
        return False
    one, other = left[0], right[0]
    if operator in ("==", "!="):
        return schemas.same(one, other) is (operator == "==")
    numbers = all(isinstance(value, (int, float)) and not isinstance(value, bool) for value in (one, other))
    if not numbers and not (isinstance(one, str) and isinstance(other, str)):
        return False
    if operator.startswith("<"):
        return bool(one < other or (operator == "<=" and one == other))
    return bool(one > other or (operator == ">=" and one == other))
