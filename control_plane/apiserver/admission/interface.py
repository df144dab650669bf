"""The admission interface: mutating plugins change an object, and validating plugins can reject it.

Source: k8s.io/apiserver/pkg/admission.
"""

from typing import Any, Literal, Protocol

import msgspec

from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.request import RequestContext

type Operation = Literal["CREATE", "UPDATE", "DELETE", "CONNECT"]


class Reinvocation(msgspec.Struct):
    """The state for the second round of mutating admission.

    ``required`` is set when the object changed after plugins saw it, and ``again`` during the second round.
    ``values`` holds each plugin's state between the rounds.

    Source: k8s.io/apiserver/pkg/admission/reinvocation.go.
    """

    required: bool = False
    again: bool = False
    values: dict[str, Any] = msgspec.field(default_factory=dict)


class AdmissionAttributes(msgspec.Struct, kw_only=True):
    """A request under admission.

    ``object`` is None on DELETE, and ``old_object`` on CREATE and CONNECT. Mutating plugins change ``object``
    in place, because it belongs to the request.
    """

    operation: Operation
    context: RequestContext
    group: str
    version: str
    resource: str
    subresource: str
    kind: GroupVersionKind
    namespace: str
    name: str
    object: Object | None
    old_object: Object | None
    options: Object = msgspec.field(default_factory=dict)
    reinvocation: Reinvocation | None = None

    @property
    def dry_run(self) -> bool:
        return self.context.dry_run


class Admission(Protocol):
    """The admission chain. Both phases raise StatusError to reject a request."""

    async def mutate(self, attributes: AdmissionAttributes) -> None: ...

    async def validate(self, attributes: AdmissionAttributes) -> None: ...
