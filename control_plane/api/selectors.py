"""Label and field selectors: parsed once, matched often.

The API server's list and watch filters, every controller and the scheduler match objects with these. A
selector is immutable; one that matches everything has no requirements, one that matches nothing is the
constant `NOTHING`.

Source: kubernetes/apimachinery pkg/labels/selector.go, pkg/fields/selector.go, pkg/apis/meta/v1/helpers.go.
"""

import functools
import itertools
import math
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from control_plane.api import go_numbers, memo, validation_names

#: An error repeats the key and a long explanation for each invalid value.
_MAX_REPORTED_KEY_LENGTH: Final = 320
_MAX_REPORTED_ERRORS: Final = 10
#: Terms, or values of one term, up to which a selector is matched term by term.
_MAX_LINEAR_TERMS: Final = 16
_SYMBOLS: Final = {"in": "In", "notin": "NotIn"}
_TOKEN: Final = re.compile(r"\s*(==|!=|=|!|<|>|\(|\)|,|[^\s=!<>(),]+)")
_SIGNS: Final = {"=", "!", "<", ">", "(", ")", "==", "!=", ","}
_OPERATORS: Final = {"In", "NotIn", "Exists", "DoesNotExist"}


class SelectorError(ValueError):
    """A selector that cannot be understood; the text is upstream's."""


class Requirement(msgspec.Struct, frozen=True):
    """One condition on one label: `operator` is In, NotIn, Exists, DoesNotExist, Gt, Lt, = or !=."""

    key: str
    operator: str
    values: tuple[str, ...] = ()

    def matches(self, labels: Mapping[str, str]) -> bool:
        label_value = labels.get(self.key)
        match self.operator:
            case "=" | "In":
                return label_value is not None and label_value in self.values
            case "!=" | "NotIn":
                return label_value is None or label_value not in self.values
            case "Exists":
                return label_value is not None
            case "DoesNotExist":
                return label_value is None
            case _:
                return self._matches_numeric_comparison(label_value)

    def _matches_numeric_comparison(self, label_value: str | None) -> bool:
        try:
            label_number, right = go_numbers.parse(label_value or ""), go_numbers.parse(self.values[0])
        except ValueError, IndexError:
            return False
        return label_number > right if self.operator == "Gt" else label_number < right

    def __str__(self) -> str:
        match self.operator:
            case "=" | "!=":
                return f"{self.key}{self.operator}{self.values[0]}"
            case "In" | "NotIn":
                return f"{self.key} {self.operator.lower()} ({','.join(sorted(self.values))})"
            case "Exists":
                return self.key
            case "DoesNotExist":
                return f"!{self.key}"
            case _:
                return f"{self.key}{'>' if self.operator == 'Gt' else '<'}{self.values[0]}"


class _LabelIndex:
    """The requirements of a long selector, merged by key.

    Matching takes one step for each label of the object, however many terms and values the selector has.
    """

    def __init__(self, requirements: tuple[Requirement, ...]) -> None:
        self._required_keys: set[str] = set()
        self._allowed_values_by_key: dict[str, set[str]] = {}
        self._forbidden_values_by_key: dict[str, set[str]] = {}
        #: Exclusive lower and upper bounds.
        self._numeric_bounds_by_key: dict[str, tuple[float, float]] = {}
        for requirement in requirements:
            self._add_requirement(requirement.key, requirement.operator, requirement.values)

    def _add_requirement(self, key: str, operator: str, values: tuple[str, ...]) -> None:
        if operator in ("!=", "NotIn"):
            self._forbidden_values_by_key.setdefault(key, set()).update(values)
            return
        if operator == "DoesNotExist":
            self._allowed_values_by_key[key] = set()
            return
        self._required_keys.add(key)
        if operator in ("=", "In"):
            self._allowed_values_by_key[key] = (
                set(values) & self._allowed_values_by_key[key]
                if key in self._allowed_values_by_key
                else set(values)
            )
        elif operator != "Exists":
            low, high = self._numeric_bounds_by_key.get(key, (-math.inf, math.inf))
            bound = _parse_integer(values[0]) if values else None
            if bound is None:
                self._allowed_values_by_key[key] = set()
            else:
                self._numeric_bounds_by_key[key] = (
                    (max(low, bound), high) if operator == "Gt" else (low, min(high, bound))
                )

    def matches(self, labels: Mapping[str, str]) -> bool:
        missing_count = len(self._required_keys)
        for key, value in labels.items():
            missing_count -= key in self._required_keys
            if value not in self._allowed_values_by_key.get(
                key, (value,)
            ) or value in self._forbidden_values_by_key.get(key, ()):
                return False
            if (bounds := self._numeric_bounds_by_key.get(key)) is not None:
                number = _parse_integer(value)
                if number is None or not bounds[0] < number < bounds[1]:
                    return False
        return not missing_count


