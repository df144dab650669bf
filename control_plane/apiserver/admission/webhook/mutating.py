"""The MutatingAdmissionWebhook plugin.

After a change, the other plugins run again, as do earlier webhooks with ``reinvocationPolicy: IfNeeded``.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/mutating (dispatcher.go, reinvocationcontext.go).
"""

from typing import Any

import msgspec

from control_plane.api import errors, jsontext, patch, typecheck
from control_plane.api.meta import Object
from control_plane.api.virtual_resources import VIRTUAL_RESOURCES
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
_AUDIT_LEVELS_WITH_OBJECTS = frozenset(("Request", "RequestResponse"))


class _ReinvocationState:
    """The output of the first round and the webhooks to reinvoke in the second."""

    def __init__(self) -> None:
        self.last_output_object: Object | None = None
        self.invoked_webhooks: set[str] = set()
        self.webhooks_to_reinvoke: set[str] = set()

    def require_reinvocation(self) -> None:
        self.webhooks_to_reinvoke |= self.invoked_webhooks
        self.invoked_webhooks.clear()


class MutatingAdmissionWebhook(plugin.Plugin):
    """Calls the matching mutating webhooks in sequence and applies their patches."""

    name = NAME

    def __init__(
        self, source: Source, chooser: invocation.WebhookMatcher, clients: client.ClientManager
    ) -> None:
        self._webhook_source = source
        self._webhook_matcher = chooser
        self._client_manager = clients

    def is_mutating(self, target: plugin.Target, operation: Operation) -> bool:
        return (target.group, target.resource) not in VIRTUAL_RESOURCES

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        webhooks = self._webhook_source.webhooks_for(attributes)
        if not webhooks:
            return
        reinvocation = attributes.reinvocation
        if reinvocation is None:
            reinvocation = attributes.reinvocation = Reinvocation()
        state: _ReinvocationState = reinvocation.values.setdefault(NAME, _ReinvocationState())
        if reinvocation.again and attributes.object != state.last_output_object:
            state.require_reinvocation()
        for index, webhook in enumerate(webhooks):
            if reinvocation.again and webhook.key not in state.webhooks_to_reinvoke:
                continue
            webhook_call = await self._webhook_matcher.match_webhook(webhook, index, attributes)
            if webhook_call is None:
                continue
            has_changed = await self._invoke_with_failure_policy(webhook_call, attributes, reinvocation)
            if has_changed:
                state.require_reinvocation()
                reinvocation.required = True
            if webhook.reinvoke:
                state.invoked_webhooks.add(webhook.key)
        # The copy only decides whether to reinvoke the webhooks that have not seen a later change.
        if reinvocation.required and not reinvocation.again and state.invoked_webhooks:
            state.last_output_object = deep_copy(attributes.object)

    async def _invoke_with_failure_policy(
        self, webhook_call: call.Invocation, attributes: AdmissionAttributes, reinvocation: Reinvocation
    ) -> bool:
        """Calls one webhook and returns whether it changed the object.

        Raises: StatusError.
        """
        webhook = webhook_call.webhook
        audit_key = f"round_{int(reinvocation.again)}_index_{webhook_call.index}"
        has_changed = False
        try:
            with failure_policy.apply(webhook, attributes, FAILED_OPEN_PREFIX + audit_key):
                has_changed = await self._call_and_apply_patch(webhook_call, attributes, audit_key)
        finally:
            call.add_audit_annotation(
                attributes, MUTATION_PREFIX + audit_key, _mutation_annotation(webhook, has_changed)
            )
        return has_changed

    async def _call_and_apply_patch(
        self, webhook_call: call.Invocation, attributes: AdmissionAttributes, audit_key: str
    ) -> bool:
        versions, matched = self._webhook_matcher.version_converter, webhook_call.matched
        requested_resource = matching.requested_resource(attributes)
        new, old = attributes.object, attributes.old_object
        if matched.kind != requested_resource.kind:
            new = new and await versions.convert(new, requested_resource, matched)
            old = old and await versions.convert(old, requested_resource, matched)
        webhook_result = await call.call_webhook(
            self._client_manager,
            webhook_call,
            attributes,
            call.pre_encode_object(new),
            call.pre_encode_object(old),
        )
        if not webhook_result.patch:
            return False
        name = webhook_call.webhook.name
        operations = _decode_patch_operations(name, webhook_result.patch)
        if not operations:
            return False
        if new is None:
            raise errors.internal_error(
                f'admission webhook "{name}" attempted to modify the object, which is not supported for '
                "this operation"
            )
        if webhook_result.patch_type != review.JSON_PATCH:
            raise call.CallingFailed(name, f'unsupported patch type "{webhook_result.patch_type}"', 400)
        patched_obj = await offloading.run(_apply_json_patch, new, operations)
        # Checking prunes, and this version of a custom resource may lack fields of the requested one.
        is_checked_later = (
            matching.is_other_custom_version(matched, requested_resource)
            and isinstance(patched_obj, dict)
            and patched_obj.get("apiVersion") == new.get("apiVersion")
        )
        result = (
            patched_obj if is_checked_later else await _check_patched_object(versions, patched_obj, matched)
        )
        has_changed = result != new
        if attributes.context.audit_level in _AUDIT_LEVELS_WITH_OBJECTS:
            # A patch can contain secrets, so it is only logged at audit levels that log objects.
            annotation = _patch_annotation(webhook_call.webhook, operations, webhook_result.patch_type)
            call.add_audit_annotation(attributes, PATCH_PREFIX + audit_key, annotation)
        await offloading.run(versions.default, result, matched)
        if matched.kind != requested_resource.kind:
            result = await versions.convert(result, matched, requested_resource)
        if is_checked_later:
            result = await _check_patched_object(versions, result, requested_resource)
        attributes.object = result
        return has_changed


