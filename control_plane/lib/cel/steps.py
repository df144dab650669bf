"""Closures for names, fields, calls and constructors; loops are in `loops`.

A closure takes a frame (bindings, loop variables, the cost so far) and returns a value or raises. Costs are
counted as upstream counts them, step by step: one for a variable, one for each selection, what the call's
rule says for a call.

Source: cel-go interpreter/{interpretable,attributes,decorators,runtimecost}.go.
"""

import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from control_plane.lib.cel import functions, limits, operators, regex, runtime_cost
from control_plane.lib.cel.errors import EvaluationError, no_such_overload
from control_plane.lib.cel.functions import MAPS
from control_plane.lib.cel.values import NONE, Lazy, Optional, Uint


class Cancelled(Exception):
    """The per-call cost limit was reached. && and || cannot absorb this."""


class Frame:
    """The state of one evaluation: bindings, local variables and the cost so far."""

    __slots__ = ("bindings", "cost", "cost_limit", "locals")

    def __init__(self, bindings: Mapping[str, Any], slots: int, limit: int) -> None:
        self.bindings = bindings
        self.locals: list[Any] = [None] * slots
        self.cost = 0
        self.cost_limit = limit


type Step = Callable[[Frame], Any]


class Constant:
    """A value known before the expression runs; costs nothing."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value

    def __call__(self, frame: Frame) -> Any:
        return self.value


# --- names and fields ---


class Path(NamedTuple):
    """Field selections from a variable name or local slot. `slow` evaluates them one at a time."""

    slow: Step
    root: str | int
    keys: tuple[str, ...] = ()


def make_path(path: Path) -> Step:
    """Returns a fast path for plain objects. Missing, lazy and optional values use the slow one."""
    slow_step, root, keys = path
    if not keys:
        return slow_step
    cost = 1 + len(keys)

    def evaluate_path(frame: Frame) -> Any:
        try:
            value = frame.locals[root] if is_local else frame.bindings[root]  # type: ignore[index]
            for key in keys:
                value = value[key]
        except KeyError, TypeError:
            return slow_step(frame)
        if type(value) is Lazy:
            return slow_step(frame)
        frame.cost += cost
        return value

    is_local = isinstance(root, int)
    return evaluate_path


def make_variable(name: str) -> Step:
    def read_variable(frame: Frame) -> Any:
        frame.cost += 1
        try:
            value = frame.bindings[name]
        except KeyError:
            raise EvaluationError(f"no such attribute(s): {name}") from None
        return value.get() if type(value) is Lazy else value

    return read_variable


def make_local(slot: int) -> Step:
    def read_local(frame: Frame) -> Any:
        frame.cost += 1
        return frame.locals[slot]

    return read_local


def make_select(operand: Step, key: str, cost: int) -> Step:
    def select_field(frame: Frame) -> Any:
        value = operand(frame)
        frame.cost += cost
        if type(value) is dict:
            try:
                value = value[key]
            except KeyError:
                raise EvaluationError(f"no such key: {key}") from None
            return value.get() if type(value) is Lazy else value
        if type(value) is Optional:
            frame.cost -= 1
            return select_optional_field(value, key, frame)
        return operators.index(value, key)

    return select_field


def select_optional_field(value: Optional, key: Any, frame: Frame) -> Optional:
    """Selects a field of an optional value. Cost is charged only if the field is present."""
    if not value.present:
        return NONE
    found, field_value = operators.lookup_key(value.value, key)
    if not found:
        return NONE
    frame.cost += 1
    return Optional(True, field_value.get() if type(field_value) is Lazy else field_value)


def make_has(operand: Step, key: str, cost: int) -> Step:
    def has_field(frame: Frame) -> bool:
        try:
            value = operand(frame)
        except EvaluationError:
            frame.cost -= 1
            raise
        frame.cost += cost
        if type(value) is Optional:
            if not value.present:
                frame.cost -= 1
                return False
            return operators.lookup_key(value.value, key)[0]
        return key in value if type(value) in MAPS else False

    return has_field


def make_index(operand: Step, key: Step, cost: int) -> Step:
    def evaluate_index(frame: Frame) -> Any:
        value = operand(frame)
        key_value = key(frame)
        frame.cost += cost
        if type(value) is Optional:
            frame.cost -= 1
            return select_optional_field(value, key_value, frame)
        return operators.index(value, key_value)

    return evaluate_index


def make_optional_index(operand: Step, key: Step, cost: int) -> Step:
    def evaluate_optional_index(frame: Frame) -> Optional:
        value = operand(frame)
        key_value = key(frame)
        optional_value = value if type(value) is Optional else Optional(True, value)
        frame.cost += cost - 1
        return select_optional_field(optional_value, key_value, frame)

    return evaluate_optional_index


# --- calls ---


def make_operation(
    implementation: functions.Implementation, steps: list[Step], cost: runtime_cost.Rule | None
) -> Step:
    if len(steps) == 2:
        return make_binary(implementation, steps[0], steps[1], cost)
    if len(steps) == 1:
        return make_unary(implementation, steps[0], cost)

    def apply_operation(frame: Frame) -> Any:
        args = [step(frame) for step in steps]
        result = implementation(*args)
        frame.cost += 1 if cost is None else cost(args, result)
        if frame.cost > frame.cost_limit:
            raise Cancelled
        return result

    return apply_operation


def make_unary(implementation: functions.Implementation, step: Step, cost: runtime_cost.Rule | None) -> Step:
    if cost is None:

        def apply_operation(frame: Frame) -> Any:
            value = step(frame)
            frame.cost += 1
            return implementation(value)

    else:

        def apply_operation(frame: Frame) -> Any:
            value = step(frame)
            result = implementation(value)
            frame.cost += cost((value,), result)
            if frame.cost > frame.cost_limit:
                raise Cancelled
            return result

    return apply_operation


def make_binary(
    implementation: functions.Implementation, left: Step, right: Step, cost: runtime_cost.Rule | None
) -> Step:
    if cost is None:

        def apply_operation(frame: Frame) -> Any:
            left_value = left(frame)
            right_value = right(frame)
            frame.cost += 1
            return implementation(left_value, right_value)

    else:

        def apply_operation(frame: Frame) -> Any:
            left_value = left(frame)
            right_value = right(frame)
            result = implementation(left_value, right_value)
            frame.cost += cost((left_value, right_value), result)
            if frame.cost > frame.cost_limit:
                raise Cancelled
            return result

    return apply_operation


def make_equality(left: Step, right: Step, cost: runtime_cost.Rule, *, wanted: bool) -> Step:
    """Returns `==` or, without ``wanted``, `!=`. Most rules compare strings and booleans."""

    def compare(frame: Frame) -> bool:
        left_value = left(frame)
        right_value = right(frame)
        value_type = type(left_value)
        if value_type is str and type(right_value) is str:
            is_equal: bool = left_value == right_value
            frame.cost += math.ceil(
                min(len(left_value), len(right_value)) * limits.STRING_TRAVERSAL_COST_FACTOR
            )
        elif value_type in (bool, int) and type(right_value) is value_type:
            is_equal = left_value == right_value
            frame.cost += 1
        else:
            is_equal = bool(operators.equal(left_value, right_value))
            frame.cost += cost((left_value, right_value), is_equal)
        if frame.cost > frame.cost_limit:
            raise Cancelled
        return is_equal is wanted

    return compare


def make_type_guarded(
    accepted: list[frozenset[type]], implementation: functions.Implementation
) -> functions.Implementation:
    if len(accepted) == 1:
        allowed_types = accepted[0]

        def call_unary_guarded(value: Any) -> Any:
            if allowed_types and type(value) not in allowed_types:
                raise no_such_overload()
            return implementation(value)

        return call_unary_guarded

    def call_guarded(*args: Any) -> Any:
        for types_, value in zip(accepted, args, strict=True):
            if types_ and type(value) not in types_:
                raise no_such_overload()
        return implementation(*args)

    return call_guarded


def make_compiled_match(pattern: str) -> functions.Implementation:
    def match_regex(value: Any, _: Any) -> bool:
        if type(value) is not str:
            raise no_such_overload()
        return regex.matches(pattern, value)

    return match_regex


def make_member_of(element: Step, members: list[Any]) -> Step:
    """Returns a membership test for a constant list, which has no runtime cost."""
    if not members:
        return Constant(False)
    string_members = frozenset(members) if all(type(member) is str for member in members) else None

    def is_member(frame: Frame) -> bool:
        value = element(frame)
        if string_members is not None:
            return type(value) is str and value in string_members
        return operators.contains(value, members)

    return is_member


def make_and(terms: list[Step]) -> Step:
    return _make_logical(terms, decisive=False)


def make_or(terms: list[Step]) -> Step:
    return _make_logical(terms, decisive=True)


def _make_logical(terms: list[Step], *, decisive: bool) -> Step:
    """A term that evaluates to ``decisive`` decides the result, even if another term fails."""
    neutral_value = not decisive

    def evaluate_logical(frame: Frame) -> bool:
        error: EvaluationError | None = None
        for term in terms:
            try:
                value = term(frame)
            except EvaluationError as failure:
                error = error or failure
                continue
            if value is decisive:
                return not neutral_value
            if value is not neutral_value:
                error = error or no_such_overload()
        if error is not None:
            raise error
        return neutral_value

    return evaluate_logical


def make_conditional(condition: Step, truthy: Step, falsy: Step, refund: int, other_refund: int) -> Step:
    def evaluate_conditional(frame: Frame) -> Any:
        value = condition(frame)
        # Chains of optMap() evaluate their target twice, so that the work may double with each of them.
        if frame.cost > frame.cost_limit:
            raise Cancelled
        if value is True:
            frame.cost -= refund
            return truthy(frame)
        if value is False:
            frame.cost -= other_refund
            return falsy(frame)
        raise no_such_overload()

    return evaluate_conditional


def make_optional_or(left: Step, right: Step, unwrap: bool) -> Step:
    def evaluate_optional_or(frame: Frame) -> Any:
        value = left(frame)
        if type(value) is not Optional:
            raise no_such_overload()
        if value.present:
            return value.value if unwrap else value
        return right(frame)

    return evaluate_optional_or


# --- constructors ---


def make_list(steps: list[Step]) -> Step:
    def build_list(frame: Frame) -> list[Any]:
        result = [step(frame) for step in steps]
        frame.cost += limits.LIST_CREATE_BASE_COST
        return result

    return build_list


def make_optional_list(steps: list[tuple[Step, bool]]) -> Step:
    def build_list(frame: Frame) -> list[Any]:
        result: list[Any] = []
        for step, is_optional in steps:
            value = step(frame)
            if not is_optional:
                result.append(value)
            elif type(value) is not Optional:
                raise EvaluationError(
                    "cannot initialize optional list element from non-optional value "
                    f"{operators.format_value(value)}"
                )
            elif value.present:
                result.append(value.value)
        frame.cost += limits.LIST_CREATE_BASE_COST
        return result

    return build_list


def require_optional_entry(name: Any, value: Any) -> Optional:
    if type(value) is not Optional:
        raise EvaluationError(
            f"cannot initialize optional entry '{operators.format_value(name)}' "
            f"from non-optional value {operators.format_value(value)}"
        )
    return value


def make_map(entries: list[tuple[Step, Step, bool]]) -> Step:
    def build_map(frame: Frame) -> dict[Any, Any]:
        result: dict[Any, Any] = {}
        for key_step, step, is_optional in entries:
            key = key_step(frame)
            value = step(frame)
            if type(key) not in (str, int, bool, Uint):
                raise EvaluationError(f"unsupported key type: {functions.type_of(key).runtime_name}")
            if is_optional:
                value = require_optional_entry(key, value)
                if not value.present:
                    result.pop(key, None)
                    continue
                value = value.value
            result[key] = value
        frame.cost += limits.MAP_CREATE_BASE_COST
        return result

    return build_map