def _parse_integer(text: str) -> int | None:
    try:
        return go_numbers.parse(text)
    except ValueError:
        return None


class LabelSelector:
    """Matches labels against all requirements. An empty one matches everything, except for `NOTHING`."""

    __slots__ = ("_equality_terms", "_label_index", "_match_nothing", "_other_requirements", "requirements")

    def __init__(self, requirements: tuple[Requirement, ...] = (), *, nothing: bool = False) -> None:
        self.requirements = tuple(sorted(requirements, key=lambda requirement: requirement.key))
        self._match_nothing = nothing
        # Plain equality is nearly every selector there is: keep it out of the general loop.
        self._equality_terms = tuple(
            (requirement.key, requirement.values[0])
            for requirement in self.requirements
            if requirement.operator in ("=", "In") and len(requirement.values) == 1
        )
        self._other_requirements = tuple(
            requirement
            for requirement in self.requirements
            if not (requirement.operator in ("=", "In") and len(requirement.values) == 1)
        )
        needs_index = len(requirements) > _MAX_LINEAR_TERMS or (
            self._other_requirements
            and any(len(requirement.values) > _MAX_LINEAR_TERMS for requirement in self._other_requirements)
        )
        self._label_index = _LabelIndex(requirements) if needs_index else None

    def matches(self, labels: Mapping[str, str] | None) -> bool:
        if self._match_nothing:
            return False
        label_map: Mapping[str, str] = labels or {}
        if self._label_index is not None:
            return self._label_index.matches(label_map)
        for key, expected_value in self._equality_terms:
            if label_map.get(key) != expected_value:
                return False
        others = self._other_requirements
        return not others or all(requirement.matches(label_map) for requirement in others)

    @property
    def is_empty(self) -> bool:
        """Whether it selects everything."""
        return not self.requirements and not self._match_nothing

    @property
    def matches_nothing(self) -> bool:
        """Whether it selects nothing at all."""
        return self._match_nothing

    def requires_exact_match(self, key: str) -> str | None:
        """The one value the label must have, if the selector says so."""
        return next((expected_value for name, expected_value in self._equality_terms if name == key), None)

    @property
    def first_exact_match(self) -> tuple[str, str] | None:
        """The first label that must have exactly one value, with that value."""
        return self._equality_terms[0] if self._equality_terms else None

    def __str__(self) -> str:
        return ",".join(map(str, self.requirements))

    def __repr__(self) -> str:
        return f"LabelSelector({'<nothing>' if self._match_nothing else str(self)!r})"

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, LabelSelector)
            and self.requirements == other.requirements
            and self._match_nothing == other._match_nothing
        )

    def __hash__(self) -> int:
        return hash((self.requirements, self._match_nothing))


EVERYTHING: Final = LabelSelector()
NOTHING: Final = LabelSelector(nothing=True)


def _cache_parser[Selector: (LabelSelector, FieldSelector)](
    parse: Callable[[str], Selector],
) -> Callable[[str], Selector]:
    """Caches errors too: several stages of a request parse its selector, which may be long."""

    @memo.bounded_cache(4096)
    def parse_or_error(text: str) -> Selector | str:
        try:
            return parse(text)
        except SelectorError as error:
            return str(error)

    @functools.wraps(parse)
    def parse_cached(text: str) -> Selector:
        result = parse_or_error(text)
        if isinstance(result, str):
            raise SelectorError(result)
        return result

    return parse_cached


@_cache_parser
def parse_labels(text: str) -> LabelSelector:
    """A selector from its text form, for instance `app=web,tier in (a,b),!old`.

    Raises: SelectorError.
    """
    tokens = _tokenize(text)
    if not tokens:
        return EVERYTHING
    requirements: list[Requirement] = []
    position = 0
    if tokens[0] != "!" and tokens[0] in _SIGNS:
        raise SelectorError(f"found '{tokens[0]}', expected: !, identifier, or 'end of string'")
    while True:
        try:
            requirement, position = _parse_requirement(tokens, position)
        except SelectorError as error:
            raise SelectorError(f"unable to parse requirement: {error}") from error
        requirements.append(requirement)
        if position == len(tokens):
            return LabelSelector(tuple(requirements))
        if tokens[position] != ",":
            raise SelectorError(f"found '{tokens[position]}', expected: ',' or 'end of string'")
        position += 1
        if position == len(tokens):
            raise SelectorError("found '', expected: identifier after ','")


