"""Evaluates a policy's CEL expressions for one request.

Only this module of the package imports the CEL engine, and it is loaded when a policy first matches.
Evaluation is synchronous: authorization checks are resolved between runs (`authz.run_with_authz_checks`), so
`run` functions can be called repeatedly and must be stateless.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/validating/validator.go, policy/mutating/patch,
pkg/admission/plugin/cel (condition.go, composition.go).
"""

import math
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.matching import MatchedResource
from control_plane.apiserver.admission.policy import definition
from control_plane.apiserver.admission.policy.definition import Policy
from control_plane.apiserver.authorization.interface import AuthorizationAttributes, Authorizer
from control_plane.apiserver.request import UserInfo
from control_plane.lib.cel import admission, errors, functions, limits, values
from control_plane.lib.cel.environment import Budget, Program
from control_plane.lib.cel.library import authz, jsonpatch

_OUT_OF_BUDGET: Final = str(errors.BudgetExceeded())
type Compiled = Program | errors.CompileError


class EvaluationFailed(Exception):
    """An expression could not be evaluated."""


class Decision(msgspec.Struct, frozen=True):
    """The result of one validation. ``error`` means that the failure policy decided it."""

    deny: bool
    message: str = ""
    reason: str = ""
    error: bool = False
    seconds: float = 0.0

    @property
    def error_type(self) -> str:
        return error_type(self.message) if self.error else "no_error"


class AuditAnnotationResult(msgspec.Struct, frozen=True):
    """The result of one audit annotation. An ``error`` denies the request."""

    key: str
    value: str = ""
    error: str = ""


class MatchResult(msgspec.Struct, frozen=True):
    """The result of a policy's match conditions.

    ``failure`` describes an exceeded cost budget, or the errors of a policy that fails closed. ``excluded``
    means that a condition was false.
    """

    fulfilled: bool
    errors: int = 0
    failure: str = ""
    excluded: bool = False


class Result(msgspec.Struct, frozen=True):
    """The complete result of a validating policy."""

    decisions: tuple[Decision, ...] = ()
    annotations: tuple[AuditAnnotationResult, ...] = ()
    matching: MatchResult = MatchResult(True)


class Patch(msgspec.Struct, frozen=True):
    """The result of a mutation: JSON patch operations or an apply configuration."""

    operations: list[Any] | None = None
    configuration: Object | None = None


class Inputs(msgspec.Struct, frozen=True):
    """The variables for a policy's expressions. ``request`` omits the objects."""

    obj: Object | None
    old: Object | None
    request: Object
    params: Object | None
    namespace: Object | None
    matched: MatchedResource
    attributes: AdmissionAttributes


def error_type(message: str) -> str:
    """Returns the metric label for an error message."""
    if message.startswith("compilation error"):
        return "compile_error"
    if message.startswith("validation failed due to running out of cost budget"):
        return "out_of_budget"
    return "invalid_error"


