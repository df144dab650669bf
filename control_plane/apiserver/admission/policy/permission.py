"""Prevents the use of admission policies to read parameter objects without permission.

Source: kubernetes/pkg/registry/admissionregistration/{validating,mutating}admissionpolicy*/authz.go.
"""

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.objects import Objects
from control_plane.apiserver.admission.policy.selection import Kinds
from control_plane.apiserver.authorization.interface import AuthorizationAttributes, Authorizer
from control_plane.apiserver.request import MASTERS_GROUP

_GROUP = "admissionregistration.k8s.io"
_POLICIES = ("mutatingadmissionpolicies", "validatingadmissionpolicies")
_ANY_KIND: Object = {"apiVersion": "*/*", "kind": "*"}
_BINDINGS = {
    "mutatingadmissionpolicybindings": "mutatingadmissionpolicies",
    "validatingadmissionpolicybindings": "validatingadmissionpolicies",
}


class PolicyParameters(plugin.Plugin):
    """Requires read access to the parameters that a policy or binding references."""

    name = "PolicyParameters"
    validates = {plugin.Target(_GROUP, resource): plugin.WRITE for resource in (*_POLICIES, *_BINDINGS)}

    def __init__(self, objects: Objects, kinds: Kinds, authorizer: Authorizer) -> None:
        self._object_cache = objects
        self._kind_resolver = kinds
        self._authorizer = authorizer

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        if MASTERS_GROUP in attributes.context.user.groups:
            return
        spec: Object = attributes.object.get("spec") or {}
        if attributes.resource in _POLICIES:
            await self._check_policy_param_access(attributes, spec)
        else:
            await self._check_binding_param_access(attributes, spec)

    async def _check_policy_param_access(self, attributes: AdmissionAttributes, spec: Object) -> None:
        param_kind = spec.get("paramKind")
        old_param_kind = ((attributes.old_object or {}).get("spec") or {}).get("paramKind")
        if param_kind is None or param_kind == old_param_kind:
            return
        if not await self._can_read_params(attributes, "get", param_kind, "*", "*"):
            raise _permission_error(
                attributes,
                "spec.paramKind",
                f'user {_format_user(attributes)} must have "get" permission on all objects of the '
                f"referenced paramKind (kind={param_kind.get('kind')}, "
                f"apiVersion={param_kind.get('apiVersion')})",
            )

    async def _check_binding_param_access(self, attributes: AdmissionAttributes, spec: Object) -> None:
        ref = spec.get("paramRef")
        old_spec = (attributes.old_object or {}).get("spec") or {}
        if ref is None or (
            ref == old_spec.get("paramRef") and spec.get("policyName") == old_spec.get("policyName")
        ):
            return
        policies = _BINDINGS[attributes.resource]
        policy = await self._object_cache.get(policies, "", spec.get("policyName") or "")
        param_kind = ((policy or {}).get("spec") or {}).get("paramKind")
        name, namespace = ref.get("name") or "", ref.get("namespace") or ""
        verb = "get" if name else "list"
        # If the parameter kind is not known yet, the user must be able to read every kind.
        if await self._can_read_params(attributes, verb, param_kind or _ANY_KIND, name, namespace):
            return
        denial = f'user {_format_user(attributes)} does not have "{verb}" permission'
        if policy is None:
            lookup_text = f"get policy {spec.get('policyName')}"
        elif param_kind is not None and self._param_resource_name(param_kind) == "*":
            lookup_text = f"resolve paramKind &{{{param_kind.get('apiVersion')} {param_kind.get('kind')}}}"
        else:
            raise _permission_error(
                attributes, "spec.paramRef", f"{denial} on the object referenced by paramRef"
            )
        raise _permission_error(
            attributes,
            "spec.paramRef",
            f"unable to {lookup_text} to determine minimum required permissions and {denial} for all groups, "
            "versions and resources",
        )

    def _param_resource_name(self, param_kind: Object) -> str:
        """Returns the resource that serves a ``paramKind``, or ``*`` if there is none."""
        group, _, version = (param_kind.get("apiVersion") or "").rpartition("/")
        resource = self._kind_resolver.resource_for_kind(group, version, param_kind.get("kind") or "")
        return "*" if resource is None else resource.resource

    async def _can_read_params(
        self, attributes: AdmissionAttributes, verb: str, param_kind: Object, name: str, namespace: str
    ) -> bool:
        group, _, version = (param_kind.get("apiVersion") or "").rpartition("/")
        decision = await self._authorizer.authorize(
            AuthorizationAttributes(
                user=attributes.context.user,
                verb=verb,
                is_resource_request=True,
                group=group,
                version=version,
                namespace=namespace,
                resource=self._param_resource_name(param_kind),
                name=name,
            )
        )
        return decision.allowed


def _permission_error(attributes: AdmissionAttributes, path: str, detail: str) -> errors.StatusError:
    """Upstream checks the permission during validation, so a denial is a 422."""
    return errors.invalid(
        attributes.kind.kind, attributes.name, [errors.field_forbidden(path, detail)], _GROUP
    )


def _format_user(attributes: AdmissionAttributes) -> str:
    """Formats the requesting user as Go does."""
    user = attributes.context.user
    extra_text = " ".join(f"{key}:[{' '.join(values)}]" for key, values in sorted(user.extra.items()))
    return f"&{{{user.name} {user.uid} [{' '.join(user.groups)}] map[{extra_text}]}}"
