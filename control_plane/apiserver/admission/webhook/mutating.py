"""The MutatingAdmissionWebhook plugin.

After a change, the other plugins run again, as do earlier webhooks with ``reinvocationPolicy: IfNeeded``.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/mutating (dispatcher.go, reinvocationcontext.go).
"""

from __future__ import annotations

from typing import Any

import msgspec

from control_plane.api import errors, patch
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.admission import matching, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation, Reinvocation
from control_plane.apiserver.admission.webhook import call, failure_policy, invocation, review
from control_plane.apiserver.admission.webhook.configuration import Source, Webhook
from control_plane.apiserver.webhook import client

NAME = "MutatingAdmissionWebhook"
MUTATION_PREFIX = "mutation.webhook.admission.k8s.io/"
PATCH_PREFIX = "patch.webhook.admission.k8s.io/"
FAILED_OPEN_PREFIX = "failed-open." + MUTATION_PREFIX
_WITH_OBJECTS = frozenset(("Request", "RequestResponse"))


class _ReinvocationState:
    """The output of the first round and the webhooks to reinvoke in the second."""

    def __init__(self) -> None:
        self.output: Object | None = None
        self.asked: set[str] = set()
        self.again: set[str] = set()

    def require_again(self) -> None:
        self.again |= self.asked
        self.asked.clear()


class MutatingAdmissionWebhook(plugin.Plugin):
    """Calls the matching mutating webhooks in sequence and applies their patches."""

    name = NAME

    def __init__(
        self, source: Source, chooser: invocation.WebhookMatcher, clients: client.ClientManager
    ) -> None:
        self._source = source
        self._chooser = chooser
        self._clients = clients

    def is_mutating(self, target: plugin.Target, operation: Operation) -> bool:
        return (target.group, target.resource) not in matching.VIRTUAL

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        webhooks = self._source.webhooks(attributes)
        if not webhooks:
            return
        reinvocation = attributes.reinvocation
        if reinvocation is None:
            reinvocation = attributes.reinvocation = Reinvocation()
        seen: _ReinvocationState = reinvocation.values.setdefault(NAME, _ReinvocationState())
        if reinvocation.again and attributes.object != seen.output:
            seen.require_again()
        for index, webhook in enumerate(webhooks):
            if reinvocation.again and webhook.key not in seen.again:
                continue
            chosen = await self._chooser.choose(webhook, index, attributes)
            if chosen is None:
                continue
            changed = await self._round(chosen, attributes, reinvocation)
            if changed:
                seen.require_again()
                reinvocation.required = True
            if webhook.reinvoke:
                seen.asked.add(webhook.key)
        if reinvocation.required and not reinvocation.again:
            seen.output = copied(attributes.object)

    async def _round(
        self, chosen: call.Invocation, attributes: AdmissionAttributes, reinvocation: Reinvocation
    ) -> bool:
        """Calls one webhook and returns whether it changed the object.

        Raises: StatusError.
        """
        webhook = chosen.webhook
        place = f"round_{int(reinvocation.again)}_index_{chosen.index}"
        changed = False
        try:
            with failure_policy.apply(webhook, attributes, FAILED_OPEN_PREFIX + place):
                changed = await self._ask(chosen, attributes, place)
        finally:
            call.annotate(attributes, MUTATION_PREFIX + place, _mutation(webhook, changed))
        return changed

    async def _ask(self, chosen: call.Invocation, attributes: AdmissionAttributes, place: str) -> bool:
        versions, matched = self._chooser.versions, chosen.matched
        own = matching.requested_resource(attributes)
        new, old = attributes.object, attributes.old_object
        if matched.kind != own.kind:
            new = new and await versions.convert(new, own, matched)
            old = old and await versions.convert(old, own, matched)
        verdict = await call.call_webhook(
            self._clients, chosen, attributes, call.encode_once(new), call.encode_once(old)
        )
        if not verdict.patch:
            return False
        name = chosen.webhook.name
        operations = _operations(verdict.patch)
        if not operations:
            return False
        if new is None:
            raise errors.internal(
                f'admission webhook "{name}" attempted to modify the object, which is not supported for '
                "this operation"
            )
        if verdict.patch_type != review.JSON_PATCH:
            raise call.CallingFailed(name, f'unsupported patch type "{verdict.patch_type}"', 400)
        patched = await offloading.run(_applied, new, operations)
        try:
            result = await offloading.run(versions.check, patched, matched)
        except errors.StatusError as error:
            raise errors.internal(error.message) from error
        changed = result != new
        if attributes.context.audit_level in _WITH_OBJECTS:
            # A patch can contain secrets, so it is only logged at audit levels that log objects.
            told = _patch_annotation(chosen.webhook, operations, verdict.patch_type)
            call.annotate(attributes, PATCH_PREFIX + place, told)
        await offloading.run(versions.default, result, matched)
        if matched.kind != own.kind:
            result = await versions.convert(result, matched, own)
        attributes.object = result
        return changed


def copied(obj: Object | None) -> Any:
    return None if obj is None else msgspec.json.decode(msgspec.json.encode(obj))


def _operations(data: bytes) -> list[Any]:
    try:
        found = msgspec.json.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise errors.internal(str(error)) from error
    if not isinstance(found, list):
        raise errors.internal("json: cannot unmarshal object into Go value of type jsonpatch.Patch")
    return found


def _applied(obj: Object, operations: list[Any]) -> Object:
    try:
        patched = patch.json_patch(obj, operations)
    except errors.StatusError as error:
        # The cause names the operation that failed.
        raise errors.internal(str(error.__cause__ or error.message)) from error
    if not isinstance(patched, dict):
        raise errors.internal("json: cannot unmarshal array into Go value of type map[string]interface {}")
    return patched


def _mutation(webhook: Webhook, changed: bool) -> str:
    told = {"configuration": webhook.configuration, "webhook": webhook.name, "mutated": changed}
    return msgspec.json.encode(told).decode()


def _patch_annotation(webhook: Webhook, operations: list[Any], patch_type: str) -> str:
    told = {
        "configuration": webhook.configuration,
        "webhook": webhook.name,
        "patch": operations,
        "patchType": patch_type,
    }
    return msgspec.json.encode(told).decode()
