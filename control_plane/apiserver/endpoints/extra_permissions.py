"""Authorization checks that some requests need in addition to their own verb."""

import msgspec

from control_plane.api import errors
from control_plane.apiserver.authorization.interface import (
    AuthorizationAttributes,
    Authorizer,
    forbidden_error,
)
from control_plane.apiserver.request import RequestContext


def attributes_for_create_verb(context: RequestContext) -> AuthorizationAttributes:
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


async def require_verb(authorizer: Authorizer | None, context: RequestContext, verb: str) -> None:
    """Requires that the user may also use ``verb`` on the request's resource.

    Raises: StatusError 403, or 500 if the authorizer failed.
    """
    if authorizer is None:
        raise errors.internal_error("no authorizer available")
    attributes = msgspec.structs.replace(attributes_for_create_verb(context), verb=verb)
    decision = await authorizer.authorize(attributes)
    if decision.allowed:
        return
    if decision.error:
        raise errors.internal_error(decision.error)
    raise forbidden_error(attributes, decision.reason)
