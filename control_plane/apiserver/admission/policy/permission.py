"""Prevents the use of admission policies to read parameter objects without permission.

Source: kubernetes/pkg/registry/admissionregistration/{validating,mutating}admissionpolicy*/authz.go.
"""

from __future__ import annotations

from control_plane.api.meta import Object
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.objects import Objects
from control_plane.apiserver.admission.policy.selection import Kinds
from control_plane.apiserver.authorization.interface import AuthorizationAttributes, Authorizer
from control_plane.apiserver.request import MASTERS_GROUP

_GROUP = "admissionregistration.k8s.io"
_POLICIES = ("mutatingadmissionpolicies", "validatingadmissionpolicies")
_BINDINGS = {
    "mutatingadmissionpolicybindings": "mutatingadmissionpolicies",
    "validatingadmissionpolicybindings": "validatingadmissionpolicies",
}


class PolicyParameters(plugin.Plugin):
    """Requires read access to the parameters that a policy or binding references."""

    name = "PolicyParameters"
    validates = {plugin.Target(_GROUP, resource): plugin.WRITE for resource in (*_POLICIES, *_BINDINGS)}

    def __init__(self, objects: Objects, kinds: Kinds, authorizer: Authorizer) -> None:
        self._objects = objects
        self._kinds = kinds
        self._authorizer = authorizer

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        if MASTERS_GROUP in attributes.context.user.groups:
            return
        spec: Object = attributes.object.get("spec") or {}
        if attributes.resource in _POLICIES:
            await self._policy(attributes, spec)
        else:
            await self._binding(attributes, spec)

    async def _policy(self, attributes: AdmissionAttributes, spec: Object) -> None:
        kind = spec.get("paramKind")
        old = ((attributes.old_object or {}).get("spec") or {}).get("paramKind")
        if kind is None or kind == old:
            return
        if not await self._may_read(attributes, "get", kind, "*", "*"):
            raise plugin.forbidden(
                attributes,
                f'user "{attributes.context.user.name}" must have "get" permission on all objects of the '
                f"referenced paramKind (kind={kind.get('kind')}, apiVersion={kind.get('apiVersion')})",
            )

    async def _binding(self, attributes: AdmissionAttributes, spec: Object) -> None:
        ref = spec.get("paramRef")
        old = (attributes.old_object or {}).get("spec") or {}
        if ref is None or (ref == old.get("paramRef") and spec.get("policyName") == old.get("policyName")):
            return
        policies = _BINDINGS[attributes.resource]
        policy = await self._objects.get(policies, "", spec.get("policyName") or "")
        kind = ((policy or {}).get("spec") or {}).get("paramKind")
        if kind is None:
            # The parameter kind is not known yet, so the user must be able to read every kind.
            kind = {"apiVersion": "*/*", "kind": "*"}
        name, namespace = ref.get("name") or "", ref.get("namespace") or ""
        verb = "get" if name else "list"
        if not await self._may_read(attributes, verb, kind, name, namespace):
            raise plugin.forbidden(
                attributes,
                f'user "{attributes.context.user.name}" does not have "{verb}" permission on the object '
                "referenced by paramRef",
            )

    async def _may_read(
        self, attributes: AdmissionAttributes, verb: str, kind: Object, name: str, namespace: str
    ) -> bool:
        group, _, version = (kind.get("apiVersion") or "").rpartition("/")
        found = self._kinds.of_kind(group, version, kind.get("kind") or "")
        resource = "*" if found is None else found.resource
        decision = await self._authorizer.authorize(
            AuthorizationAttributes(
                user=attributes.context.user,
                verb=verb,
                is_resource_request=True,
                group=group,
                version=version,
                namespace=namespace,
                resource=resource,
                name=name,
            )
        )
        return decision.allowed
