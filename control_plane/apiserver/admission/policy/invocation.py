"""Builds the inputs of policy expressions and shares authorization results within a request.

Source: k8s.io/apiserver/pkg/admission/plugin/cel/condition.go (CreateAdmissionRequest).
"""

from collections.abc import Callable

from control_plane.api.meta import Object
from control_plane.apiserver.admission import expressions, matching
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.policy.selection import Kinds, PolicyInvocation
from control_plane.apiserver.admission.policy.source import Hook
from control_plane.apiserver.admission.webhook import review
from control_plane.apiserver.admission.webhook.metrics import METRICS
from control_plane.apiserver.authorization.interface import Authorizer
lazy from control_plane.apiserver.admission.policy import evaluation
lazy from control_plane.lib.cel.library import authz

_OMITTED_REQUEST_FIELDS = ("uid", "object", "oldObject")


def get_evaluator(hook: Hook) -> evaluation.Evaluator:
    """Returns the policy's evaluator, which is compiled on first use."""
    if hook.evaluator is None:
        hook.evaluator = evaluation.Evaluator(hook.policy)
    cached_evaluator: evaluation.Evaluator = hook.evaluator
    return cached_evaluator


def record_match_metrics(matching_: evaluation.MatchResult, policy: str, phase: str, operation: str) -> None:
    """Records the match condition metrics."""
    for _ in range(matching_.errors):
        METRICS.count_condition_error(policy, phase, operation, "policy")
    if matching_.excluded:
        METRICS.count_exclusion(policy, phase, operation, "policy")


class Invocations:
    """The state that all policy evaluations of one request share."""

    def __init__(
        self,
        attributes: AdmissionAttributes,
        kinds: Kinds,
        namespace: Object | None,
        authorizer: Authorizer,
    ) -> None:
        self._attributes = attributes
        self._kind_resolver = kinds
        self._namespace = namespace
        self._check_cache = authz.CheckCache()
        self._authorize = evaluation.make_cel_authorizer(authorizer, attributes.context.user)

    async def build_inputs(self, policy_call: PolicyInvocation) -> evaluation.Inputs:
        """Builds the expression inputs in the version that matched.

        Raises: StatusError if the object cannot be converted.
        """
        attributes, matched_resource = self._attributes, policy_call.matched
        requested_resource = matching.requested_resource(attributes)
        new, old = attributes.object, attributes.old_object
        if matched_resource.kind != requested_resource.kind:
            new = new and await self._kind_resolver.convert(new, requested_resource, matched_resource)
            old = old and await self._kind_resolver.convert(old, requested_resource, matched_resource)
        request = review.build_request("", attributes, matched_resource, None, None)
        for name in _OMITTED_REQUEST_FIELDS:
            request.pop(name, None)
        return evaluation.Inputs(
            obj=new,
            old=old,
            request=request,
            params=policy_call.params,
            namespace=self._namespace,
            matched=matched_resource,
            attributes=attributes,
        )

    async def run[T](self, evaluate: Callable[[authz.CheckCache], T]) -> T:
        """Runs an evaluation and resolves its authorization checks."""
        user = self._attributes.context.user.name
        return await expressions.evaluate(
            user, lambda: evaluate(self._check_cache), self._check_cache, self._authorize
        )
