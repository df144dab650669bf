"""Compiles the CEL rules of a CRD when it is written, and checks their estimated cost.

Source: kubernetes/apiextensions-apiserver pkg/apis/apiextensions/validation (validation.go,
cel_validation.go).
"""

from collections.abc import Iterable

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import cel_rules, internal_form, schemas
from control_plane.lib.cel import limits, types
from control_plane.lib.cel import schemas as cel_schemas

#: The number of most expensive rules to report when the total exceeds the limit.
_MAX_REPORTED_RULES = 4


class RuleCostValidator:
    """Sums the rule costs of a schema. ``ignore`` waives the per-rule limit for a stored schema."""

    def __init__(self, *, ignore: bool) -> None:
        self._ignore_rule_limit = ignore
        self._total_cost = 0
        self._costliest_rules: list[tuple[int, str]] = []

    def check(
        self, schema: Object, path: str, is_root: bool, cardinality: int | None, uncorrelated: str
    ) -> Iterable[FieldError]:
        """Compiles the rules at ``path`` and yields their errors."""
        type_ = cel_schemas.from_schema(schema, is_resource_root=is_root)
        if type_ is None:
            yield errors.FieldError(
                "InternalError",
                path,
                "Internal error: internal error: failed to construct type information for "
                "x-kubernetes-validations rules: unable to convert structural schema to CEL declarations",
            )
            return
        max_cardinality = (
            cardinality if cardinality is not None else limits.MAX_REQUEST_SIZE_BYTES // (type_.min_size + 1)
        )
        for index, rule in enumerate(schema[schemas.VALIDATIONS]):
            yield from self._validate_rule(rule, type_, f"{path}[{index}]", max_cardinality, uncorrelated)

    def _validate_rule(
        self, rule: Object, type_: types.Type, path: str, max_cardinality: int, uncorrelatable_path: str
    ) -> Iterable[FieldError]:
        compiled_rule = cel_rules.compile_rule(rule, type_)
        if compiled_rule.program is not None:
            cost = min(compiled_rule.program.cost_estimate.max * max_cardinality, limits.MAX_UINT64)
            yield from self._record_cost(f"{path}.rule", "estimated rule cost", cost)
        if compiled_rule.error:
            yield internal_form.invalid_error(
                f"{path}.rule", internal_form.format_rule(rule), compiled_rule.error
            )
        if compiled_rule.message_error:
            expression_path = f"{path}.messageExpression"
            yield internal_form.invalid_error(
                expression_path, internal_form.format_rule(rule), compiled_rule.message_error
            )
        elif compiled_rule.message is not None:
            cost = compiled_rule.message.cost_estimate.max
            yield from self._record_cost(
                f"{path}.messageExpression", "estimated messageExpression cost", cost
            )
        if compiled_rule.program is not None and compiled_rule.program.uses_variable("oldSelf"):
            if uncorrelatable_path:
                text = (
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within "
                    f"{uncorrelatable_path}"
                )
                yield errors.field_invalid(f"{path}.rule", rule["rule"], text)
        elif rule.get("optionalOldSelf") is not None:
            text = "may not be set if oldSelf is not used in rule"
            yield errors.field_invalid(f"{path}.optionalOldSelf", rule["optionalOldSelf"], text)

    def _record_cost(self, path: str, name: str, cost: int) -> Iterable[FieldError]:
        if not self._ignore_rule_limit and cost > limits.STATIC_ESTIMATED_COST_LIMIT:
            text = _cost_limit_message(name, cost, limits.STATIC_ESTIMATED_COST_LIMIT)
            yield errors.field_forbidden(path, text)
        self._total_cost = min(self._total_cost + cost, limits.MAX_UINT64)
        if cost >= limits.STATIC_ESTIMATED_CRD_COST_LIMIT // 100:
            self._costliest_rules = sorted(
                [*self._costliest_rules, (cost, path)], key=lambda entry: -entry[0]
            )[:_MAX_REPORTED_RULES]

    def validate_total_cost(self, path: str) -> Iterable[FieldError]:
        """Yields errors if the schema at ``path`` exceeds the total cost limit."""
        if self._total_cost <= limits.STATIC_ESTIMATED_CRD_COST_LIMIT:
            return
        for _, rule_path in self._costliest_rules:
            text = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema"
            yield errors.field_forbidden(rule_path, text)
        name = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema"
        yield errors.field_forbidden(
            path, _cost_limit_message(name, self._total_cost, limits.STATIC_ESTIMATED_CRD_COST_LIMIT)
        )


def _cost_limit_message(name: str, cost: int, limit: int) -> str:
    cost_ratio = cost / limit
    factor = (
        "more than 100x"
        if cost_ratio > 100
        else f"{cost_ratio:f}x"
        if cost_ratio < 1.5
        else f"{cost_ratio:.1f}x"
    )
    return (
        f"{name} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, "
        "maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