class Evaluator:
    """A policy with its expressions compiled."""

    def __init__(self, policy: Policy, environments: admission.Environments | None = None) -> None:
        self.policy = policy
        is_mutation = bool(policy.mutations)
        has_params = policy.param_kind is not None
        compiler = (
            admission.Compiler(environments)
            if environments is not None
            else admission.create_compiler(params=has_params, mutation=is_mutation)
        )
        condition_compiler = admission.Compiler(
            lambda authorizer: admission.build_admission_environment(has_params, authorizer, is_mutation)
        )
        compile_expression = compiler.compile
        self.match_conditions = [
            (
                condition,
                _compile_or_error(
                    partial(condition_compiler.compile, condition.expression, admission.CONDITION)
                ),
            )
            for condition in policy.conditions
        ]
        self.variables = [
            (
                variable.name,
                _compile_or_error(partial(compiler.declare_variable, variable.name, variable.expression)),
            )
            for variable in policy.variables
        ]
        self.validations = [
            (
                validation,
                _compile_or_error(partial(compile_expression, validation.expression, admission.CONDITION)),
                _compile_or_error(
                    partial(
                        compile_expression, validation.message_expression, admission.MESSAGE, authorizer=False
                    )
                )
                if validation.message_expression.strip()
                else None,
            )
            for validation in policy.validations
        ]
        self.audit_annotations = [
            (
                annotation,
                _compile_or_error(
                    partial(compile_expression, annotation.expression.strip(), admission.ANNOTATION)
                ),
            )
            for annotation in policy.annotations
        ]
        self.mutations = [
            (
                mutation,
                _compile_or_error(
                    partial(compile_expression, mutation.expression, _RESULT_TYPES.get(mutation.patch_type))
                ),
            )
            for mutation in policy.mutations
        ]

    def matches(self, inputs: Inputs, check_cache: authz.CheckCache) -> MatchResult:
        """Whether all match conditions are true."""
        if not self.match_conditions:
            return MatchResult(True)
        cel_budget = Budget(limits.RUNTIME_CEL_COST_BUDGET_MATCH_CONDITIONS)
        bindings = self._build_cel_bindings(inputs, check_cache)
        bindings["namespaceObject"] = None
        problems: list[str] = []
        for condition, program in self.match_conditions:
            try:
                value = _evaluate(condition.expression, program, bindings, cel_budget)
            except errors.BudgetExceeded as error:
                return MatchResult(False, len(problems), str(error))
            except EvaluationFailed as error:
                problems.append(str(error))
                continue
            if value is False:
                return MatchResult(False, len(problems), excluded=True)
        if not problems:
            return MatchResult(True)
        if self.policy.fail_open:
            return MatchResult(False, len(problems))
        failure = problems[0] if len(problems) == 1 else "[" + ", ".join(problems) + "]"
        return MatchResult(False, len(problems), failure)

    def validate(self, inputs: Inputs, check_cache: authz.CheckCache) -> Result:
        """Evaluates the match conditions, validations and audit annotations."""
        fail_closed = not self.policy.fail_open
        match_result = self.matches(inputs, check_cache)
        if match_result.failure:
            return Result((Decision(fail_closed, match_result.failure, error=True),), (), match_result)
        if not match_result.fulfilled:
            return Result((), (), match_result)
        cel_budget = _CurrentBudget(limits.RUNTIME_CEL_COST_BUDGET)
        bindings = self._build_cel_bindings(inputs, check_cache, cel_budget)
        decisions = []
        try:
            for validation, program, message in self.validations:
                start_time = time.perf_counter()
                decision = self._evaluate_validation(validation, program, message, bindings, cel_budget)
                seconds = time.perf_counter() - start_time
                decisions.append(msgspec.structs.replace(decision, seconds=seconds))
        except errors.BudgetExceeded:
            return Result((Decision(fail_closed, _OUT_OF_BUDGET, error=True),))
        annotation_results: list[AuditAnnotationResult] = []
        cel_budget.cost_budget = Budget(limits.RUNTIME_CEL_COST_BUDGET)
        try:
            for annotation, program in self.audit_annotations:
                annotation_results += self._evaluate_audit_annotation(
                    annotation, program, bindings, cel_budget
                )
        except errors.BudgetExceeded:
            return Result((Decision(fail_closed, _OUT_OF_BUDGET, error=True),))
        return Result(tuple(decisions), tuple(annotation_results), match_result)

    def _evaluate_validation(
        self,
        validation: definition.Validation,
        program: Compiled,
        message: Compiled | None,
        bindings: dict[str, Any],
        cel_budget: _CurrentBudget,
    ) -> Decision:
        try:
            value = _evaluate(validation.expression, program, bindings, cel_budget.cost_budget)
        except EvaluationFailed as error:
            return Decision(not self.policy.fail_open, str(error), error=True)
        if value is True:
            return Decision(False)
        text = ""
        if isinstance(message, Program):
            try:
                text = _sanitize_message(message.evaluate(bindings, cel_budget.cost_budget))
            except errors.EvaluationError:
                # Fall back to the static message or the expression text.
                text = ""
            except errors.BudgetExceeded as error:
                failure_message = f"failed messageExpression: {error}"
                return Decision(not self.policy.fail_open, failure_message, error=True)
        text = text or validation.message.strip() or f"failed expression: {validation.expression.strip()}"
        return Decision(True, text, validation.reason or "Invalid")

    def _evaluate_audit_annotation(
        self,
        annotation: definition.Annotation,
        program: Compiled,
        bindings: dict[str, Any],
        cel_budget: _CurrentBudget,
    ) -> Iterable[AuditAnnotationResult]:
        try:
            value = _evaluate(annotation.expression, program, bindings, cel_budget.cost_budget)
        except EvaluationFailed as error:
            return () if self.policy.fail_open else (AuditAnnotationResult(annotation.key, error=str(error)),)
        if value is None or (isinstance(value, str) and not value.strip()):
            return ()
        if isinstance(value, str):
            return (AuditAnnotationResult(annotation.key, value.strip()),)
        type_name = _type_name(value)
        text = (
            f"valueExpression '{annotation.expression}' resulted in unsupported return type: {type_name}. "
            "Return type must be either string or null."
        )
        return (AuditAnnotationResult(annotation.key, error=text),)

    def mutate(self, index: int, inputs: Inputs, check_cache: authz.CheckCache) -> Patch:
        """Evaluates one mutation and returns its patch.

        Raises: EvaluationFailed.
        """
        mutation, program = self.mutations[index]
        cel_budget = _CurrentBudget(limits.RUNTIME_CEL_COST_BUDGET)
        bindings = self._build_cel_bindings(inputs, check_cache, cel_budget)
        if isinstance(program, errors.CompileError):
            raise EvaluationFailed(str(program))
        try:
            value = _evaluate(mutation.expression, program, bindings, cel_budget.cost_budget)
        except errors.BudgetExceeded as error:
            raise EvaluationFailed(str(error)) from error
        if mutation.patch_type == "JSONPatch":
            return Patch(operations=[_to_patch_operation(item) for item in value])
        problem = jsonpatch.check_object_type_names(value)
        if problem is not None:
            raise EvaluationFailed(f"type mismatch: {problem}")
        return Patch(configuration=_cel_to_json(value))

    def _build_cel_bindings(
        self, inputs: Inputs, check_cache: authz.CheckCache, cel_budget: _CurrentBudget | None = None
    ) -> dict[str, Any]:
        authorizer = authz.Authorizer(check_cache.get_result)
        attributes = inputs.attributes
        bindings: dict[str, Any] = {
            "object": inputs.obj,
            "oldObject": inputs.old,
            "request": inputs.request,
            "params": inputs.params,
            "namespaceObject": definition.namespace_object(inputs.namespace),
            admission.AUTHORIZER: authorizer,
            admission.REQUEST_RESOURCE: values.Lazy(
                lambda: authorizer.request_resource(
                    authz.Check(
                        "",
                        group=attributes.group,
                        resource=attributes.resource,
                        subresource=attributes.subresource,
                        namespace=attributes.namespace,
                        name=attributes.name,
                    )
                )
            ),
        }
        if cel_budget is not None and self.variables:
            bindings["variables"] = {
                name: values.Lazy(_lazy_variable(name, program, bindings, cel_budget))
                for name, program in self.variables
            }
        return bindings


