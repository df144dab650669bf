"""Type-checks the CEL expressions of ValidatingAdmissionPolicies and reports warnings in the status.

Built-in types are known locally, and those of custom resources come from the API server's OpenAPI documents.
CEL is loaded only when the first policy appears.

Source: k8s.io/kubernetes/pkg/controller/validatingadmissionpolicystatus.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object, name_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client.controller import Controller
from control_plane.client.rest import Client
from control_plane.controller_manager.context import ControllerContext

if TYPE_CHECKING:
    from control_plane.lib.cel import policy_check
    from control_plane.lib.cel.types import Type

POLICIES = GroupVersionResource(
    "admissionregistration.k8s.io", "v1", "validatingadmissionpolicies", "ValidatingAdmissionPolicy", False
)
NAME = "validatingadmissionpolicy-status"


class AdmissionPolicyStatusController:
    """Writes ``status.typeChecking`` once for each generation of a policy."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._controller: Controller[str] = Controller(
            f"{NAME}-controller",
            self.reconcile,
            workers=context.workers("concurrent-validating-admission-policy-status-syncs"),
            clock=context.clock,
        )
        self._policies = context.informers.informer(POLICIES)
        self._policies.on_change(lambda policy: self._controller.enqueue(name_of(policy)))

    async def run(self) -> None:
        await self._policies.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        policy = self._policies.lister.get(name)
        if policy is None:
            return None
        generation = (policy.get("metadata") or {}).get("generation") or 0
        if generation <= ((policy.get("status") or {}).get("observedGeneration") or 0):
            return None
        from control_plane.lib.cel import policy_check

        found = await known_kinds(self._client, policy)
        warnings = policy_check.warnings(policy, found)
        checked: Object = {"expressionWarnings": warnings} if warnings else {}
        status = {
            **(policy.get("status") or {}),
            "observedGeneration": generation,
            "typeChecking": checked,
        }
        self._policies.learn(await self._client.update_status(POLICIES, {**policy, "status": status}))
        return None


async def known_kinds(client: Client, policy: Object) -> policy_check.Kinds:
    """Resolves the kinds and types that the policy's rules and parameters refer to."""
    from control_plane.api import schema, scheme
    from control_plane.lib.cel import policy_check, schemas

    documents: dict[tuple[str, str], Object] = {}
    kinds: dict[policy_check.RuleResource, GroupVersionKind] = {}
    for named in policy_check.resources(policy):
        resource = scheme.lookup(named.group, named.version, named.resource)
        if resource is not None:
            kinds[named] = resource.gvk
        elif "." in named.group:
            kind = await _discovered(client, named)
            if kind is not None:
                kinds[named] = kind
    wanted = [*kinds.values(), *([param] if (param := policy_check.param_kind(policy)) else [])]
    for kind in wanted:
        if schema.definition_of(kind) is None and (kind.group, kind.version) not in documents:
            documents[kind.group, kind.version] = await _document(client, kind)

    def type_of(kind: GroupVersionKind) -> Type | None:
        definition = schema.definition_of(kind)
        if definition is not None:
            return schemas.from_definition(definition)
        return _custom_type(documents.get((kind.group, kind.version)) or {}, kind)

    return policy_check.Kinds(kinds.get, type_of)


async def _json(client: Client, path: str) -> Object:
    """Fetches a JSON document, or returns an empty one if the server responds with an error."""
    try:
        answer = await client.raw("GET", path)
    except StatusError:
        return {}
    decoded: Any = msgspec.json.decode(answer)
    return decoded if isinstance(decoded, dict) else {}


async def _discovered(client: Client, named: policy_check.RuleResource) -> GroupVersionKind | None:
    listed = await _json(client, f"/apis/{named.group}/{named.version}")
    for item in listed.get("resources") or ():
        if item.get("name") == named.resource:
            return GroupVersionKind(named.group, named.version, item.get("kind") or "")
    return None


async def _document(client: Client, kind: GroupVersionKind) -> Object:
    return await _json(client, f"/openapi/v3/apis/{kind.group}/{kind.version}")


def _custom_type(document: Object, kind: GroupVersionKind) -> Type | None:
    from control_plane.api import schema
    from control_plane.lib.cel import schemas, types

    for candidate in ((document.get("components") or {}).get("schemas") or {}).values():
        for told in candidate.get("x-kubernetes-group-version-kind") or ():
            if (told.get("group"), told.get("version"), told.get("kind")) == tuple(kind):
                found = schemas.from_schema(candidate, is_resource_root=True, name=kind.kind)
                metadata = schemas.from_definition(schema.OBJECT_META)
                if found is None or found.fields is None or metadata is None:
                    return found
                return types.Type(
                    "struct", found.name, fields={**found.fields, "metadata": metadata}, names=found.names
                )
    return None
