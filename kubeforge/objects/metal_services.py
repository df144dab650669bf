"""Releases the Services of a removed `metal_load_balancer`, whose controller no longer runs to do so."""

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, name_of, namespace_of
from control_plane.api.resources import CLUSTER_ROLES, SERVICES
from control_plane.client import rest
from kubeforge.api_session import FIELD_MANAGER
from kubeforge.objects import applying, field_ownership, manifests

_FINALIZER = "service.kubernetes.io/load-balancer-cleanup"
_CONTROLLER = "cloud-controller-manager"


async def had_controller(api: rest.Client) -> bool:
    """Return whether the cluster still has the ClusterRole of KubeForge's cloud-controller-manager.

    Earlier releases left it behind, so another controller's manifests may have been applied over it since.
    """
    roles = await api.list(CLUSTER_ROLES, field_selector=f"metadata.name=system:{_CONTROLLER}")
    return any(
        manifests.is_managed_by_kubeforge(role)
        and (
            field_ownership.applied_fields(role, applying.BUILTIN_MANAGER)
            or all(
                (entry["manager"], entry["operation"]) == (FIELD_MANAGER, "Update")
                for entry in role["metadata"].get("managedFields") or ()
            )
        )
        for role in roles.items
    )


async def release(api: rest.Client, *, dry_run: bool) -> list[str]:
    """Remove the controller's addresses and finalizer from Services, and return their display names."""
    services = [service for service in (await api.list(SERVICES)).items if _has_our_finalizer(service)]
    for service in () if dry_run else services:
        try:
            await _release(api, service)
        except api_errors.StatusError as error:
            if not api_errors.is_not_found(error):
                raise
    return [f"Service {namespace_of(service)}/{name_of(service)}" for service in services]


async def _release(api: rest.Client, service: Object) -> None:
    name, namespace = name_of(service), namespace_of(service)
    # The finalizer goes last, so that an interrupted run finds the Service again.
    if "f:ingress" in _controller_fields(service, "f:status", "f:loadBalancer"):
        status = {"status": {"loadBalancer": {"ingress": None}}}
        await api.patch(SERVICES, name, status, namespace, subresource="status")
    patch = {"metadata": {"$deleteFromPrimitiveList/finalizers": [_FINALIZER]}}
    await api.patch(SERVICES, name, patch, namespace, patch_type="application/strategic-merge-patch+json")


def _has_our_finalizer(service: Object) -> bool:
    return f'v:"{_FINALIZER}"' in _controller_fields(service, "f:metadata", "f:finalizers")


def _controller_fields(service: Object, parent: str, field: str) -> set[str]:
    """Return what the controller set in a field. Another load balancer may have written it since."""
    return {
        step
        for entry in service["metadata"].get("managedFields") or ()
        if entry.get("manager") == _CONTROLLER
        for step in (entry.get("fieldsV1") or {}).get(parent, {}).get(field, {})
    }