_RESULT_TYPES: Final = {
    "JSONPatch": admission.JSON_PATCH,
    "ApplyConfiguration": admission.APPLY_CONFIGURATION,
}


class _CurrentBudget:
    """The current cost budget. A variable is charged to the first expression that reads it."""

    __slots__ = ("cost_budget",)

    def __init__(self, limit: int) -> None:
        self.cost_budget = Budget(limit)


def _compile_or_error(compile_expression: Callable[[], Program]) -> Compiled:
    try:
        return compile_expression()
    except errors.CompileError as error:
        return error


def _evaluate(expression: str, program: Compiled, bindings: dict[str, Any], cel_budget: Budget) -> Any:
    """Evaluates one expression within the cost budget.

    Raises: EvaluationFailed, BudgetExceeded.
    """
    if isinstance(program, errors.CompileError):
        raise EvaluationFailed(f"compilation error: {program}")
    try:
        return program.evaluate(bindings, cel_budget)
    except errors.EvaluationError as error:
        raise EvaluationFailed(f"expression '{expression}' resulted in error: {error}") from error


def _lazy_variable(
    name: str, program: Compiled, bindings: dict[str, Any], cel_budget: _CurrentBudget
) -> Callable[[], Any]:
    def evaluate_variable() -> Any:
        if isinstance(program, errors.CompileError):
            raise errors.EvaluationError(f'composited variable "{name}" fails to compile: {program}')
        try:
            return program.evaluate(bindings, cel_budget.cost_budget)
        except errors.EvaluationError as error:
            raise errors.EvaluationError(
                f'composited variable "{name}" fails to evaluate: {error}'
            ) from error

    return evaluate_variable


