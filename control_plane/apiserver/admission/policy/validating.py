"""The ValidatingAdmissionPolicy plugin.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/validating/dispatcher.go.
"""

from __future__ import annotations

import msgspec

from control_plane.api import errors
from control_plane.apiserver.admission import matching, plugin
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
_CODES = {"Unauthorized": 401, "Forbidden": 403, "RequestEntityTooLarge": 413}


class _Denied(msgspec.Struct, frozen=True):
    policy: Policy
    binding: Binding | None
    message: str
    reason: str = ""

    def __str__(self) -> str:
        bound = "" if self.binding is None else f" with binding '{self.binding.name}'"
        return f"{NAME} '{self.policy.name}'{bound} denied request: {self.message}"


class ValidatingAdmissionPolicy(plugin.Plugin):
    """Evaluates matching policies and denies, warns or audits as their bindings specify."""

    name = NAME

    def __init__(self, source: Source, selector: selection.Selector, authorizer: Authorizer) -> None:
        self._source = source
        self._selector = selector
        self._authorizer = authorizer

    def is_validating(self, target: plugin.Target, operation: Operation) -> bool:
        return (target.group, target.resource) not in matching.VIRTUAL

    async def validate(self, attributes: AdmissionAttributes) -> None:
        hooks = self._source.hooks(attributes)
        if not hooks:
            return
        denied: list[_Denied] = []
        shared: invocation.Invocations | None = None
        for hook in hooks:
            notes: dict[str, list[str]] = {}
            async for found in self._selector.select(hook, attributes):
                if isinstance(found, selection.ConfigurationError):
                    if not hook.policy.fail_open:
                        denied.append(_Denied(hook.policy, found.binding, str(found)))
                    continue
                binding, chosen = found
                if chosen and shared is None:
                    namespace = await self._selector.namespace_of(attributes)
                    shared = invocation.Invocations(
                        attributes, self._selector.kinds, namespace, self._authorizer
                    )
                for each in chosen:
                    assert shared is not None
                    denied += await self._one(hook, binding, each, shared, attributes, notes)
            for key, texts in notes.items():
                call.annotate(attributes, f"{hook.policy.name}/{key}", ", ".join(texts))
        if denied:
            raise _refusal(attributes, denied[0])

    async def _one(
        self,
        hook: Hook,
        binding: Binding,
        chosen: selection.PolicyInvocation,
        shared: invocation.Invocations,
        attributes: AdmissionAttributes,
        notes: dict[str, list[str]],
    ) -> list[_Denied]:
        policy = hook.policy
        evaluator = invocation.evaluator(hook)
        inputs = await shared.inputs(chosen)
        result = await shared.run(lambda answers: evaluator.validate(inputs, answers))
        invocation.count(result.matching, policy.name, "validate", attributes.operation)
        denied: list[_Denied] = []
        for index, decision in enumerate(result.decisions):
            labels = (policy.name, binding.name, decision.error_type)
            if not decision.deny:
                if decision.error:
                    VALIDATING.observe(decision.seconds, *labels, "allow")
                continue
            for action in binding.actions:
                VALIDATING.observe(decision.seconds, *labels, action.lower())
                if action == "Deny":
                    denied.append(_Denied(policy, binding, decision.message, decision.reason))
                elif action == "Warn":
                    attributes.context.warnings.append(
                        f"Validation failed for {NAME} '{policy.name}' with binding '{binding.name}': "
                        f"{decision.message}"
                    )
                elif action == "Audit":
                    _note_failure(attributes, binding, index, decision.message)
        for noted in result.annotations:
            if noted.error:
                denied.append(_Denied(policy, binding, noted.error))
                VALIDATING.observe(0.0, policy.name, binding.name, "invalid_error", "deny")
                continue
            value = noted.value.encode()[:_MAX_ANNOTATION].decode("utf-8", "ignore")
            texts = notes.setdefault(noted.key, [])
            if value not in texts:
                texts.append(value)
        return denied


def _refusal(attributes: AdmissionAttributes, denied: _Denied) -> errors.StatusError:
    """Builds the error with the validation's reason and the corresponding status code."""
    forbidden = plugin.forbidden(attributes, str(denied))
    reason = denied.reason or "Invalid"
    details = {**forbidden.details, "causes": [{"message": str(denied)}]}
    return errors.StatusError(_CODES.get(reason, 422), reason, forbidden.message, details)


def _note_failure(attributes: AdmissionAttributes, binding: Binding, index: int, message: str) -> None:
    failure = {
        "message": message,
        "policy": binding.policy,
        "binding": binding.name,
        "expressionIndex": index,
        "validationActions": list(binding.actions),
    }
    call.annotate(attributes, FAILURE_ANNOTATION, msgspec.json.encode([failure]).decode())
