"""Type-checks the CEL expressions of ValidatingAdmissionPolicies and reports warnings in the status.

Built-in types are known locally, and those of custom resources come from the API server's OpenAPI documents.
CEL is loaded only when the first policy appears.

Source: k8s.io/kubernetes/pkg/controller/validatingadmissionpolicystatus.
"""

from typing import Any

import msgspec

from control_plane.api import url_paths
from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object, name_of
from control_plane.api.resources import GroupVersionResource
from control_plane.client.controller import Controller
from control_plane.client.rest import Client
from control_plane.controller_manager.context import ControllerContext
lazy from control_plane.api import schema, scheme
lazy from control_plane.lib.cel import policy_check, schemas, types
lazy from control_plane.lib.cel.types import Type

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
            workers=context.worker_count("concurrent-validating-admission-policy-status-syncs"),
            clock=context.clock,
        )
        self._policy_informer = context.informers.informer(POLICIES)
        self._policy_informer.on_change(lambda policy: self._controller.enqueue(name_of(policy)))

    async def run(self) -> None:
        await self._policy_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        policy = self._policy_informer.lister.get(name)
        if policy is None:
            return None
        generation = (policy.get("metadata") or {}).get("generation") or 0
        if generation <= ((policy.get("status") or {}).get("observedGeneration") or 0):
            return None
        kinds = await resolve_policy_kinds(self._client, policy)
        warnings = policy_check.expression_warnings(policy, kinds)
        type_checking: Object = {"expressionWarnings": warnings} if warnings else {}
        status = {
            **(policy.get("status") or {}),
            "observedGeneration": generation,
            "typeChecking": type_checking,
        }
        self._policy_informer.cache_own_write(
            await self._client.update_status(POLICIES, {**policy, "status": status})
        )
        return None


async def resolve_policy_kinds(client: Client, policy: Object) -> policy_check.Kinds:
    """Resolves the kinds and types that the policy's rules and parameters refer to."""
    documents: dict[tuple[str, str], Object] = {}
    kinds: dict[policy_check.RuleResource, GroupVersionKind] = {}
    for rule_resource in policy_check.rule_resources(policy):
        resource = scheme.lookup_resource(rule_resource.group, rule_resource.version, rule_resource.resource)
        if resource is not None:
            kinds[rule_resource] = resource.gvk
        elif "." in rule_resource.group:
            kind = await _discover_kind(client, rule_resource)
            if kind is not None:
                kinds[rule_resource] = kind
    referenced_kinds = [*kinds.values(), *([param] if (param := policy_check.param_kind(policy)) else [])]
    for kind in referenced_kinds:
        if schema.definition_of(kind) is None and (kind.group, kind.version) not in documents:
            documents[kind.group, kind.version] = await _fetch_openapi_document(client, kind)

    def cel_type_of(kind: GroupVersionKind) -> Type | None:
        definition_name = schema.definition_of(kind)
        if definition_name is not None:
            return schemas.from_definition(definition_name)
        return _custom_resource_cel_type(documents.get((kind.group, kind.version)) or {}, kind)

    return policy_check.Kinds(kinds.get, cel_type_of)


async def _fetch_json(client: Client, group: str, version: str, root: str = "") -> Object:
    """Fetches a group version's document, or returns an empty one if the server responds with an error."""
    try:
        response = await client.raw("GET", root + url_paths.group_version(group, version))
    except StatusError:
        return {}
    decoded_body: Any = msgspec.json.decode(response)
    return decoded_body if isinstance(decoded_body, dict) else {}


async def _discover_kind(client: Client, rule_resource: policy_check.RuleResource) -> GroupVersionKind | None:
    resource_list = await _fetch_json(client, rule_resource.group, rule_resource.version)
    for item in resource_list.get("resources") or ():
        if item.get("name") == rule_resource.resource:
            return GroupVersionKind(rule_resource.group, rule_resource.version, item.get("kind") or "")
    return None


async def _fetch_openapi_document(client: Client, kind: GroupVersionKind) -> Object:
    return await _fetch_json(client, kind.group, kind.version, "/openapi/v3")


def _custom_resource_cel_type(document: Object, kind: GroupVersionKind) -> Type | None:
    for candidate in ((document.get("components") or {}).get("schemas") or {}).values():
        for gvk in candidate.get("x-kubernetes-group-version-kind") or ():
            if (gvk.get("group"), gvk.get("version"), gvk.get("kind")) == tuple(kind):
                cel_type = schemas.from_schema(candidate, is_resource_root=True, name=kind.kind)
                metadata = schemas.from_definition(schema.OBJECT_META)
                if cel_type is None or cel_type.fields is None or metadata is None:
                    return cel_type
                return types.Type(
                    "struct",
                    cel_type.name,
                    fields={**cel_type.fields, "metadata": metadata},
                    names=cel_type.json_field_names,
                )
    return None
