"""The base class and error helpers for admission plugins.

A plugin declares its resources and operations in two tables, and is only called for those.

Source: k8s.io/apiserver/pkg/admission (interfaces.go, handler.go, errors.go).
"""

from collections.abc import Iterable, Mapping
from typing import ClassVar, NamedTuple

from control_plane.api import errors, meta
from control_plane.apiserver.admission.interface import AdmissionAttributes, Operation


class Target(NamedTuple):
    """The resource that a request addresses."""

    group: str
    resource: str
    subresource: str = ""


type Scope = Mapping[Target, tuple[Operation, ...]]
CREATE: tuple[Operation, ...] = ("CREATE",)
UPDATE: tuple[Operation, ...] = ("UPDATE",)
WRITE: tuple[Operation, ...] = ("CREATE", "UPDATE")
PODS = Target("", "pods")


class Plugin:
    """The base class of admission plugins.

    ``mutates`` and ``validates`` list the requests for each phase. Plugins for all resources override
    ``is_mutating`` or ``is_validating`` instead.
    """

    name: ClassVar[str]
    mutates: ClassVar[Scope] = {}
    validates: ClassVar[Scope] = {}

    def is_mutating(self, target: Target, operation: Operation) -> bool:
        return operation in self.mutates.get(target, ())

    def is_validating(self, target: Target, operation: Operation) -> bool:
        return operation in self.validates.get(target, ())

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        """Changes ``attributes.object`` in place.

        Raises: StatusError to reject the request.
        """

    async def validate(self, attributes: AdmissionAttributes) -> None:
        """Checks the request without changing it.

        Raises: StatusError to reject the request.
        """


def forbidden_error(attributes: AdmissionAttributes, detail: str) -> errors.StatusError:
    """Returns a 403 error for the request's object, using ``generateName`` if it has no name yet."""
    name = attributes.name
    if not name and attributes.object is not None:
        metadata = meta.metadata(attributes.object)
        name = metadata.get("name") or metadata.get("generateName") or ""
    return errors.forbidden(attributes.resource, name, detail, attributes.group)


def format_aggregate(problems: Iterable[str]) -> str:
    """Formats messages like upstream's aggregate errors."""
    distinct_problems = list(dict.fromkeys(problems))
    return distinct_problems[0] if len(distinct_problems) == 1 else "[" + ", ".join(distinct_problems) + "]"


def unknown_error(message: str) -> errors.StatusError:
    """Returns the 500 error that upstream sends when a plugin returns a plain Go error."""
    return errors.StatusError(500, "", message)
