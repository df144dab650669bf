"""The authorizer interface and its attributes and decisions.

Source: k8s.io/apiserver/pkg/authorization/authorizer.
"""

from typing import Literal, NamedTuple, Protocol

import msgspec

from control_plane.api import errors
from control_plane.api.selectors import Requirement
from control_plane.apiserver.request import UserInfo


class AuthorizationAttributes(msgspec.Struct, frozen=True, kw_only=True):
    """The attributes of a request to authorize.

    Selectors are either a request's raw text or an access review's requirements, which take precedence. None
    means absent, and an empty tuple means that no requirement was understood.
    """

    user: UserInfo
    verb: str
    is_resource_request: bool
    group: str = ""
    version: str = ""
    namespace: str = ""
    resource: str = ""
    subresource: str = ""
    name: str = ""
    path: str = ""
    field_selector: str = ""
    label_selector: str = ""
    field_requirements: tuple[Requirement, ...] | None = None
    label_requirements: tuple[Requirement, ...] | None = None


class Decision(msgspec.Struct, frozen=True):
    """An authorizer's decision.

    ``reason`` goes to the client and the audit log. An ``error`` causes a 500 unless the request is allowed.
    """

    verdict: Literal["allow", "deny", "no-opinion"]
    reason: str = ""
    error: str = ""

    @property
    def allowed(self) -> bool:
        return self.verdict == "allow"


class Authorizer(Protocol):
    """Decides whether a request is allowed."""

    async def authorize(self, attributes: AuthorizationAttributes) -> Decision: ...


class Rules(NamedTuple):
    """A user's permissions, for a SelfSubjectRulesReview."""

    resource: list[dict[str, object]]
    non_resource: list[dict[str, object]]
    incomplete: bool
    error: str = ""


class RuleResolver(Protocol):
    """Lists a user's permissions in a namespace."""

    def rules_for(self, user: UserInfo, namespace: str) -> Rules: ...


def forbidden_error(attributes: AuthorizationAttributes, reason: str) -> errors.StatusError:
    """Builds the 403 error with upstream's message.

    Source: k8s.io/apiserver/pkg/endpoints/handlers/responsewriters/errors.go (forbiddenMessage).
    """
    if attributes.is_resource_request:
        resource = attributes.resource
        if attributes.subresource:
            resource += "/" + attributes.subresource
        scope = (
            f'in the namespace "{attributes.namespace}"' if attributes.namespace else "at the cluster scope"
        )
        detail = (
            f'User "{attributes.user.name}" cannot {attributes.verb} resource "{resource}" '
            f'in API group "{attributes.group}" {scope}'
        )
    else:
        detail = f'User "{attributes.user.name}" cannot {attributes.verb} path "{attributes.path}"'
    if reason:
        detail += f": {reason}"
    return errors.forbidden(attributes.resource, attributes.name, detail, attributes.group)
