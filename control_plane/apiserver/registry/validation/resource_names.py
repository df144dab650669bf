"""Classifies and validates resource names such as cpu, huge pages and extended resources.

Source: kubernetes/kubernetes pkg/apis/core/helper/helpers.go.
"""

from typing import Final

from control_plane.api import errors, memo, quantity, validation_names
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_CONTAINER_RESOURCES: Final = frozenset(("cpu", "memory", "ephemeral-storage"))
OBJECT_COUNT_RESOURCES: Final = frozenset(
    (
        "pods",
        "resourcequotas",
        "services",
        "replicationcontrollers",
        "secrets",
        "configmaps",
        "persistentvolumeclaims",
        "services.nodeports",
        "services.loadbalancers",
    )
)
_QUOTA_RESOURCES: Final = (
    OBJECT_COUNT_RESOURCES
    | _CONTAINER_RESOURCES
    | {f"requests.{name}" for name in ("cpu", "memory", "storage", "ephemeral-storage")}
    | {f"limits.{name}" for name in ("cpu", "memory", "ephemeral-storage")}
)
_STANDARD: Final = _QUOTA_RESOURCES | {"storage"}


def _is_quota_huge_pages(name: str) -> bool:
    return name.startswith(("hugepages-", "requests.hugepages-"))


def is_huge_pages(name: str) -> bool:
    return name.startswith("hugepages-")


def is_native_resource(name: str) -> bool:
    return "/" not in name or "kubernetes.io/" in name


@memo.bounded_cache(4096)
def is_extended_resource(name: str) -> bool:
    """Whether the name is an extended resource, such as a device."""
    if is_native_resource(name) or name.startswith("requests."):
        return False
    return not validation_names.is_qualified_name(f"requests.{name}")


def is_overcommit_allowed(name: str) -> bool:
    return is_native_resource(name) and not is_huge_pages(name)


def is_integer_resource(name: str) -> bool:
    """Whether the resource only allows integer quantities."""
    return name in OBJECT_COUNT_RESOURCES or is_extended_resource(name)


def is_standard_quota_resource(name: str) -> bool:
    return name in _QUOTA_RESOURCES or _is_quota_huge_pages(name)


@memo.bounded_cache(4096)
def name_errors(name: str) -> tuple[str, ...]:
    """Validates any resource name."""
    messages = tuple(validation_names.is_qualified_name(name))
    if not messages and "/" not in name and name not in _STANDARD and not _is_quota_huge_pages(name):
        return ("must be a standard resource type or fully qualified",)
    return messages


@memo.bounded_cache(4096)
def container_name_errors(name: str) -> tuple[str, ...]:
    """Validates a resource name in a container's requests or limits."""
    messages = name_errors(name)
    if "/" not in name:
        if name not in _CONTAINER_RESOURCES and not is_huge_pages(name):
            return (*messages, "must be a standard resource for containers")
    elif not is_native_resource(name) and not is_extended_resource(name):
        return (*messages, "doesn't follow extended resource name standard")
    return messages


@memo.bounded_cache(4096)
def quota_name_errors(name: str) -> tuple[str, ...]:
    messages = name_errors(name)
    if "/" not in name and not is_standard_quota_resource(name):
        return (*messages, "must be a standard resource for quota")
    return messages


def validate_resource_quantity(name: str, text: object, path: str, field_errors: FieldErrors) -> None:
    """Requires a quantity to be non-negative, and an integer if the resource is indivisible."""
    if common.validate_non_negative_quantity(text, path, field_errors):
        return
    if is_integer_resource(name) and not quantity.is_integer(str(text)):
        field_errors.append(errors.field_invalid(path, text, "must be an integer"))


def validate_non_negative_quantity(text: object, path: str, field_errors: FieldErrors) -> None:
    value = quantity.value(str(text))
    if value < 0:
        field_errors.append(errors.field_invalid(path, value, "must be a valid resource quantity"))
