"""Reads the conditions of a snippet's ``if`` and ``location`` blocks; pure."""

import re
from collections.abc import Sequence

import msgspec

from control_plane.lib.gateway.nginx import paths, variables


class Condition(msgspec.Struct, frozen=True):
    """A regular expression that is searched for in a variable. ``uri`` is the decoded path."""

    variable: str
    pattern: str
    is_negated: bool = False


def build(variable: str, pattern: str, *, ignores_case: bool = False, negated: bool = False) -> Condition:
    variables.haproxy_sample(variable)
    if variable.isdecimal() or variable.startswith(variables.AUTH_HEADER):
        raise ValueError(f"the variable ${variable} is not supported in a condition")
    checked_pattern = paths.validate_pattern(pattern)
    return Condition(variable, f"(?{'i' if ignores_case else ''}:{checked_pattern})", negated)


def if_words(arguments: Sequence[str]) -> list[str]:
    """Return the words between the parentheses. Raises: ValueError."""
    words = list(arguments)
    if not (words and words[0].startswith("(") and words[-1].endswith(")")):
        raise ValueError("expected a condition in parentheses")
    words[0] = words[0][1:]
    words[-1] = words[-1][:-1]
    return words[not words[0] : len(words) - (not words[-1])]


def parse_if(arguments: Sequence[str]) -> Condition:
    match if_words(arguments):
        case [subject] if subject.startswith("$"):
            return build(subject[1:], "^0?$", negated=True)
        case [subject, "=" | "!=" as operator, value] if subject.startswith("$") and "$" not in value:
            return build(subject[1:], f"^{re.escape(value)}$", negated=operator == "!=")
        case [subject, "~" | "~*" | "!~" | "!~*" as operator, pattern] if subject.startswith("$"):
            return build(subject[1:], pattern, ignores_case="*" in operator, negated="!" in operator)
    raise ValueError("expected a variable, alone or compared with a constant")


def parse_location(arguments: Sequence[str]) -> Condition:
    match arguments:
        case [token] if modifier := re.match(r"=|~\*?|\^~", token):
            return parse_location((modifier[0], token[modifier.end() :]))
        case ["~" | "~*" as modifier, pattern]:
            return build("uri", pattern, ignores_case=modifier == "~*")
        case ["=", path]:
            return build("uri", f"^{re.escape(path)}$")
        case ["^~", path] | [path] if path.startswith("/"):
            return build("uri", f"^{re.escape(path)}")
    raise ValueError("expected a path or a regular expression")