def _sanitize_message(value: Any) -> str:
    """Returns the message, or an empty string if it is too long or has several lines."""
    text = value.strip() if isinstance(value, str) else ""
    if len(text.encode("utf-8", "replace")) > limits.MAX_EVALUATED_MESSAGE_EXPRESSION_SIZE_BYTES:
        return ""
    return "" if "\n" in text else text


def _type_name(value: Any) -> str:
    return functions.type_of(value).runtime_name


def _to_patch_operation(item: dict[str, Any]) -> Object:
    operation: Object = {"op": item.get("op") or "", "path": item.get("path") or ""}
    if item.get("from"):
        operation["from"] = item["from"]
    if "value" in item:
        value = item["value"]
        if isinstance(value, values.ObjectValue):
            problem = jsonpatch.check_object_type_names(value)
            if problem is not None:
                raise EvaluationFailed(f"type mismatch: {problem}")
        operation["value"] = _cel_to_json(value)
    return operation


def _cel_to_json(value: Any) -> Any:
    """Converts a CEL value to JSON.

    Raises: EvaluationFailed for a type that JSON cannot represent.
    """
    type_error = _non_json_type(value)
    if type_error:
        raise EvaluationFailed(
            f"JSONPath valueExpression evaluated to a type that could not marshal to JSON: {type_error}"
        )
    return values.to_json(value)


def _non_json_type(value: Any) -> str:
    if isinstance(value, values.Opaque):
        return f"unsupported type conversion from '{_type_name(value)}'"
    if isinstance(value, float) and not math.isfinite(value):
        return f"{values.format_double(value)} is not a number of JSON"
    children = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return next(filter(None, map(_non_json_type, children)), "")


def make_cel_authorizer(authorizer: Authorizer, user: UserInfo) -> Callable[[authz.Check], Any]:
    """Returns a function that resolves CEL authorization checks for the user or a service account."""

    async def authorize(check: authz.Check) -> authz.CheckResult:
        check_user = user
        if check.service_account is not None:
            namespace, name = check.service_account
            check_user = UserInfo(
                f"system:serviceaccount:{namespace}:{name}",
                groups=(
                    "system:serviceaccounts",
                    f"system:serviceaccounts:{namespace}",
                    "system:authenticated",
                ),
            )
        if check.path:
            attributes = AuthorizationAttributes(
                user=check_user, verb=check.verb, is_resource_request=False, path=check.path
            )
        else:
            attributes = AuthorizationAttributes(
                user=check_user,
                verb=check.verb,
                is_resource_request=True,
                group=check.group,
                version="*",
                namespace=check.namespace,
                resource=check.resource,
                subresource=check.subresource,
                name=check.name,
                field_selector=check.field_selector,
                label_selector=check.label_selector,
            )
        decision = await authorizer.authorize(attributes)
        return authz.CheckResult(decision.allowed, decision.reason, decision.error)

    return authorize
