"""The regular expression functions `find` and `findAll`.

Source: k8s.io/apiserver/pkg/cel/library/regex.go.
"""

from typing import Any

from control_plane.lib.cel import functions, regex
from control_plane.lib.cel.errors import EvaluationError
from control_plane.lib.cel.types import INT, STRING, list_of


def _compile_pattern(pattern: str) -> Any:
    try:
        return regex.compile_pattern(pattern)
    except EvaluationError as error:
        raise EvaluationError(f"Illegal regex: {error}") from None


def _find(text: str, pattern: str) -> str:
    match = _compile_pattern(pattern).search(text)
    return "" if match is None else str(match.group())


def _find_all(text: str, pattern: str, count: int = -1) -> list[str]:
    matches: list[str] = []
    for match in _compile_pattern(pattern).finditer(text):
        if 0 <= count <= len(matches):
            break
        matches.append(str(match.group()))
    return matches


def register(registry: functions.Registry) -> None:
    add_member = registry.add_member_function
    add_member("find", "string_find_string", (STRING, STRING), STRING, _find)
    add_member("findAll", "string_find_all_string", (STRING, STRING), list_of(STRING), _find_all)
    add_member("findAll", "string_find_all_string_int", (STRING, STRING, INT), list_of(STRING), _find_all)