async def _check_patched_object(
    versions: matching.Versions, obj: Object, matched: matching.MatchedResource
) -> Object:
    try:
        return await offloading.run(versions.check, obj, matched)
    except errors.StatusError as error:
        detail = error.message.rpartition(f"cannot be handled as a {matched.kind.kind}: ")[2]
        raise errors.internal_error(detail) from error


def deep_copy(obj: Object | None) -> Any:
    return None if obj is None else msgspec.json.decode(msgspec.json.encode(obj))


def _decode_patch_operations(name: str, data: bytes) -> list[Any]:
    """Raises CallingFailed for anything but a list of objects, so that the failure policy applies."""
    try:
        operations = jsontext.decode_leniently(data)
        if operations is None:  # That is how Go encodes an empty list of operations.
            return []
        if not isinstance(operations, list):
            raise ValueError(typecheck.unmarshal_error(operations, "jsonpatch.Patch"))
        for operation in operations:
            if operation is not None and not isinstance(operation, dict):
                raise ValueError(typecheck.unmarshal_error(operation, "jsonpatch.Operation"))
    except ValueError as error:
        raise call.CallingFailed(
            name, f"received undecodable patch in webhook response: {error}", 503
        ) from error
    return operations


def _apply_json_patch(obj: Object, operations: list[Any]) -> Object:
    try:
        patched_obj = patch.apply_json_patch(obj, operations)
    except errors.StatusError as error:
        # The cause names the operation that failed.
        raise errors.internal_error(str(error.__cause__ or error.message)) from error
    if not isinstance(patched_obj, dict):
        raise errors.internal_error(
            "json: cannot unmarshal array into Go value of type map[string]interface {}"
        )
    return patched_obj


def _mutation_annotation(webhook: Webhook, has_changed: bool) -> str:
    payload = {"configuration": webhook.configuration, "webhook": webhook.name, "mutated": has_changed}
    return msgspec.json.encode(payload).decode()


def _patch_annotation(webhook: Webhook, operations: list[Any], patch_type: str) -> str:
    payload = {
        "configuration": webhook.configuration,
        "webhook": webhook.name,
        "patch": operations,
        "patchType": patch_type,
    }
    return msgspec.json.encode(payload).decode()
