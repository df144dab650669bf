"""The ValidatingAdmissionWebhook plugin.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/validating/dispatcher.go.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any

from control_plane.api import errors
from control_plane.api.meta import GroupVersionKind
from control_plane.apiserver.admission import matching, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.admission.webhook import call, failure_policy, invocation
from control_plane.apiserver.admission.webhook.configuration import Source
from control_plane.apiserver.webhook import client

log = logging.getLogger(__name__)

FAILED_OPEN_PREFIX = "failed-open.validating.webhook.admission.k8s.io/"

#: The object and the old object, encoded, in one version.
Forms = dict[GroupVersionKind, tuple[Any, Any]]


class ValidatingAdmissionWebhook(plugin.Plugin):
    """Calls the matching validating webhooks in parallel."""

    name = "ValidatingAdmissionWebhook"

    def __init__(
        self, source: Source, chooser: invocation.WebhookMatcher, clients: client.ClientManager
    ) -> None:
        self._source = source
        self._chooser = chooser
        self._clients = clients

    def is_validating(self, target: plugin.Target, operation: Operation) -> bool:
        return (target.group, target.resource) not in matching.VIRTUAL

    async def validate(self, attributes: AdmissionAttributes) -> None:
        webhooks = self._source.webhooks(attributes)
        if not webhooks:
            return
        chosen: list[call.Invocation] = []
        for index, webhook in enumerate(webhooks):
            found = await self._chooser.choose(webhook, index, attributes)
            if found is not None:
                chosen.append(found)
        if not chosen:
            return
        forms = await self._forms(chosen, attributes)
        if len(chosen) == 1:
            await self._one(chosen[0], attributes, forms)
            return
        refusals: list[errors.StatusError] = []

        async def one(each: call.Invocation) -> None:
            try:
                await self._one(each, attributes, forms)
            except errors.StatusError as error:
                refusals.append(error)

        async with asyncio.TaskGroup() as group:
            for each in chosen:
                group.create_task(one(each), name=f"webhook {each.webhook.name}")
        # The client only gets the first error, so the others are logged.
        for refusal in refusals[1:]:
            log.error("%s", refusal.message)
        if refusals:
            raise refusals[0]

    async def _forms(self, chosen: list[call.Invocation], attributes: AdmissionAttributes) -> Forms:
        own = matching.requested_resource(attributes)
        forms: Forms = {}
        for each in chosen:
            kind = each.matched.kind
            if kind in forms:
                continue
            new, old = attributes.object, attributes.old_object
            if kind != own.kind:
                new = new and await self._chooser.versions.convert(new, own, each.matched)
                old = old and await self._chooser.versions.convert(old, own, each.matched)
            forms[kind] = (call.encode_once(new), call.encode_once(old))
        return forms

    async def _one(self, chosen: call.Invocation, attributes: AdmissionAttributes, forms: Forms) -> None:
        annotation = f"{FAILED_OPEN_PREFIX}round_0_index_{chosen.index}"
        with failure_policy.apply(chosen.webhook, attributes, annotation):
            await call.call_webhook(self._clients, chosen, attributes, *forms[chosen.matched.kind])
