"""Handles the lock and pending resources that an interrupted Pulumi run leaves behind.

There is no I/O here; `automation` applies the results.
"""

from __future__ import annotations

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


_HOLDER = re.compile(r"^\s*(\S+): created by (\S*)@(\S*) \(pid (\d+)\) at (\S+)", re.MULTILINE)


def holders(output: str) -> tuple[LockHolder, ...]:
    """Return the lock holders named in the engine's error, or none for other errors."""
    if "currently locked by" not in output:
        return ()
    return tuple(
        LockHolder(lock, user, host, int(pid), since)
        for lock, user, host, pid, since in _HOLDER.findall(output)
    )


class PendingCreation(msgspec.Struct, frozen=True):
    """A pending resource that may or may not exist, with the inputs that it was requested with."""

    urn: str
    kind: str
    name: str
    inputs: Mapping[str, Any]


def creations(deployment: Mapping[str, Any]) -> tuple[PendingCreation, ...]:
    """Return the resources that were being created when the engine stopped."""
    return tuple(
        PendingCreation(one["urn"], one["type"], one["urn"].rpartition("::")[2], one.get("inputs") or {})
        for operation in deployment.get("pending_operations") or ()
        if operation["type"] == "creating" and (one := operation["resource"]).get("custom")
    )


def resolve_pending(deployment: Mapping[str, Any], found: Mapping[str, str]) -> dict[str, Any]:
    """Return the state with pending creations resolved. `found` has cloud IDs by URN.

    Found resources are added for the next refresh to read. The others are dropped, to be created again.
    """
    pending = deployment.get("pending_operations") or ()
    taken = [
        {**operation["resource"], "id": found[operation["resource"]["urn"]]}
        for operation in pending
        if operation["type"] == "creating" and operation["resource"]["urn"] in found
    ]
    # Mark the resources that they replace for deletion.
    old = [
        {**one, "delete": True} if one["urn"] in found else one for one in deployment.get("resources") or ()
    ]
    return {
        **deployment,
        "resources": [*old, *taken],
        "pending_operations": [one for one in pending if one["type"] != "creating"],
    }


def retain_on_delete(deployment: Mapping[str, Any], kind: str) -> dict[str, Any]:
    """Return the state with `retainOnDelete` set on all resources of a type."""
    resources = deployment.get("resources") or ()
    return {
        **deployment,
        "resources": [{**one, "retainOnDelete": True} if one["type"] == kind else one for one in resources],
    }


def unprotected(
    deployment: Mapping[str, Any], which: Collection[tuple[str, str]] | None = None
) -> Mapping[str, Any]:
    """Return the state with the given types and names unprotected, or all resources for None."""

    def is_free(one: Mapping[str, Any]) -> bool:
        return which is None or (one["type"], one["urn"].rpartition("::")[2]) in which

    resources = deployment.get("resources") or ()
    if not any(one.get("protect") and is_free(one) for one in resources):
        return deployment
    return {
        **deployment,
        "resources": [
            {**one, "protect": False} if one.get("protect") and is_free(one) else one for one in resources
        ],
    }