def from_label_selector(selector: Mapping[str, Any] | None) -> LabelSelector:
    """The selector of a `metav1.LabelSelector`: None selects nothing, an empty one everything.

    Raises: SelectorError.
    """
    if selector is None:
        return NOTHING
    labels: Mapping[str, str] = selector.get("matchLabels") or {}
    expressions: list[dict[str, Any]] = selector.get("matchExpressions") or []
    if not labels and not expressions:
        return EVERYTHING
    requirements = [Requirement(key, "=", (value,)) for key, value in labels.items()]
    for expression in expressions:
        operator = expression.get("operator") or ""
        if operator not in _OPERATORS:
            raise SelectorError(f'"{operator}" is not a valid label selector operator')
        requirements.append(
            _validated_requirement(
                expression.get("key") or "", operator, tuple(expression.get("values") or ())
            )
        )
    return LabelSelector(tuple(requirements))


def from_pdb_selector(selector: Mapping[str, Any] | None) -> LabelSelector:
    """The selector of a PodDisruptionBudget. An invalid one, which old clusters can have, selects nothing."""
    try:
        return from_label_selector(selector)
    except SelectorError:
        return NOTHING


def from_label_map(labels: Mapping[str, str] | None) -> LabelSelector:
    """The selector of a plain map, as in a Service's `spec.selector`: none and empty select everything."""
    return LabelSelector(tuple(Requirement(key, "=", (value,)) for key, value in (labels or {}).items()))


def _tokenize(text: str) -> list[str]:
    tokens, position = [], 0
    while position < len(text):
        match = _TOKEN.match(text, position)
        if match is None:
            break
        tokens.append(match.group(1))
        position = match.end()
    return tokens


def _parse_requirement(tokens: list[str], position: int) -> tuple[Requirement, int]:
    is_negated = tokens[position] == "!"
    position += is_negated
    key = tokens[position] if position < len(tokens) else ""
    if not key or key in "=!<>(),==!=":
        raise SelectorError(f"found '{key}', expected: identifier")
    position += 1
    next_token = tokens[position] if position < len(tokens) else ""
    if is_negated:
        return _validated_requirement(key, "DoesNotExist", ()), position
    if next_token in ("", ","):
        return _validated_requirement(key, "Exists", ()), position
    if next_token in _SYMBOLS:
        values, position = _parse_values(tokens, position + 1)
        return _validated_requirement(key, _SYMBOLS[next_token], values), position
    operator = {"=": "=", "==": "=", "!=": "!=", ">": "Gt", "gt": "Gt", "<": "Lt", "lt": "Lt"}.get(next_token)
    if operator is None:
        raise SelectorError(f"found '{next_token}', expected: in, notin, =, ==, !=, gt, lt")
    position += 1
    operator_token = tokens[position] if position < len(tokens) else ","
    if operator_token == ",":
        return _validated_requirement(key, operator, ("",)), position
    if operator_token in _SIGNS:
        raise SelectorError(f"found '{operator_token}', expected: identifier")
    return _validated_requirement(key, operator, (operator_token,)), position + 1


def _parse_values(tokens: list[str], position: int) -> tuple[tuple[str, ...], int]:
    if position >= len(tokens) or tokens[position] != "(":
        unexpected_token = tokens[position] if position < len(tokens) else ""
        raise SelectorError(f"found '{unexpected_token}' expected: '('")
    values: list[str] = []
    expects_value = True
    for index in range(position + 1, len(tokens)):
        token = tokens[index]
        if token == ")":
            return tuple(dict.fromkeys([*values, ""] if expects_value else values)), index + 1
        if token == ",":
            if expects_value:
                values.append("")
            expects_value = True
        elif expects_value:
            values.append(token)
            expects_value = False
        else:
            raise SelectorError(f"found '{token}', expected: ',' or ')'")
    raise SelectorError("found '', expected: ',' or ')'")


