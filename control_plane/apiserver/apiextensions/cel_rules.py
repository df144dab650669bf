"""Compiles and evaluates the CEL rules in ``x-kubernetes-validations``.

Rules that use ``oldSelf`` only run where an old value can be correlated: by key in map lists, and never in
other lists. Failures on unchanged values are tolerated (ratcheting). ``rule_cache`` says when rules need not
be evaluated again.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/cel (compilation.go, validation.go); KEP-2876,
KEP-4008.
"""

import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

import msgspec

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import fieldpaths, rule_cache, schemas, value_validation
from control_plane.apiserver.apiextensions.evaluation import TooExpensiveError, ratcheted_warnings
from control_plane.lib.cel import errors as cel_errors
from control_plane.lib.cel import limits, types
from control_plane.lib.cel import schemas as cel_schemas
from control_plane.lib.cel import values as cel_values
from control_plane.lib.cel.environment import Environment, Program

OUT_OF_BUDGET = "validation failed due to running out of cost budget, no further validation rules will be run"
_CALL_COST_EXCEEDED = "no further validation rules will be run due to call cost exceeds limit for"
_EMPTY_RULE = "rule is not specified"
_OMITTED_VALUE_TYPES = ("object", "array")
#: The cost that may be evaluated on the event loop, which takes a few milliseconds.
_INLINE_COST_LIMIT = 20_000
#: What starting a rule counts against that limit. The rule `true` has no cost, but it takes time.
_INLINE_COST_PER_RULE = 4
#: Each cached level encodes all that is below it once more.
_MAX_CACHED_DEPTH = 8


#: Whether the nearest correlated ancestor is unchanged. Only called when a rule fails.
type _UnchangedCheck = Callable[[], bool]


def _never_unchanged() -> bool:
    return False


class _CostBudgetExhausted(Exception):
    """The cost budget is exhausted, so evaluation ends with the errors found so far."""


class CompiledRule(NamedTuple):
    """A compiled rule or its compilation error. An empty rule is an error."""

    rule: Object
    program: Program | None
    error: str
    message: Program | None
    message_error: str
    uses_old: bool


def compile_rule(rule: Object, type_: types.Type) -> CompiledRule:
    text = (rule.get("rule") or "").strip()
    if not text:
        return CompiledRule(rule, None, _EMPTY_RULE, None, "", False)
    old_self_type = types.optional_of(type_) if rule.get("optionalOldSelf") else type_
    environment = Environment.kubernetes_base_environment().extend(
        {"self": type_, "oldSelf": old_self_type}, sized_by=type_
    )
    try:
        program = environment.compile(rule["rule"], result=types.BOOL, from_json=False)
    except cel_errors.CompileError as error:
        detail = "cel expression must evaluate to a bool" if error.error_category == "result" else str(error)
        return CompiledRule(rule, None, detail, None, "", False)
    message, problem = None, ""
    if (rule.get("messageExpression") or "").strip():
        try:
            message = environment.compile(rule["messageExpression"], result=types.STRING, from_json=False)
        except cel_errors.CompileError as error:
            if error.error_category == "result":
                problem = "messageExpression must evaluate to a string"
            else:
                problem = f"messageExpression compilation failed: {error.detail}"
    return CompiledRule(rule, program, "", message, problem, program.uses_variable("oldSelf"))


def compile_root_rules(schema: Object) -> RuleSet:
    return RuleSet(_Node(schema, is_root=True))


def compile_nested_rules(schema: Object) -> RuleSet:
    """Compiles the rules for a nested value, such as a default."""
    return RuleSet(_Node(schema, is_root=bool(schema.get(schemas.EMBEDDED))))


class RuleSet:
    """All rules of a schema."""

    def __init__(self, node: _Node) -> None:
        self._root_node = node
        node.cache_descendants()

    def validate(
        self, new: Any, old: Any, path: str = "", *, quick: bool = False, ratchet: bool = True
    ) -> list[FieldError]:
        """Evaluates the rules. ``old`` is None on creation.

        Raises: TooExpensiveError if ``quick`` is set and evaluation would block the event loop.
        """
        metadata = new.get("metadata") if isinstance(new, dict) else None
        evaluation = _Evaluation(metadata.get("namespace") if isinstance(metadata, dict) else None, quick)
        correlated = old if ratchet and old is not None else value_validation.MISSING
        with contextlib.suppress(_CostBudgetExhausted):
            self._root_node.validate(evaluation, new, old, path, correlated, _never_unchanged)
        return evaluation.field_errors


