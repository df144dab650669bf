"""Compiled expressions and their runtime cost budgets.

Source: cel-go cel/program.go, k8s.io/apiserver/pkg/admission/plugin/cel/condition.go (budgets).
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import Any, NamedTuple

from control_plane.lib.cel import errors, limits, planner, steps, types, values

type Converter = Callable[[Any], Any]


class CostEstimate(NamedTuple):
    """The minimum and maximum cost of an evaluation. An unbounded maximum is 2**64-1."""

    min: int
    max: int


class Budget:
    """A cost limit that several evaluations share."""

    __slots__ = ("limit", "remaining")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.remaining = limit


class QuotaExceeded(Exception):
    """Evaluations within `cost_quota` cost more than it allows. They can be repeated without it."""


_quota: ContextVar[Budget | None] = ContextVar("cel_quota", default=None)


@contextlib.contextmanager
def cost_quota(cost: int) -> Iterator[None]:
    """Interrupts evaluations within the block with QuotaExceeded once they cost this much together.

    The API server uses it to try expressions on its event loop, and to move expensive ones to a worker.
    """
    token = _quota.set(Budget(cost))
    try:
        yield
    finally:
        _quota.reset(token)


class Program:
    """A compiled expression, which can be evaluated repeatedly."""

    __slots__ = (
        "_converters",
        "_estimate_cost",
        "_planned_expression",
        "cached_cost",
        "result_type",
        "source",
    )

    def __init__(
        self,
        source: str,
        result_type: types.Type,
        planned: planner.PlannedExpression,
        converters: Mapping[str, Converter],
        estimate: Callable[[], CostEstimate],
    ) -> None:
        self.source = source
        self.result_type = result_type
        self._planned_expression = planned
        self._converters = converters
        self._estimate_cost: Callable[[], CostEstimate] | None = estimate
        self.cached_cost: CostEstimate | None = None

    @property
    def cost_estimate(self) -> CostEstimate:
        """The static estimate, made when first asked for."""
        if estimate_cost := self._estimate_cost:  # Read once, because another thread may clear it.
            self.cached_cost = estimate_cost()
            self._estimate_cost = None
        assert self.cached_cost is not None
        return self.cached_cost

    @property
    def variables(self) -> frozenset[str]:
        return self._planned_expression.variables

    def uses_variable(self, variable: str) -> bool:
        return variable in self._planned_expression.variables

    def evaluate(self, bindings: Mapping[str, Any], budget: Budget | None = None) -> Any:
        """Evaluates the expression. Bindings that it does not use can be omitted.

        Raises: EvaluationError (CostLimitExceeded for the limit of one call), BudgetExceeded.
        """
        result, error, cost = self.run(bindings)
        if budget is not None:
            budget.remaining -= cost
            if budget.remaining < 0:
                raise errors.BudgetExceeded
        if error is not None:
            raise error
        return result

    def run(
        self, bindings: Mapping[str, Any], limit: int = limits.PER_CALL_LIMIT
    ) -> tuple[Any, errors.EvaluationError | None, int]:
        """Evaluates the expression and returns (value, error, cost).

        Raises: QuotaExceeded.
        """
        quota = _quota.get()
        if quota is None:
            return self._evaluate_with_limit(bindings, limit)
        outcome = self._evaluate_with_limit(bindings, min(limit, quota.remaining))
        quota.remaining -= outcome[2]
        if quota.remaining < 0 or isinstance(outcome[1], errors.CostLimitExceeded):
            raise QuotaExceeded
        return outcome

    def _evaluate_with_limit(
        self, bindings: Mapping[str, Any], limit: int
    ) -> tuple[Any, errors.EvaluationError | None, int]:
        if self._converters:
            bindings = self._convert_bindings(bindings)
        frame = steps.Frame(bindings, self._planned_expression.slot_count, limit)
        try:
            value = self._planned_expression.step(frame)
        except errors.EvaluationError as error:
            if frame.cost <= limit:
                return None, error, frame.cost
            return None, errors.CostLimitExceeded(), frame.cost
        except steps.Cancelled:
            return None, errors.CostLimitExceeded(), frame.cost
        except RecursionError:
            text = f"expression recursion limit exceeded: {limits.RECURSION_LIMIT}"
            return None, errors.EvaluationError(text), frame.cost
        if frame.cost > limit:
            return None, errors.CostLimitExceeded(), frame.cost
        return value, None, frame.cost

    def _convert_bindings(self, bindings: Mapping[str, Any]) -> dict[str, Any]:
        converted_bindings = dict(bindings)
        for name, convert in self._converters.items():
            if name in converted_bindings:
                value = converted_bindings[name]
                converted_bindings[name] = convert(value.get() if type(value) is values.Lazy else value)
        return converted_bindings
