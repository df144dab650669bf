"""The ValidatingAdmissionPolicy plugin.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/validating/dispatcher.go.
"""

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.api.virtual_resources import VIRTUAL_RESOURCES
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.admission.policy import invocation, selection
from control_plane.apiserver.admission.policy.definition import Binding, Policy
from control_plane.apiserver.admission.policy.metrics import VALIDATING
from control_plane.apiserver.admission.policy.source import Hook, Source
from control_plane.apiserver.admission.webhook import call
from control_plane.apiserver.authorization.interface import Authorizer

NAME = "ValidatingAdmissionPolicy"
POLICIES = "validatingadmissionpolicies"
BINDINGS = "validatingadmissionpolicybindings"
FAILURE_ANNOTATION = "validation.policy.admission.k8s.io/validation_failure"
_MAX_ANNOTATION = 10 * 1024
_MAX_AUDITED_FAILURES = 50
_CODES = {"Unauthorized": 401, "Forbidden": 403, "RequestEntityTooLarge": 413}


class _Denial(msgspec.Struct, frozen=True):
    policy: Policy
    binding: Binding | None
    message: str
    reason: str = ""

    def __str__(self) -> str:
        binding_text = "" if self.binding is None else f" with binding '{self.binding.name}'"
        return f"{NAME} '{self.policy.name}'{binding_text} denied request: {self.message}"


class ValidatingAdmissionPolicy(plugin.Plugin):
    """Evaluates matching policies and denies, warns or audits as their bindings specify."""

    name = NAME

    def __init__(self, source: Source, selector: selection.Selector, authorizer: Authorizer) -> None:
        self._policy_source = source
        self._policy_selector = selector
        self._authorizer = authorizer

    def is_validating(self, target: plugin.Target, operation: Operation) -> bool:
        return (target.group, target.resource) not in VIRTUAL_RESOURCES

    async def validate(self, attributes: AdmissionAttributes) -> None:
        hooks = self._policy_source.hooks_for(attributes)
        if not hooks:
            return
        denials: list[_Denial] = []
        audited_failures: list[Object] = []
        invocations: invocation.Invocations | None = None
        for hook in hooks:
            audit_values: dict[str, list[str]] = {}
            async for selected_call in self._policy_selector.select_invocations(hook, attributes):
                if isinstance(selected_call, selection.ConfigurationError):
                    if not hook.policy.fail_open:
                        denials.append(_Denial(hook.policy, selected_call.binding, str(selected_call)))
                    continue
                binding, policy_calls = selected_call
                if policy_calls and invocations is None:
                    namespace = await self._policy_selector.get_namespace(attributes)
                    invocations = invocation.Invocations(
                        attributes, self._policy_selector.kind_resolver, namespace, self._authorizer
                    )
                for policy_call in policy_calls:
                    assert invocations is not None
                    denials += await self._evaluate_policy(
                        hook, binding, policy_call, invocations, attributes, audit_values, audited_failures
                    )
            for key, values in audit_values.items():
                call.add_audit_annotation(attributes, f"{hook.policy.name}/{key}", ", ".join(values))
        if audited_failures:
            failures_json = msgspec.json.encode(audited_failures[:_MAX_AUDITED_FAILURES]).decode()
            call.add_audit_annotation(attributes, FAILURE_ANNOTATION, failures_json)
        if denials:
            raise _denial_error(attributes, denials[0])

    async def _evaluate_policy(
        self,
        hook: Hook,
        binding: Binding,
        policy_call: selection.PolicyInvocation,
        invocations: invocation.Invocations,
        attributes: AdmissionAttributes,
        audit_values: dict[str, list[str]],
        audited_failures: list[Object],
    ) -> list[_Denial]:
        policy = hook.policy
        evaluator = invocation.get_evaluator(hook)
        inputs = await invocations.build_inputs(policy_call)
        result = await invocations.run(lambda check_cache: evaluator.validate(inputs, check_cache))
        invocation.record_match_metrics(result.matching, policy.name, "validate", attributes.operation)
        denials: list[_Denial] = []
        for index, decision in enumerate(result.decisions):
            labels = (policy.name, binding.name, decision.error_type)
            if not decision.deny:
                if decision.error:
                    VALIDATING.observe(decision.seconds, *labels, "allow")
                continue
            for action in binding.actions:
                VALIDATING.observe(decision.seconds, *labels, action.lower())
                if action == "Deny":
                    denials.append(_Denial(policy, binding, decision.message, decision.reason))
                elif action == "Warn":
                    attributes.context.warnings.append(
                        f"Validation failed for {NAME} '{policy.name}' with binding '{binding.name}': "
                        f"{decision.message}"
                    )
                elif action == "Audit":
                    audited_failures.append(_describe_failure(binding, index, decision.message))
        for annotation in result.annotations:
            if annotation.error:
                denials.append(_Denial(policy, binding, annotation.error))
                VALIDATING.observe(0.0, policy.name, binding.name, "invalid_error", "deny")
                continue
            value = annotation.value.encode()[:_MAX_ANNOTATION].decode("utf-8", "ignore")
            values = audit_values.setdefault(annotation.key, [])
            if value not in values:
                values.append(value)
        return denials


def _denial_error(attributes: AdmissionAttributes, denial: _Denial) -> errors.StatusError:
    """Builds the error with the validation's reason and the corresponding status code."""
    forbidden_error = plugin.forbidden_error(attributes, str(denial))
    reason = denial.reason or "Invalid"
    details = {**forbidden_error.details, "causes": [{"message": str(denial)}]}
    return errors.StatusError(_CODES.get(reason, 422), reason, forbidden_error.message, details)


def _describe_failure(binding: Binding, index: int, message: str) -> Object:
    return {
        "message": message,
        "policy": binding.policy,
        "binding": binding.name,
        "expressionIndex": index,
        "validationActions": list(binding.actions),
    }