def _validated_requirement(key: str, operator: str, values: tuple[str, ...]) -> Requirement:
    problems = [
        f'key: Invalid value: "{key}": {message}' for message in validation_names.is_qualified_name(key)
    ]
    if operator in ("In", "NotIn") and not values:
        problems.append("values: Invalid value: []: for 'in', 'notin' operators, values set can't be empty")
    if operator in ("Exists", "DoesNotExist") and values:
        problems.append(
            f"values: Invalid value: [{' '.join(values)}]: "
            "values set must be empty for exists and does not exist"
        )
    if operator in ("Gt", "Lt"):
        problems += [
            f'values[{index}]: Invalid value: "{text}": '
            "for 'Gt', 'Lt' operators, the value must be an integer"
            for index, text in enumerate(values)
            if not re.fullmatch(r"[+-]?[0-9]+", text)
        ]
    problems += [
        *itertools.islice(
            (
                f'values[{index}][{key[:_MAX_REPORTED_KEY_LENGTH]}]: Invalid value: "{text}": {message}'
                for index, text in enumerate(values)
                for message in validation_names.is_label_value(text)
            ),
            _MAX_REPORTED_ERRORS,
        )
    ]
    if problems:
        raise SelectorError(problems[0] if len(problems) == 1 else f"[{', '.join(problems)}]")
    return Requirement(key, operator, values)


class FieldRequirement(msgspec.Struct, frozen=True):
    """One condition on one field; `operator` is = or !=."""

    field: str
    operator: str
    value: str

    def __str__(self) -> str:
        return f"{self.field}{self.operator}{escape_field_value(self.value)}"


class FieldSelector:
    """Matches fields against all requirements. A missing field counts as an empty string."""

    __slots__ = ("requirements",)

    def __init__(self, requirements: tuple[FieldRequirement, ...] = ()) -> None:
        self.requirements = requirements

    def matches(self, fields: Mapping[str, str]) -> bool:
        for requirement in self.requirements:
            is_equal = fields.get(requirement.field, "") == requirement.value
            if is_equal != (requirement.operator == "="):
                return False
        return True

    @property
    def is_empty(self) -> bool:
        """Whether it selects everything."""
        return not self.requirements

    def requires_exact_match(self, field: str) -> str | None:
        """The one value the field must have, if the selector says so."""
        return next(
            (
                requirement.value
                for requirement in self.requirements
                if requirement.field == field and requirement.operator == "="
            ),
            None,
        )

    def __str__(self) -> str:
        return ",".join(map(str, self.requirements))

    def __repr__(self) -> str:
        return f"FieldSelector({str(self)!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FieldSelector) and self.requirements == other.requirements

    def __hash__(self) -> int:
        return hash(self.requirements)


@_cache_parser
def parse_fields(text: str) -> FieldSelector:
    """A field selector from its text form, for instance `spec.nodeName=a,status.phase!=Running`.

    Raises: SelectorError.
    """
    requirements = []
    # The order decides which of several names a request is authorized for, and upstream sorts the terms.
    for term in sorted(re.findall(r"(?:\\.|[^,\\])+", text, re.DOTALL)):
        match = re.match(r"((?:\\.|[^=!\\])*?)(!=|==|=)(.*)\Z", term, re.DOTALL)
        if match is None:
            raise SelectorError(f"invalid selector: '{text}'; can't understand '{term}'")
        field, operator, value = match.groups()
        if not field and not value:  # as upstream: no condition
            continue
        requirements.append(FieldRequirement(field, "!=" if operator == "!=" else "=", _unescape(value)))
    return FieldSelector(tuple(requirements))


def _unescape(text: str) -> str:
    """Unescapes a field selector value.

    Raises: SelectorError for an escape of anything but backslash, comma and equals sign.
    """
    if "\\" not in text:
        if "=" in text or "," in text:
            unescaped_char = "=" if "=" in text else ","
            raise SelectorError(f"unescaped character in field selector: {unescaped_char}")
        return text
    bad_escape = re.search(r"\\(?:[^\\,=]|\Z)", re.sub(r"\\[\\,=]", "", text))
    if bad_escape:
        raise SelectorError(f"invalid field selector: invalid escape sequence: {bad_escape.group(0)}")
    return re.sub(r"\\([\\,=])", r"\1", text)


def escape_field_value(text: str) -> str:
    return re.sub(r"([\\,=])", r"\\\1", text)
