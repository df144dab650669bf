"""Waits for objects to become ready, and explains failures with the status of their pods."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import EVENTS, PODS, GroupVersionResource
from control_plane.client import rest
from kubeforge import errors
from kubeforge.stages.addons import health, objects, server_side_apply

_POLL = 0.5
_SHOWN = 3

Watched = tuple[GroupVersionResource, objects.Key]


class Unready(msgspec.Struct, frozen=True):
    """An object that is not ready, and why."""

    key: objects.Key
    reason: str
    failed: bool = False

    def __str__(self) -> str:
        return f"{self.key}: {self.reason}"


async def unready(api: rest.Client, watched: Iterable[Watched]) -> list[Unready]:
    """Return the objects that are not ready."""
    found = []
    for resource, key in watched:
        obj = await server_side_apply.current(api, resource, key)
        if obj is None:
            if key.kind != "Job":  # a finished Job may delete itself
                found.append(Unready(key, "it does not exist"))
            continue
        obj = {"apiVersion": resource.api_version, "kind": resource.kind, **obj}
        told = health.of(obj)
        if not told.ready:
            why = await _workload_reason(api, obj)
            found.append(Unready(key, f"{told.reason}; {why}" if why else told.reason, told.failed))
    return found


async def until_ready(
    api: rest.Client, addon: str, watched: Sequence[Watched], deadline: float, tell: Callable[[str], None]
) -> None:
    """Wait until all objects are ready.

    Raises: errors.VerifyError if one fails or `deadline` (monotonic seconds) passes.
    """
    began = time.monotonic()
    left = list(watched)
    while left:
        try:
            found = await unready(api, left)
        except (api_errors.StatusError, rest.Unavailable) as error:
            if time.monotonic() > deadline:
                raise
            tell(f"waiting for the API: {server_side_apply.error_message(error)}")
            await asyncio.sleep(_POLL)
            continue
        waiting = {one.key for one in found}
        left = [one for one in left if one[1] in waiting]
        if bad := next((one for one in found if one.failed), None):
            raise failure(addon, [bad], "has failed")
        if found and time.monotonic() > deadline:
            raise failure(addon, found, f"is not ready after {deadline - began:.0f} s")
        if found:
            tell(summary(found))
            await asyncio.sleep(_POLL)


def summary(found: Sequence[Unready]) -> str:
    more = f", and {len(found) - 1} more" if len(found) > 1 else ""
    return f"waiting for {found[0]}{more}"


def failure(addon: str, found: Sequence[Unready], what: str) -> errors.VerifyError:
    """Build an error that names the first few objects, with a kubectl command as its hint."""
    first = found[0]
    told = "; ".join(map(str, found[:_SHOWN]))
    more = f" (and {len(found) - _SHOWN} more)" if len(found) > _SHOWN else ""
    where = f" -n {first.key.namespace}" if first.key.namespace else ""
    return errors.VerifyError(
        f"add-on {addon} {what}: {told}{more}",
        hint=f"see: kubectl describe {first.key.kind.lower()} {first.key.name}{where}; then: kubeforge up",
    )


async def _workload_reason(api: rest.Client, obj: Object) -> str:
    """Explain a workload's state from its pods' status, or else from the latest warning Event."""
    namespace = obj["metadata"].get("namespace", "")
    selector = ((obj.get("spec") or {}).get("selector") or {}) if obj["kind"] != "Pod" else {}
    labels = selector.get("matchLabels") if isinstance(selector, dict) else None
    if not labels or not namespace:
        return ""
    text = ",".join(f"{name}={value}" for name, value in labels.items())
    pods = (await api.list(PODS, namespace, label_selector=text)).items
    name, told = health.worst(pods)
    if told:
        return f"pod {name}: {told}"
    names = {pod["metadata"]["name"] for pod in pods if not health.of(pod).ready} or {obj["metadata"]["name"]}
    events = (await api.list(EVENTS, namespace, field_selector="type=Warning")).items
    about = [one for one in events if (one.get("involvedObject") or {}).get("name") in names]
    if not about:
        return ""
    last = max(about, key=lambda one: str(one.get("lastTimestamp") or one.get("eventTime") or ""))
    return f"{last['involvedObject']['name']}: {' '.join(str(last.get('message') or '').split())}"
