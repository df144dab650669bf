"""The ValidatingAdmissionWebhook plugin.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/validating/dispatcher.go.
"""

import asyncio
import logging
from typing import Any

from control_plane.api import errors
from control_plane.api.meta import GroupVersionKind
from control_plane.api.virtual_resources import VIRTUAL_RESOURCES
from control_plane.apiserver.admission import matching, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.admission.webhook import call, failure_policy, invocation
from control_plane.apiserver.admission.webhook.configuration import Source
from control_plane.apiserver.webhook import client

log = logging.getLogger(__name__)

FAILED_OPEN_PREFIX = "failed-open.validating.webhook.admission.k8s.io/"

#: The object and the old object, encoded, in one version.
type VersionedObjects = dict[GroupVersionKind, tuple[Any, Any]]


class ValidatingAdmissionWebhook(plugin.Plugin):
    """Calls the matching validating webhooks in parallel."""

    name = "ValidatingAdmissionWebhook"

    def __init__(
        self, source: Source, chooser: invocation.WebhookMatcher, clients: client.ClientManager
    ) -> None:
        self._webhook_source = source
        self._webhook_matcher = chooser
        self._client_manager = clients

    def is_validating(self, target: plugin.Target, operation: Operation) -> bool:
        return (target.group, target.resource) not in VIRTUAL_RESOURCES

    async def validate(self, attributes: AdmissionAttributes) -> None:
        webhooks = self._webhook_source.webhooks_for(attributes)
        if not webhooks:
            return
        webhook_calls: list[call.Invocation] = []
        for index, webhook in enumerate(webhooks):
            webhook_call = await self._webhook_matcher.match_webhook(webhook, index, attributes)
            if webhook_call is not None:
                webhook_calls.append(webhook_call)
        if not webhook_calls:
            return
        versioned_objects = await self._versioned_objects(webhook_calls, attributes)
        if len(webhook_calls) == 1:
            await self._call_webhook(webhook_calls[0], attributes, versioned_objects)
            return
        rejections: list[errors.StatusError] = []

        async def call_and_collect_error(webhook_call: call.Invocation) -> None:
            try:
                await self._call_webhook(webhook_call, attributes, versioned_objects)
            except errors.StatusError as error:
                rejections.append(error)

        async with asyncio.TaskGroup() as group:
            for pending_call in webhook_calls:
                group.create_task(
                    call_and_collect_error(pending_call), name=f"webhook {pending_call.webhook.name}"
                )
        # The client only gets the first error, so the others are logged.
        for refusal in rejections[1:]:
            log.error("%s", refusal.message)
        if rejections:
            try:
                raise rejections[0]
            finally:
                rejections.clear()  # Their tracebacks refer to this list.

    async def _versioned_objects(
        self, webhook_calls: list[call.Invocation], attributes: AdmissionAttributes
    ) -> VersionedObjects:
        requested_resource = matching.requested_resource(attributes)
        versioned_objects: VersionedObjects = {}
        for webhook_call in webhook_calls:
            kind = webhook_call.matched.kind
            if kind in versioned_objects:
                continue
            new, old = attributes.object, attributes.old_object
            if kind != requested_resource.kind:
                new = new and await self._webhook_matcher.version_converter.convert(
                    new, requested_resource, webhook_call.matched
                )
                old = old and await self._webhook_matcher.version_converter.convert(
                    old, requested_resource, webhook_call.matched
                )
            versioned_objects[kind] = (call.pre_encode_object(new), call.pre_encode_object(old))
        return versioned_objects

    async def _call_webhook(
        self,
        webhook_call: call.Invocation,
        attributes: AdmissionAttributes,
        versioned_objects: VersionedObjects,
    ) -> None:
        annotation = f"{FAILED_OPEN_PREFIX}round_0_index_{webhook_call.index}"
        with failure_policy.apply(webhook_call.webhook, attributes, annotation):
            await call.call_webhook(
                self._client_manager, webhook_call, attributes, *versioned_objects[webhook_call.matched.kind]
            )
