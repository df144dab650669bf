"""Authorization checks that some requests need in addition to their own verb."""

from __future__ import annotations

from control_plane.apiserver.authorization.interface import AuthorizationAttributes
from control_plane.apiserver.request import RequestContext


def creating(context: RequestContext) -> AuthorizationAttributes:
    """Returns the attributes for a ``create`` check on the request's resource."""
    info = context.info
    return AuthorizationAttributes(
        user=context.user,
        verb="create",
        is_resource_request=True,
        group=info.group,
        version=info.version,
        namespace=info.namespace,
        resource=info.resource,
        subresource=info.subresource,
        name=info.name,
        path=info.path,
    )
