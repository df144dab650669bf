"""Handles the lock and pending resources that an interrupted Pulumi run leaves behind.

There is no I/O here; `automation` applies the results.
"""

import re
from collections.abc import Collection, Mapping
from typing import Any

import msgspec


class LockHolder(msgspec.Struct, frozen=True):
    """The holder of a stack lock, as the engine reports it. `lock` is the lock's location."""

    lock: str
    user: str
    host: str
    pid: int
    since: str


_HOLDER_PATTERN = re.compile(r"^\s*(\S+): created by (\S*)@(\S*) \(pid (\d+)\) at (\S+)", re.MULTILINE)


def parse_lock_holders(output: str) -> tuple[LockHolder, ...]:
    """Return the lock holders named in the engine's error, or none for other errors."""
    if "currently locked by" not in output:
        return ()
    return tuple(
        LockHolder(lock, user, host, int(pid), locked_at)
        for lock, user, host, pid, locked_at in _HOLDER_PATTERN.findall(output)
    )


class PendingCreation(msgspec.Struct, frozen=True):
    """A pending resource that may or may not exist, with the inputs that it was requested with."""

    urn: str
    kind: str
    name: str
    inputs: Mapping[str, Any]


def pending_creations(deployment: Mapping[str, Any]) -> tuple[PendingCreation, ...]:
    """Return the resources that were being created when the engine stopped."""
    return tuple(
        PendingCreation(
            resource["urn"],
            resource["type"],
            resource["urn"].rpartition("::")[2],
            resource.get("inputs") or {},
        )
        for operation in deployment.get("pending_operations") or ()
        if operation["type"] == "creating" and (resource := operation["resource"]).get("custom")
    )


def resolve_pending(deployment: Mapping[str, Any], cloud_ids: Mapping[str, str]) -> dict[str, Any]:
    """Return the state with pending creations resolved. `cloud_ids` has cloud IDs by URN.

    Found resources are added for the next refresh to read. The others are dropped, to be created again.
    """
    pending_operations = deployment.get("pending_operations") or ()
    imported_resources = [
        {**operation["resource"], "id": cloud_ids[operation["resource"]["urn"]]}
        for operation in pending_operations
        if operation["type"] == "creating" and operation["resource"]["urn"] in cloud_ids
    ]
    # Mark the resources that they replace for deletion.
    old_resources = [
        {**resource, "delete": True} if resource["urn"] in cloud_ids else resource
        for resource in deployment.get("resources") or ()
    ]
    return {
        **deployment,
        "resources": [*old_resources, *imported_resources],
        "pending_operations": [
            operation for operation in pending_operations if operation["type"] != "creating"
        ],
    }


def retain_on_delete(deployment: Mapping[str, Any], kind: str) -> dict[str, Any]:
    """Return the state with `retainOnDelete` set on all resources of a type."""
    resources = deployment.get("resources") or ()
    return {
        **deployment,
        "resources": [
            {**resource, "retainOnDelete": True} if resource["type"] == kind else resource
            for resource in resources
        ],
    }


def unprotect_resources(
    deployment: Mapping[str, Any], selection: Collection[tuple[str, str]] | None = None
) -> Mapping[str, Any]:
    """Return the state with the given types and names unprotected, or all resources for None."""

    def is_selected(resource: Mapping[str, Any]) -> bool:
        return selection is None or (resource["type"], resource["urn"].rpartition("::")[2]) in selection

    resources = deployment.get("resources") or ()
    if not any(resource.get("protect") and is_selected(resource) for resource in resources):
        return deployment
    return {
        **deployment,
        "resources": [
            {**resource, "protect": False} if resource.get("protect") and is_selected(resource) else resource
            for resource in resources
        ],
    }
