"""Evaluates the ``matchConditions`` of admission webhooks.

This module is imported when a webhook first needs it.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/matchconditions/matcher.go, pkg/admission/plugin/cel.
"""

from collections import OrderedDict
from typing import Any

from control_plane.api.meta import Object
from control_plane.apiserver.admission import expressions, matching
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.webhook import review
from control_plane.apiserver.admission.webhook.configuration import Condition, Webhook
from control_plane.apiserver.admission.webhook.invocation import ConditionsFailed
from control_plane.apiserver.admission.webhook.metrics import METRICS
from control_plane.apiserver.authorization.interface import AuthorizationAttributes, Authorizer
from control_plane.apiserver.request import ALL_AUTHENTICATED, UserInfo
from control_plane.lib.cel import admission, errors, limits
from control_plane.lib.cel.environment import Budget, Program
from control_plane.lib.cel.library import authz

_MAX_CACHED_PROGRAMS = 1024


class Conditions:
    """Implements ``invocation.Conditions``."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer
        self._compiled_expressions: OrderedDict[str, Program | errors.CompileError] = OrderedDict()

    async def match(
        self,
        webhook: Webhook,
        attributes: AdmissionAttributes,
        matched: matching.MatchedResource,
        obj: Object | None,
        old: Object | None,
    ) -> bool:
        admission_request = review.build_request("", attributes, matched, None, None)
        for name in ("uid", "object", "oldObject"):
            del admission_request[name]
        check_cache = authz.CheckCache()
        authorizer = authz.Authorizer(check_cache.get_result)
        bindings = {
            "object": obj,
            "oldObject": old,
            "request": admission_request,
            "namespaceObject": None,
            admission.AUTHORIZER: authorizer,
            admission.REQUEST_RESOURCE: authorizer.request_resource(_request_resource_check(attributes)),
        }

        async def authorize(check: authz.Check) -> authz.CheckResult:
            return await resolve_authz_check(self._authorizer, attributes.context.user, check)

        is_match, problems = await expressions.evaluate(
            attributes.context.user.name,
            lambda: self._evaluate_conditions(webhook, bindings),
            check_cache,
            authorize,
        )
        for _ in range(len(problems)):
            METRICS.count_condition_error(webhook.name, webhook.phase, attributes.operation)
        if not problems or not is_match:
            return is_match
        if webhook.fail_open:
            # The conditions failed and the webhook fails open, so it is skipped.
            return False
        raise ConditionsFailed(problems[0] if len(problems) == 1 else "[" + ", ".join(problems) + "]")

    def _evaluate_conditions(self, webhook: Webhook, bindings: dict[str, Any]) -> tuple[bool, list[str]]:
        """Returns whether no condition is false, and the evaluation errors."""
        cel_budget = Budget(limits.RUNTIME_CEL_COST_BUDGET_MATCH_CONDITIONS)
        problems: list[str] = []
        for condition in webhook.conditions:
            try:
                is_match = self._evaluate(condition, bindings, cel_budget)
            except errors.BudgetExceeded as error:
                return True, [str(error)]
            except _ExpressionFailed as error:
                problems.append(str(error))
                continue
            if is_match is False:
                return False, problems
        return True, problems

    def _evaluate(self, condition: Condition, bindings: dict[str, Any], cel_budget: Budget) -> Any:
        program = self._compile_cached(condition.expression)
        if isinstance(program, errors.CompileError):
            raise _ExpressionFailed(f"compilation error: {program}")
        try:
            return program.evaluate(bindings, cel_budget)
        except errors.EvaluationError as error:
            raise _ExpressionFailed(
                f"expression '{condition.expression}' resulted in error: {error}"
            ) from error

    def _compile_cached(self, expression: str) -> Program | errors.CompileError:
        program = self._compiled_expressions.get(expression)
        if program is None:
            try:
                program = admission.create_compiler(params=False).compile(expression, admission.CONDITION)
            except errors.CompileError as error:
                program = error
            self._compiled_expressions[expression] = program
            if len(self._compiled_expressions) > _MAX_CACHED_PROGRAMS:
                self._compiled_expressions.popitem(last=False)
        return program


class _ExpressionFailed(Exception):
    """An expression could not be evaluated."""


def _request_resource_check(attributes: AdmissionAttributes) -> authz.Check:
    return authz.Check(
        "",
        group=attributes.group,
        resource=attributes.resource,
        subresource=attributes.subresource,
        namespace=attributes.namespace,
        name=attributes.name,
    )


async def resolve_authz_check(
    authorizer: Authorizer, user: UserInfo, check: authz.Check
) -> authz.CheckResult:
    """Resolves a CEL authorization check with the API server's authorizer."""
    if check.service_account is not None:
        namespace, name = check.service_account
        user = UserInfo(
            f"system:serviceaccount:{namespace}:{name}",
            groups=("system:serviceaccounts", f"system:serviceaccounts:{namespace}", ALL_AUTHENTICATED),
        )
    decision = await authorizer.authorize(
        AuthorizationAttributes(
            user=user,
            verb=check.verb,
            is_resource_request=not check.path,
            group=check.group,
            version="" if check.path else "*",
            namespace=check.namespace,
            resource=check.resource,
            subresource=check.subresource,
            name=check.name,
            path=check.path,
            field_selector=check.field_selector,
            label_selector=check.label_selector,
        )
    )
    return authz.CheckResult(decision.allowed, decision.reason, decision.error)
