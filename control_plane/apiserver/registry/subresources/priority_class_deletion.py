"""Protects the system PriorityClasses, without which critical pods cannot be created.

Source: kubernetes/kubernetes pkg/registry/scheduling/priorityclass/storage.
"""

from control_plane.api import errors
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.registry.interface import DeleteOptions, Reply, Validating
from control_plane.apiserver.registry.validation.priority_classes import SYSTEM_PRIORITIES
from control_plane.apiserver.request import RequestContext


class PriorityClassRegistry(GenericRegistry):
    """Rejects the deletion of a system PriorityClass by name. As upstream, ``deletecollection`` works."""

    async def delete(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        options: DeleteOptions,
        validating: Validating,
    ) -> tuple[Reply, bool]:
        if name in SYSTEM_PRIORITIES and context.info.verb != "deletecollection":
            detail = "this is a system priority class and cannot be deleted"
            raise errors.forbidden(self.resource.resource, name, detail, self.resource.group)
        return await super().delete(context, namespace, name, options, validating)
