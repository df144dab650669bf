"""Closures for loops. The standard macros run as Python loops and count what their expansion would cost.

Source: cel-go interpreter/interpretable.go (evalFold), parser/macro.go (what the macros expand to).
"""

from collections.abc import Iterable
from typing import Any

from control_plane.lib.cel import functions, limits, operators
from control_plane.lib.cel.errors import EvaluationError, no_such_overload
from control_plane.lib.cel.functions import LISTS, MAPS
from control_plane.lib.cel.steps import Cancelled, Frame, Step


def build_bind_step(init: Step, slot: int, result: Step) -> Step:
    def evaluate_bind(frame: Frame) -> Any:
        frame.locals[slot] = init(frame)
        return result(frame)

    return evaluate_bind


def build_iteration_step(range_: Step, pairs: bool) -> Step:
    """Returns a step that yields a tuple of one or two loop variables per iteration."""

    def iterate_loop_variables(frame: Frame) -> Iterable[tuple[Any, ...]]:
        value = range_(frame)
        value_type = type(value)
        if value_type in LISTS:
            return enumerate(value) if pairs else zip(value, strict=False)
        if value_type in MAPS:
            return value.items() if pairs else zip(value, strict=False)
        raise EvaluationError(f"got '{_go_type_name(value)}', expected iterable type")

    return iterate_loop_variables


def _go_type_name(value: Any) -> str:
    name = functions.type_of(value).kind
    return f"types.{name.capitalize()}"


def build_quantifier_step(items: Step, slots: tuple[int, ...], predicate: Step, decides: bool) -> Step:
    """all() is decided by the first False, exists() by the first True."""
    test_cost, step_cost = (3, 4) if decides else (2, 3)

    def evaluate_quantifier(frame: Frame) -> bool:
        error: EvaluationError | None = None
        variables = frame.locals
        iterations = iter(items(frame))
        for values in iterations:
            frame.cost += step_cost
            for slot, value in zip(slots, values, strict=True):
                variables[slot] = value
            try:
                outcome = predicate(frame)
                if outcome is decides:
                    frame.cost += 1
                    if next(iterations, None) is not None:
                        frame.cost += test_cost
                    return bool(decides)
                if not isinstance(outcome, bool):
                    error = error or no_such_overload()
            except EvaluationError as failure:
                error = error or failure
            if frame.cost > frame.cost_limit:
                raise Cancelled
        frame.cost += 1
        if error is not None:
            raise error
        return not decides

    return evaluate_quantifier


def build_exists_one_step(items: Step, slots: tuple[int, ...], predicate: Step) -> Step:
    def evaluate_exists_one(frame: Frame) -> bool:
        error: EvaluationError | None = None
        count = 0
        variables = frame.locals
        for values in items(frame):
            for slot, value in zip(slots, values, strict=True):
                variables[slot] = value
            try:
                outcome = predicate(frame)
            except EvaluationError as failure:
                error = failure
                continue
            if outcome is True:
                frame.cost += 2
                count += 1
            elif outcome is not False:
                error = no_such_overload()
            if frame.cost > frame.cost_limit:
                raise Cancelled
        frame.cost += 2
        if error is not None:
            raise error
        return count == 1

    return evaluate_exists_one


def build_list_comprehension(
    items: Step, slots: tuple[int, ...], predicate: Step | None, element: Step
) -> Step:
    # The cost of reading the accumulator, creating a one-element list and concatenating.
    cost = 1 + limits.LIST_CREATE_BASE_COST + 1

    def evaluate_list_comprehension(frame: Frame) -> list[Any]:
        error: EvaluationError | None = None
        result: list[Any] = []
        variables = frame.locals
        for values in items(frame):
            for slot, value in zip(slots, values, strict=True):
                variables[slot] = value
            if predicate is not None:
                try:
                    outcome = predicate(frame)
                except EvaluationError as failure:
                    error = failure
                    continue
                if outcome is not True:
                    if outcome is not False:
                        error = no_such_overload()
                    continue
            frame.cost += cost
            try:
                result.append(element(frame))
            except EvaluationError as failure:
                error = error or failure
            if frame.cost > frame.cost_limit:
                raise Cancelled
        frame.cost += 1
        if error is not None:
            raise error
        return result

    return evaluate_list_comprehension


def build_map_comprehension(
    items: Step, slots: tuple[int, ...], predicate: Step | None, entry: list[Step]
) -> Step:
    def evaluate_map_comprehension(frame: Frame) -> dict[Any, Any]:
        error: EvaluationError | None = None
        result: dict[Any, Any] = {}
        variables = frame.locals
        for values in items(frame):
            for slot, value in zip(slots, values, strict=True):
                variables[slot] = value
            try:
                if predicate is not None:
                    outcome = predicate(frame)
                    if outcome is not True:
                        if outcome is not False:
                            raise no_such_overload()
                        continue
                frame.cost += 2
                parts = [step(frame) for step in entry]
                new_entries = {parts[0]: parts[1]} if len(parts) == 2 else parts[0]
                for key, value in new_entries.items():
                    if key in result:
                        raise EvaluationError(
                            f"insert failed: key {operators.format_value(key)} already exists"
                        )
                    result[key] = value
            except EvaluationError as failure:
                error = error or failure
            if frame.cost > frame.cost_limit:
                raise Cancelled
        frame.cost += 1
        if error is not None:
            raise error
        return result

    return evaluate_map_comprehension