class _Evaluation:
    """The remaining cost budget and the errors of one evaluation."""

    def __init__(self, namespace: Any, inline: bool) -> None:
        self.namespace = namespace
        self.remaining_budget = limits.RUNTIME_CEL_COST_BUDGET
        self.on_event_loop = inline
        #: Only the rules that really run count against this.
        self.remaining_inline_cost = _INLINE_COST_LIMIT
        self.field_errors: list[FieldError] = []
        self.ratcheted_count = 0

    def run_program(
        self, program: Program, bindings: Mapping[str, Any]
    ) -> tuple[Any, cel_errors.EvaluationError | None, int]:
        """Returns the value, error and cost. Raises: TooExpensiveError."""
        if not self.on_event_loop:
            return program.run(bindings)
        outcome = program.run(bindings, self.remaining_inline_cost)
        self.remaining_inline_cost -= outcome[2] + _INLINE_COST_PER_RULE
        if self.remaining_inline_cost <= 0 or isinstance(outcome[1], cel_errors.CostLimitExceeded):
            raise TooExpensiveError
        return outcome


def _has_rules(schema: Object) -> bool:
    return bool(schema.get(schemas.VALIDATIONS))


def _mentions_old_self(schema: Object) -> bool:
    """Whether a rule of this node may be a transition rule. This does not need the rules to be compiled."""
    return any("oldSelf" in (rule.get("rule") or "") for rule in schema.get(schemas.VALIDATIONS) or ())


