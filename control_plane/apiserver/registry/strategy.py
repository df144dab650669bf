"""Defines ``Strategy``, which holds the resource-specific rules for the generic registry.

A strategy is made of small pure functions. ``default``, ``prepare_create`` and ``prepare_update`` change the
new object in place (its top level and its ``metadata`` belong to the request; anything deeper is copied
before it is changed on an update, because a patched object shares parts with the old one). ``validate``
functions change nothing.

Source: k8s.io/apiserver/pkg/registry/rest (create.go, update.go, delete.go).
"""

from collections.abc import Callable
from datetime import datetime
from typing import Literal

import msgspec

from control_plane.api import validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.request import RequestContext

type Default = Callable[[Object], None]
type PrepareCreate = Callable[[RequestContext, Object], None]
#: (context, new, old)
type PrepareUpdate = Callable[[RequestContext, Object, Object], None]
type Validate = Callable[[Object], list[FieldError]]
#: (new, old)
type ValidateUpdate = Callable[[Object, Object], list[FieldError]]
type CheckName = Callable[[str, bool], list[str]]
type Fields = Callable[[Object], dict[str, str]]
#: Takes the object and the requested grace period, if any, and returns the seconds to wait.
type GracePeriod = Callable[[Object, int | None], int]
#: Validation that depends on the request, such as its API group. Takes (context, new, old or None).
type ValidateRequest = Callable[[RequestContext, Object, Object | None], list[FieldError]]
#: (new object, old object or None) → texts for ``Warning`` headers.
type Warnings = Callable[[Object, Object | None], list[str]]
type Policy = Literal["Background", "Orphan", "Unsupported"]


def no_defaults(obj: Object) -> None:
    """The default function of kinds that have no defaults."""


def no_errors(obj: Object) -> list[FieldError]:
    return []


def no_update_errors(obj: Object, old: Object) -> list[FieldError]:
    return []


def validate_path_segment_name(name: str, prefix: bool) -> list[str]:
    """Accepts any name that is a valid URL path segment, as RBAC does."""
    return validation_names.is_path_segment_name(name)


class Strategy(msgspec.Struct, frozen=True, kw_only=True):
    """The defaulting, preparation and validation rules of one resource.

    With ``generation``, metadata.generation starts at 1 and counts changes of ``generation_of``. ``fields``
    returns the selectable fields other than name and namespace, ``field_names`` lists them, and
    ``field_error`` is the format string for unsupported ones. ``grace_period`` enables graceful deletion.
    """

    default: Default = no_defaults
    prepare_create: tuple[PrepareCreate, ...] = ()
    prepare_update: tuple[PrepareUpdate, ...] = ()
    validate: Validate = no_errors
    validate_update: ValidateUpdate = no_update_errors
    validate_request: ValidateRequest | None = None
    #: Takes (new, old), and returns the old object with the new addresses, if the installer may assign them.
    with_reassigned_addresses: Callable[[Object, Object], Object] = lambda new, old: old
    check_name: CheckName = validation_names.name_is_dns_subdomain
    #: Replaces ``check_name`` if the valid name depends on the object.
    check_name_of: Callable[[Object], CheckName] | None = None
    #: The check on updates, where only ``generateName`` can change.
    check_name_again: CheckName | None = None
    generation: bool = False
    generation_of: Callable[[Object], object] = lambda obj: obj.get("spec")
    #: Whether a field can hold any JSON value.
    has_untyped_fields: bool = False
    fields: Fields | None = None
    #: The paths of all that ``fields`` reads. With them, the cache does not decode the rest of an object.
    fields_read: tuple[str, ...] = ()
    field_names: frozenset[str] = frozenset()
    field_error: str = ""
    unconditional_update: bool = True
    create_on_update: bool = False
    keeps_status_on_create: bool = False
    grace_period: GracePeriod | None = None
    policy: Policy = "Background"
    warnings: Warnings | None = None
    status_warnings: Warnings | None = None
    #: The warning for a deletion that names no propagation policy.
    orphan_warning: str = ""
    ttl: int = 0
    #: What a status update keeps of the old metadata.
    status_keeps: tuple[str, ...] = ()
    prepare_status: tuple[PrepareUpdate, ...] = ()
    validate_status: ValidateUpdate = no_update_errors


#: Metadata that status updates of newer kinds leave alone (ResetObjectMetaForStatus).
ALL_METADATA = ("labels", "annotations", "finalizers", "ownerReferences", "deletionTimestamp", "selfLink")
NAME_FIELDS = frozenset(("metadata.name", "metadata.namespace"))


def unsupported_field_error(strategy: Strategy, names: list[str]) -> str:
    """Returns upstream's error for the first unsupported field selector, or an empty string."""
    for name in names:
        if name in NAME_FIELDS or name in strategy.field_names:
            continue
        if strategy.field_error:
            return strategy.field_error.format(name)
        return f'"{name}" is not a known field selector: only "metadata.name", "metadata.namespace"'
    return ""


type Now = Callable[[], datetime]
