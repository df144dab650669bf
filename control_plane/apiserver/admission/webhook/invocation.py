"""Decides whether to call a webhook for a request, and with which API version.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/generic/webhook.go (ShouldCallHook).
"""

from typing import Protocol

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.admission import matching, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.webhook import call
from control_plane.apiserver.admission.webhook.configuration import Webhook
from control_plane.apiserver.admission.webhook.metrics import METRICS


class Conditions(Protocol):
    """Evaluates a webhook's ``matchConditions``."""

    async def match(
        self,
        webhook: Webhook,
        attributes: AdmissionAttributes,
        matched: matching.MatchedResource,
        obj: Object | None,
        old: Object | None,
    ) -> bool:
        """Whether all of the webhook's conditions are true.

        Raises: ``ConditionsFailed`` when they cannot be evaluated and the webhook fails closed.
        """


class ConditionsFailed(Exception):
    """The match conditions could not be evaluated."""


class WebhookMatcher:
    """Applies a webhook's rules, selectors and match conditions to a request."""

    def __init__(
        self, matcher: matching.Matcher, versions: matching.Versions, conditions: Conditions
    ) -> None:
        self._rule_matcher = matcher
        self.version_converter = versions
        self._condition_evaluator = conditions

    async def match_webhook(
        self, webhook: Webhook, index: int, attributes: AdmissionAttributes
    ) -> call.Invocation | None:
        """Returns the invocation, or None if the webhook does not match.

        Raises: StatusError for a missing namespace, an invalid selector or failing conditions.
        """
        matched_resource = await self._rule_matcher.match(webhook.criteria, attributes)
        if matched_resource is None:
            return None
        if webhook.problem:
            raise errors.internal_error(webhook.problem)
        if webhook.conditions and not await self._evaluate_match_conditions(
            webhook, attributes, matched_resource
        ):
            return None
        return call.Invocation(webhook, index, matched_resource)

    async def _evaluate_match_conditions(
        self, webhook: Webhook, attributes: AdmissionAttributes, matched_resource: matching.MatchedResource
    ) -> bool:
        requested_resource = matching.requested_resource(attributes)
        new, old = attributes.object, attributes.old_object
        if matched_resource.kind != requested_resource.kind:
            new = new and await self.version_converter.convert(new, requested_resource, matched_resource)
            old = old and await self.version_converter.convert(old, requested_resource, matched_resource)
        try:
            is_match = await self._condition_evaluator.match(webhook, attributes, matched_resource, new, old)
        except ConditionsFailed as error:
            raise plugin.forbidden_error(attributes, str(error)) from error
        if not is_match:
            METRICS.count_exclusion(webhook.name, webhook.phase, attributes.operation)
        return is_match
