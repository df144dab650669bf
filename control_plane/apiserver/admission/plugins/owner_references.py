"""Enforces the permissions that are needed to change ``ownerReferences``.

Source: kubernetes/plugin/pkg/admission/gc/gc_admission.go.
"""

from collections.abc import Callable, Iterable

from control_plane.api import meta, scheme, v1
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation
from control_plane.apiserver.authorization import interface

#: The resources that serve a kind.
type FindKind = Callable[[str, str, str], scheme.Resource | None]
_POD_STATUS = plugin.Target("", "pods", "status")


class OwnerReferencesPermissionEnforcement(plugin.Plugin):
    """Requires ``delete`` to change owners, and access to their finalizers to block their deletion."""

    name = "OwnerReferencesPermissionEnforcement"

    def __init__(
        self, authorizer: interface.Authorizer, find_kind: FindKind = scheme.resource_for_kind
    ) -> None:
        self._authorizer = authorizer
        self._find_kind = find_kind

    def is_validating(self, target: plugin.Target, operation: Operation) -> bool:
        # Kubelets update pod status often, and that never changes the owners.
        return operation in ("CREATE", "UPDATE") and target != _POD_STATUS

    async def validate(self, attributes: AdmissionAttributes) -> None:
        new, old = _owner_references(attributes.object), _owner_references(attributes.old_object)
        if new == old:
            return
        if attributes.operation != "CREATE":
            await self._check_delete_permission(attributes)
        blocking_references = _newly_blocking_references(new, old)
        if not blocking_references or await self._can_finalize_any_resource(attributes):
            return
        pacer = offloading.Pacer()
        for reference in blocking_references:
            if pacer.is_pause_due:
                await pacer.pause()
            await self._check_finalizer_permission(attributes, reference)

    async def _can_finalize_any_resource(self, attributes: AdmissionAttributes) -> bool:
        """Such a user can also name an owner whose kind is not served yet, as a restore may."""
        wildcard_attributes = interface.AuthorizationAttributes(
            user=attributes.context.user,
            verb="update",
            is_resource_request=True,
            group="*",
            version="*",
            resource="*",
            subresource="finalizers",
            name="*",
        )
        return (await self._authorizer.authorize(wildcard_attributes)).allowed

    async def _check_delete_permission(self, attributes: AdmissionAttributes) -> None:
        authz_attributes = interface.AuthorizationAttributes(
            user=attributes.context.user,
            verb="delete",
            is_resource_request=True,
            group=attributes.group,
            version=attributes.version,
            namespace=attributes.namespace,
            resource=attributes.resource,
            subresource=attributes.subresource,
            name=attributes.name,
        )
        decision = await self._authorizer.authorize(authz_attributes)
        if not decision.allowed:
            detail = f"cannot set an ownerRef on a resource you can't delete: {decision.reason}, <nil>"
            raise plugin.forbidden_error(attributes, detail)

    async def _check_finalizer_permission(
        self, attributes: AdmissionAttributes, reference: v1.OwnerReference
    ) -> None:
        api_version, kind = str(reference.get("apiVersion") or ""), str(reference.get("kind") or "")
        group, _, version = api_version.rpartition("/")
        resource = self._find_kind(group, version, kind)
        if resource is None:
            raise plugin.forbidden_error(
                attributes,
                "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion "
                f'{api_version} Kind {kind}: no matches for kind "{kind}" in version "{api_version}"',
            )
        authz_attributes = interface.AuthorizationAttributes(
            user=attributes.context.user,
            verb="update",
            is_resource_request=True,
            group=group,
            version=version,
            namespace=attributes.namespace if resource.namespaced else "",
            resource=resource.resource,
            subresource="finalizers",
            name=str(reference.get("name") or ""),
        )
        decision = await self._authorizer.authorize(authz_attributes)
        if not decision.allowed:
            raise plugin.forbidden_error(
                attributes,
                "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set "
                f"finalizers on: {decision.reason}, <nil>",
            )


def _owner_references(obj: Object | None) -> list[v1.OwnerReference]:
    return list(meta.owner_references(obj)) if obj is not None else []


def _newly_blocking_references(
    new: Iterable[v1.OwnerReference], old: Iterable[v1.OwnerReference]
) -> list[v1.OwnerReference]:
    old_blocking_uids = {reference.get("uid") for reference in old if reference.get("blockOwnerDeletion")}
    return [
        reference
        for reference in new
        if reference.get("blockOwnerDeletion") and reference.get("uid") not in old_blocking_uids
    ]
