"""What a run leaves that was cut off (a closed terminal, a killed engine, no power): its lock, and resources
that were being made. Pure; `automation` acts on it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any

import msgspec


class Holder(msgspec.Struct, frozen=True):
    """Who holds a stack's lock, as the engine tells it; `lock` is where."""

    lock: str
    user: str
    host: str
    pid: int
    since: str


_HOLDER = re.compile(r"^\s*(\S+): created by (\S*)@(\S*) \(pid (\d+)\) at (\S+)", re.MULTILINE)


def holders(output: str) -> tuple[Holder, ...]:
    """Those that the engine's refusal names; none when it was refused for another reason."""
    if "currently locked by" not in output:
        return ()
    return tuple(
        Holder(lock, user, host, int(pid), since) for lock, user, host, pid, since in _HOLDER.findall(output)
    )


class Creation(msgspec.Struct, frozen=True):
    """A resource that may or may not be in the cloud; `inputs` are those that it was asked for with."""

    urn: str
    kind: str
    name: str
    inputs: Mapping[str, Any]


def creations(deployment: Mapping[str, Any]) -> tuple[Creation, ...]:
    """What the stack's state says was being made when the engine ended."""
    return tuple(
        Creation(one["urn"], one["type"], one["urn"].rpartition("::")[2], one.get("inputs") or {})
        for operation in deployment.get("pending_operations") or ()
        if operation["type"] == "creating" and (one := operation["resource"]).get("custom")
    )


def settled(deployment: Mapping[str, Any], found: Mapping[str, str]) -> dict[str, Any]:
    """The state with those that were `found` as resources, which the next refresh reads; the others are
    forgotten and made anew. `found`: identifiers in the cloud by URN."""
    pending = deployment.get("pending_operations") or ()
    taken = [
        {**operation["resource"], "id": found[operation["resource"]["urn"]]}
        for operation in pending
        if operation["type"] == "creating" and operation["resource"]["urn"] in found
    ]
    # One that it was to replace goes then.
    old = [
        {**one, "delete": True} if one["urn"] in found else one for one in deployment.get("resources") or ()
    ]
    return {
        **deployment,
        "resources": [*old, *taken],
        "pending_operations": [one for one in pending if one["type"] != "creating"],
    }


def leaving_behind(deployment: Mapping[str, Any], kind: str) -> dict[str, Any]:
    """The state that forgets resources of a kind when they are deleted, and leaves them in the cloud."""
    resources = deployment.get("resources") or ()
    return {
        **deployment,
        "resources": [{**one, "retainOnDelete": True} if one["type"] == kind else one for one in resources],
    }


def unprotected(
    deployment: Mapping[str, Any], which: Collection[tuple[str, str]] | None = None
) -> Mapping[str, Any]:
    """The state in which these kinds and names may be deleted; everything without them."""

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