class _Node:
    """The rules of a schema node and its children, compiled on first use."""

    def __init__(self, schema: Object, *, is_root: bool) -> None:
        self.schema = schema
        self.is_root = is_root
        self.schema_type: str = schema.get("type") or ""
        self._rules: list[CompiledRule] | None = None
        self._to_cel_value: cel_schemas.Converter | None = None
        self.property_nodes = {
            name: _Node(field, is_root=bool(field.get(schemas.EMBEDDED)))
            for name, field in schemas.properties(schema).items()
            if schemas.has_match_outside_junctors(field, _has_rules)
        }
        value, item = schemas.additional_properties(schema), schemas.items(schema)
        self.map_value_node = _child_node(value)
        self.item_node = _child_node(item)
        self.list_map_keys: tuple[str, ...] = ()
        if schema.get(schemas.LIST_TYPE) == "map":
            self.list_map_keys = tuple(schema.get(schemas.LIST_MAP_KEYS) or ())
        self._has_rules = _has_rules(schema)
        self._reads_old_self = _mentions_old_self(schema)
        self._member_nodes = [node for node in (self.map_value_node, self.item_node) if node is not None]
        children = (*self.property_nodes.values(), *self._member_nodes)
        #: These two include the descendants.
        self.has_transition_rules: bool = self._reads_old_self or any(
            child.has_transition_rules for child in children
        )
        self.rule_count: int = len(schema.get(schemas.VALIDATIONS) or ()) + sum(
            child.rule_count for child in children
        )
        self._passed_values: rule_cache.PassedValues | None = None

    def cache_descendants(self, depth: int = 1, *, is_top_level: bool = True) -> None:
        """Chooses the nodes whose outcome is cached. It must not depend on the old value."""
        if depth > _MAX_CACHED_DEPTH:
            return
        for child in (*self.property_nodes.values(), *self._member_nodes):
            is_top_level_child = is_top_level and child not in self._member_nodes
            # A lookup takes about as long as one simple rule.
            saves_time = is_top_level_child or (child._has_rules and child.rule_count > 1)
            if saves_time and not child.has_transition_rules:
                child._passed_values = rule_cache.PassedValues(is_top_level=is_top_level_child)
            child.cache_descendants(depth + 1, is_top_level=is_top_level_child and child.has_transition_rules)

    def _compiled_rules(self) -> list[CompiledRule]:
        if self._rules is None:
            compiled_rules: list[CompiledRule] = []
            type_ = cel_schemas.from_schema(self.schema, is_resource_root=self.is_root)
            if type_ is not None:
                compiled_rules = [compile_rule(rule, type_) for rule in self.schema[schemas.VALIDATIONS]]
                self._to_cel_value = cel_schemas.json_converter(type_)
            # Set last, because other threads use the rules and the converter as soon as this is set.
            self._rules = compiled_rules
        return self._rules

    def validate(
        self, run: _Evaluation, new: Any, old: Any, path: str, correlated: Any, ancestors: _UnchangedCheck
    ) -> None:
        """Evaluates the rules of this node and its children.

        ``old`` is for transition rules and ``correlated`` for ratcheting. Without a previous value,
        ``ancestors`` decides.
        """
        if new is None:
            return
        passed_values = self._passed_values
        if passed_values is None:
            self._validate_uncached(run, new, old, path, correlated, ancestors)
            return
        key, budget = passed_values.key(run.namespace, new), run.remaining_budget
        cost = passed_values.costs.get(key)
        # If the budget runs out here, the error has to name the place.
        if cost is not None and cost < budget:
            run.remaining_budget -= cost
            return
        failure_count = len(run.field_errors) + run.ratcheted_count
        self._validate_uncached(run, new, old, path, correlated, ancestors)
        if len(run.field_errors) + run.ratcheted_count == failure_count:
            passed_values.costs.store(key, budget - run.remaining_budget)

    def _validate_uncached(
        self, run: _Evaluation, new: Any, old: Any, path: str, correlated: Any, ancestors: _UnchangedCheck
    ) -> None:
        if self._has_rules:
            self._evaluate_rules(run, new, old, path, correlated, ancestors)
        if isinstance(new, dict):
            if self.property_nodes or self.map_value_node is not None:
                self._validate_map(run, new, old, path, correlated, ancestors)
        elif isinstance(new, list) and self.item_node is not None:
            old_items = value_validation.correlate_old_items(new, old, self.list_map_keys)
            ancestor_check = (
                ancestors
                if correlated is value_validation.MISSING
                else partial(schemas.is_same_value, self.schema, new, correlated)
            )
            for index, child in enumerate(new):
                old_item = value_validation.MISSING if old_items is None else old_items[index]
                self.item_node.validate(
                    run,
                    child,
                    None if old_item is value_validation.MISSING else old_item,
                    f"{path}[{index}]",
                    old_item if correlated is not value_validation.MISSING else value_validation.MISSING,
                    ancestor_check,
                )

    def _validate_map(
        self,
        evaluation: _Evaluation,
        new: Object,
        old: Any,
        path: str,
        correlated_old: Any,
        ancestors: _UnchangedCheck,
    ) -> None:
        old_map: Mapping[str, Any] = old if isinstance(old, dict) else {}
        ancestor_check: _UnchangedCheck | None = (
            ancestors if correlated_old is value_validation.MISSING else None
        )
        for name, child in new.items():
            node = self.property_nodes.get(name)
            if node is not None:
                field_path = f"{path}.{name}" if path else name
            elif self.map_value_node is not None:
                node, field_path = self.map_value_node, f"{path}[{name}]"
            else:
                continue
            if ancestor_check is None:
                ancestor_check = partial(schemas.is_same_value, self.schema, new, correlated_old)
            has_old_value = isinstance(correlated_old, dict) and name in correlated_old
            node.validate(
                evaluation,
                child,
                old_map.get(name),
                field_path,
                correlated_old[name] if has_old_value else value_validation.MISSING,
                ancestor_check,
            )

    def _evaluate_rules(
        self,
        evaluation: _Evaluation,
        new: Any,
        old: Any,
        path: str,
        correlated_old: Any,
        ancestors: _UnchangedCheck,
    ) -> None:
        if evaluation.remaining_budget <= 0:
            evaluation.field_errors.append(self._invalid_error(path, OUT_OF_BUDGET))
            raise _CostBudgetExhausted
        compiled_rules = self._compiled_rules()
        convert = self._to_cel_value
        cel_value = new if convert is None else convert(new)
        old_self = old if old is None or convert is None or not self._reads_old_self else convert(old)
        # A message can read the old value only if one of the node's rules does.
        has_old = old is not None and self._reads_old_self
        node_bindings = {"self": cel_value, "oldSelf": old_self} if has_old else {"self": cel_value}
        stored = (new, correlated_old, ancestors)
        for rule in compiled_rules:
            if rule.error == _EMPTY_RULE:  # The CRD's validation reports it.
                continue
            if rule.error:
                evaluation.field_errors.append(self._invalid_error(path, f"rule compile error: {rule.error}"))
                continue
            assert rule.program is not None
            optional_old_self = bool(rule.rule.get("optionalOldSelf"))
            if rule.uses_old and old is None and not optional_old_self:
                continue
            bindings = node_bindings
            if optional_old_self:
                optional_value = cel_values.NONE if old is None else cel_values.Optional(True, old_self)
                bindings = {"self": cel_value, "oldSelf": optional_value}
            if self._evaluate_rule(evaluation, rule, bindings, path, stored):
                continue
            failure = self._rule_failure_error(evaluation, rule, bindings, new, path)
            if rule.uses_old or not _is_ratcheted(self.schema, new, correlated_old, ancestors):
                evaluation.field_errors.append(failure)
            else:
                evaluation.ratcheted_count += 1
                warnings = ratcheted_warnings.get()
                if warnings is not None:
                    warnings.append(str(failure))

    def _evaluate_rule(
        self,
        evaluation: _Evaluation,
        rule: CompiledRule,
        bindings: Mapping[str, Any],
        path: str,
        stored: tuple[Any, Any, _UnchangedCheck],
    ) -> bool:
        """Returns False if the rule evaluates to false. Evaluation errors are recorded here.

        ``stored`` has the value and what ``_is_ratcheted`` compares it with.
        """
        assert rule.program is not None
        result, error, cost = evaluation.run_program(rule.program, bindings)
        if error is None and cost <= evaluation.remaining_budget:
            evaluation.remaining_budget -= cost
            return result is True
        name = _rule_text(rule.rule)
        if isinstance(error, cel_errors.CostLimitExceeded):
            evaluation.field_errors.append(
                self._invalid_error(path, f"'{error}': {_CALL_COST_EXCEEDED} rule: {name}")
            )
            raise _CostBudgetExhausted
        if cost > evaluation.remaining_budget:
            evaluation.field_errors.append(self._invalid_error(path, OUT_OF_BUDGET))
            raise _CostBudgetExhausted
        evaluation.remaining_budget -= cost
        missing_key = str(error).partition("no such key: ")[2]
        if missing_key and _has_null_field(stored[0], missing_key) and _is_ratcheted(self.schema, *stored):
            return True  # Earlier releases let rules read a null field, and stored the object.
        if str(error).startswith("no such overload"):
            detail = (
                f"'{error}': call arguments did not match a supported operator, function or macro "
                f"signature for rule: {name}"
            )
        else:
            detail = f"{error} evaluating rule: {name}"
        evaluation.field_errors.append(self._invalid_error(path, detail))
        return True

    def _invalid_error(self, path: str, detail: str) -> FieldError:
        return errors.field_invalid(path or "<nil>", self.schema_type, detail)

    def _rule_failure_error(
        self, evaluation: _Evaluation, rule: CompiledRule, bindings: Mapping[str, Any], new: Any, path: str
    ) -> FieldError:
        detail = self._failure_message(evaluation, rule, bindings, path)
        field_path = path
        if rule.rule.get("fieldPath"):
            try:
                relative_path, _ = fieldpaths.resolve_field_path(rule.rule["fieldPath"], self.schema)
                field_path = (path + relative_path).removeprefix(".")
            except fieldpaths.BadFieldPath:
                field_path = path
        field_path = field_path or "<nil>"
        match rule.rule.get("reason"):
            case "FieldValueForbidden":
                return errors.field_forbidden(field_path, detail)
            case "FieldValueRequired":
                return errors.field_required(field_path, detail)
            case "FieldValueDuplicate":
                if self.schema_type in _OMITTED_VALUE_TYPES:
                    return FieldError("FieldValueDuplicate", field_path, "Duplicate value")
                return errors.field_duplicate(field_path, new)
        if self.schema_type in _OMITTED_VALUE_TYPES:
            return FieldError("FieldValueInvalid", field_path, f"Invalid value: {detail}")
        return errors.field_invalid(field_path, new, detail)

    def _failure_message(
        self, evaluation: _Evaluation, rule: CompiledRule, bindings: Mapping[str, Any], path: str
    ) -> str:
        if rule.message is not None:
            text, error, cost = evaluation.run_program(rule.message, bindings)
            source = msgspec.json.encode(rule.rule["messageExpression"]).decode()
            if isinstance(error, cel_errors.CostLimitExceeded):
                evaluation.field_errors.append(
                    self._invalid_error(path, f"{_CALL_COST_EXCEEDED} messageExpression: {source}")
                )
                raise _CostBudgetExhausted
            if cost > evaluation.remaining_budget:
                detail = (
                    "messageExpression evaluation failed due to running out of cost budget, no further "
                    "validation rules will be run"
                )
                evaluation.field_errors.append(self._invalid_error(path, detail))
                raise _CostBudgetExhausted
            evaluation.remaining_budget -= cost
            if error is None and isinstance(text, str):
                text = text.strip()
                within_limit = len(text.encode()) <= limits.MAX_EVALUATED_MESSAGE_EXPRESSION_SIZE_BYTES
                if text and within_limit and "\n" not in text:
                    return text
        if rule.rule.get("message"):
            return str(rule.rule["message"]).strip()
        return f"failed rule: {_rule_text(rule.rule)}"


def _child_node(schema: Object | None) -> _Node | None:
    if schema is None or not schemas.has_match_outside_junctors(schema, _has_rules):
        return None
    return _Node(schema, is_root=bool(schema.get(schemas.EMBEDDED)))


def _is_ratcheted(schema: Object, new: Any, correlated_old: Any, ancestors: _UnchangedCheck) -> bool:
    if correlated_old is not value_validation.MISSING:
        return schemas.is_same_value(schema, new, correlated_old)
    return ancestors()


def _has_null_field(value: Any, name: str) -> bool:
    if isinstance(value, dict):
        return value.get(name, True) is None or any(_has_null_field(child, name) for child in value.values())
    return isinstance(value, list) and any(_has_null_field(item, name) for item in value)


def _rule_text(rule: Object) -> str:
    return str(rule.get("message") or rule.get("rule") or "").strip()
