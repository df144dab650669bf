"""Classifies and validates resource names such as cpu, huge pages and extended resources.

Source: kubernetes/kubernetes pkg/apis/core/helper/helpers.go.
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, memo, quantity, validation_names
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

_CONTAINER: Final = frozenset(("cpu", "memory", "ephemeral-storage"))
COUNTED: Final = frozenset(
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
_QUOTA: Final = (
    COUNTED
    | _CONTAINER
    | {f"requests.{name}" for name in ("cpu", "memory", "storage", "ephemeral-storage")}
    | {f"limits.{name}" for name in ("cpu", "memory", "ephemeral-storage")}
)
_STANDARD: Final = _QUOTA | {"storage"}


def _huge_pages_of_quota(name: str) -> bool:
    return name.startswith(("hugepages-", "requests.hugepages-"))


def is_huge_pages(name: str) -> bool:
    return name.startswith("hugepages-")


def is_native(name: str) -> bool:
    return "/" not in name or "kubernetes.io/" in name


@memo.bounded_cache(4096)
def is_extended(name: str) -> bool:
    """Whether the name is an extended resource, such as a device."""
    if is_native(name) or name.startswith("requests."):
        return False
    return not validation_names.is_qualified_name(f"requests.{name}")


def may_be_overcommitted(name: str) -> bool:
    return is_native(name) and not is_huge_pages(name)


def is_whole(name: str) -> bool:
    """Whether the resource only allows integer quantities."""
    return name in COUNTED or is_extended(name)


def is_standard_for_quota(name: str) -> bool:
    return name in _QUOTA or _huge_pages_of_quota(name)


@memo.bounded_cache(4096)
def problems(name: str) -> tuple[str, ...]:
    """Validates any resource name."""
    found = tuple(validation_names.is_qualified_name(name))
    if not found and "/" not in name and name not in _STANDARD and not _huge_pages_of_quota(name):
        return ("must be a standard resource type or fully qualified",)
    return found


@memo.bounded_cache(4096)
def container_problems(name: str) -> tuple[str, ...]:
    """Validates a resource name in a container's requests or limits."""
    found = problems(name)
    if "/" not in name:
        if name not in _CONTAINER and not is_huge_pages(name):
            return (*found, "must be a standard resource for containers")
    elif not is_native(name) and not is_extended(name):
        return (*found, "doesn't follow extended resource name standard")
    return found


@memo.bounded_cache(4096)
def quota_problems(name: str) -> tuple[str, ...]:
    found = problems(name)
    if "/" not in name and not is_standard_for_quota(name):
        return (*found, "must be a standard resource for quota")
    return found


def amount(name: str, text: object, path: str, found: Found) -> None:
    """Requires a quantity to be non-negative, and an integer if the resource is indivisible."""
    if common.quantity_problem(text, path, found):
        return
    if is_whole(name) and not quantity.is_whole(str(text)):
        found.append(errors.field_invalid(path, text, "must be an integer"))


def basic_amount(text: object, path: str, found: Found) -> None:
    whole = quantity.value(str(text))
    if whole < 0:
        found.append(errors.field_invalid(path, whole, "must be a valid resource quantity"))
