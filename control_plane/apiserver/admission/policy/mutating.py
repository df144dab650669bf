"""The MutatingAdmissionPolicy plugin.

After a change, the other plugins run again, as do earlier policies with `reinvocationPolicy: IfNeeded`.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/mutating (dispatcher.go, reinvocationcontext.go).
"""

import time
from functools import partial

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.api.virtual_resources import VIRTUAL_RESOURCES
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation, Reinvocation
from control_plane.apiserver.admission.policy import application, invocation, selection
from control_plane.apiserver.admission.policy.definition import Binding, Policy
from control_plane.apiserver.admission.policy.metrics import MUTATING
from control_plane.apiserver.admission.policy.source import Source
from control_plane.apiserver.admission.webhook import mutating as webhooks
from control_plane.apiserver.authorization.interface import Authorizer
lazy from control_plane.apiserver.admission.policy import evaluation

NAME = "MutatingAdmissionPolicy"
POLICIES = "mutatingadmissionpolicies"
BINDINGS = "mutatingadmissionpolicybindings"
type _Key = tuple[str, str, str, str]


class _ReinvocationState:
    """The output of the first round and the policies to reinvoke in the second."""

    def __init__(self) -> None:
        self.last_output_object: Object | None = None
        self.invoked_policies: set[_Key] = set()
        self.policies_to_reinvoke: set[_Key] = set()

    def require_reinvocation(self) -> None:
        self.policies_to_reinvoke |= self.invoked_policies
        self.invoked_policies.clear()


class MutatingAdmissionPolicy(plugin.Plugin):
    """Mutates objects with the JSON patches or apply configurations of matching policies."""

    name = NAME

    def __init__(self, source: Source, selector: selection.Selector, authorizer: Authorizer) -> None:
        self._policy_source = source
        self._policy_selector = selector
        self._authorizer = authorizer

    def is_mutating(self, target: plugin.Target, operation: Operation) -> bool:
        # A deletion has no object to mutate.
        return operation != "DELETE" and (target.group, target.resource) not in VIRTUAL_RESOURCES

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        hooks = self._policy_source.hooks_for(attributes)
        if not hooks:
            return
        reinvocation = attributes.reinvocation
        if reinvocation is None:
            reinvocation = attributes.reinvocation = Reinvocation()
        problems: list[str] = []
        invocations: list[selection.PolicyInvocation] = []
        for hook in hooks:
            async for policy_call in self._policy_selector.select_invocations(hook, attributes):
                if isinstance(policy_call, selection.ConfigurationError):
                    if not hook.policy.fail_open:
                        problems.append(_denial_message(hook.policy, policy_call.binding, str(policy_call)))
                else:
                    invocations += policy_call[1]
        # Upstream gives the reason of the first problem, and keeps the code 403.
        reason = "Forbidden" if problems else "Invalid"
        if invocations:
            problems += await self._run_policies(invocations, attributes, reinvocation)
        if problems:
            refusal = plugin.forbidden_error(attributes, "admission request denied by policy")
            causes = [{"message": problem} for problem in problems]
            raise errors.StatusError(403, reason, problems[0], {**refusal.details, "causes": causes})

    async def _run_policies(
        self,
        invocations: list[selection.PolicyInvocation],
        attributes: AdmissionAttributes,
        reinvocation: Reinvocation,
    ) -> list[str]:
        """Runs the policies and returns the errors of those that fail closed.

        Raises: StatusError.
        """
        state: _ReinvocationState = reinvocation.values.setdefault(NAME, _ReinvocationState())
        if reinvocation.again and attributes.object != state.last_output_object:
            state.require_reinvocation()
        namespace = await self._policy_selector.get_namespace(attributes)
        invocation_state = invocation.Invocations(
            attributes, self._policy_selector.kind_resolver, namespace, self._authorizer
        )
        problems: list[str] = []
        original_obj = attributes.object
        for policy_call in invocations:
            policy = policy_call.hook.policy
            key = _invocation_key(policy_call)
            if reinvocation.again and key not in state.policies_to_reinvoke:
                continue
            previous_obj = attributes.object
            try:
                did_match = await self._apply_policy(policy_call, invocation_state, attributes)
            except _MutationFailed as error:
                if not policy.fail_open:
                    problems.append(_denial_message(policy, policy_call.binding, str(error)))
                did_match = True
            if not did_match:
                continue
            if attributes.object is not previous_obj and attributes.object != previous_obj:
                state.require_reinvocation()
                reinvocation.required = True
            if policy.reinvoke:
                state.invoked_policies.add(key)
        if attributes.object is not original_obj and reinvocation.required:
            # Unlike a webhook, a policy is also reinvoked after its own change.
            state.require_reinvocation()
        if not reinvocation.again:
            state.last_output_object = webhooks.deep_copy(attributes.object)
        return problems

    async def _apply_policy(
        self,
        policy_call: selection.PolicyInvocation,
        invocations: invocation.Invocations,
        attributes: AdmissionAttributes,
    ) -> bool:
        """Applies all mutations of one policy in order; False if its conditions exclude the request.

        Raises: _Failed, StatusError.
        """
        evaluator = invocation.get_evaluator(policy_call.hook)
        inputs = await invocations.build_inputs(policy_call)
        initial_inputs = inputs
        match_result = await invocations.run(
            lambda check_cache: evaluator.matches(initial_inputs, check_cache)
        )
        invocation.record_match_metrics(
            match_result, policy_call.hook.policy.name, "mutate", attributes.operation
        )
        if match_result.failure:
            raise _MutationFailed(match_result.failure)
        if not match_result.fulfilled:
            return False
        failure: _MutationFailed | None = None
        for index in range(len(evaluator.mutations)):
            if attributes.object is None:
                break
            start_time = time.perf_counter()
            error_type = "no_error"
            try:
                patch = await invocations.run(partial(evaluator.mutate, index, inputs))
                await application.apply_mutation(
                    patch, inputs, attributes, self._policy_selector.kind_resolver
                )
            except (evaluation.EvaluationFailed, application.NotApplicable) as error:
                error_type = evaluation.error_type(str(error))
                failure = failure or _MutationFailed(str(error))
            finally:
                seconds = time.perf_counter() - start_time
                MUTATING.observe(seconds, policy_call.hook.policy.name, policy_call.binding.name, error_type)
            inputs = await invocations.build_inputs(policy_call)
        if failure is not None:
            raise failure
        return True


class _MutationFailed(Exception):
    """A mutation could not be applied."""


def _denial_message(policy: Policy, binding: Binding | None, message: str) -> str:
    subject = f'"{policy.name}"' if binding is None else f"'{policy.name}' with binding '{binding.name}'"
    return f"policy {subject} denied request: {message}"


def _invocation_key(policy_call: selection.PolicyInvocation) -> _Key:
    metadata = (policy_call.params or {}).get("metadata") or {}
    return (
        policy_call.hook.policy.name,
        policy_call.binding.name,
        metadata.get("namespace") or "",
        metadata.get("name") or "",
    )
