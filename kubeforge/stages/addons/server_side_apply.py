"""Applies one object with server-side apply.

Manual changes are reverted, but fields that a controller set are kept, such as an autoscaler's replica count
or a webhook's certificate. The field manager in a conflict distinguishes the two.

Source: kubernetes.io/docs/reference/using-api/server-side-apply.
"""

from __future__ import annotations

import asyncio
import math
import re
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest
from kubeforge.stages.addons import kinds, objects
from kubeforge.stages.builtin_objects import manifests

MANAGER = "kubeforge"
POLL = 0.25
_PEOPLE = re.compile(
    r'^conflict with "(kubectl|kubeforge|helm|before-first-apply|k9s|lens|headlamp|dashboard)', re.IGNORECASE
)
_SOON = (429, 502, 503, 504)
"""Status codes that may clear once more is running, such as an aggregated API server."""
_AT_ONCE = (404, 409, 500)
"""Status codes that clear in a moment or never, as for a new or missing namespace."""
_PASSING = ("being terminated", "failed calling webhook")
_UNFIT = re.compile(r"^failed to create typed patch object \(.*?\): (?:(\.\S+): )?(.*)$", re.DOTALL)
"""The 500 response to an object that does not match its schema."""
MOMENT = 10.0
_TOGETHER = 8
T = TypeVar("T")
R = TypeVar("R")


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """An actual or planned change to an object, with its diff."""

    action: str
    key: objects.Key
    diff: str = ""


async def each(items: Iterable[T], work: Callable[[T], Awaitable[R]]) -> list[R]:
    """Run `work` on the items with limited concurrency. Return ordered results, or raise the first error."""
    slots = asyncio.Semaphore(_TOGETHER)

    async def one(item: T) -> R:
        async with slots:
            return await work(item)

    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(one(item)) for item in items]
    except BaseExceptionGroup as failed:
        raise failed.exceptions[0] from None
    return [task.result() for task in tasks]


async def current(api: rest.Client, resource: GroupVersionResource, key: objects.Key) -> Object | None:
    try:
        return await api.get(resource, key.name, key.namespace)
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return None
        raise


async def apply(
    api: rest.Client,
    resource: GroupVersionResource,
    obj: Object,
    *,
    settled: bool = False,
    dry_run: bool = False,
) -> Change | None:
    """Apply an object and return the change, or None if it was up to date.

    `settled` means that this content was applied before, so a GET can confirm it. Applying a large CRD takes
    the API a third of a second.

    Raises: api_errors.StatusError, rest.Unavailable.
    """
    key = objects.key(obj)
    before = await current(api, resource, key)
    if settled and before is not None and manifests.merge_patch(obj, before) is None:
        return None
    try:
        after = await _patch(api, resource, obj, force=False, dry_run=dry_run)
    except api_errors.StatusError as error:
        causes = [
            one for one in error.details.get("causes") or () if one.get("reason") == "FieldManagerConflict"
        ]
        if not causes:
            raise
        left = [one["field"] for one in causes if not _PEOPLE.match(one["message"])]
        after = await _patch(api, resource, objects.without(obj, left), force=True, dry_run=dry_run)
    if before is None:
        return Change(action="create", key=key)
    if objects.plain(before) == objects.plain(after):
        return None
    return Change(action="update", key=key, diff=objects.difference(before, after) if dry_run else "")


async def _patch(
    api: rest.Client, resource: GroupVersionResource, obj: Object, *, force: bool, dry_run: bool
) -> Object:
    params = {"fieldManager": MANAGER, "fieldValidation": "Strict", "force": str(force).lower()}
    answer = await api.raw(
        "PATCH",
        resource.path(obj["metadata"].get("namespace", ""), obj["metadata"]["name"]),
        params=params | ({"dryRun": "All"} if dry_run else {}),
        body=msgspec.json.encode(obj),
        content_type="application/apply-patch+yaml",
    )
    found: Object = msgspec.json.decode(answer)
    return found


def _retry_seconds(error: Exception) -> float:
    """Return for how many seconds an error is worth retrying."""
    if isinstance(error, api_errors.StatusError):
        if _UNFIT.match(error.message):
            return 0
        if error.code in _SOON or any(text in error.message for text in _PASSING):
            return math.inf
        return MOMENT if error.code in _AT_ONCE else 0
    return math.inf


async def retry(work: Callable[[], Awaitable[T]], deadline: float, tell: Callable[[str], None]) -> T:
    """Retry `work` on transient errors until `deadline` (monotonic seconds), and return its result.

    Raises: its last error.
    """
    began = time.monotonic()
    while True:
        try:
            return await work()
        except (api_errors.StatusError, rest.Unavailable, kinds.UnknownKind) as error:
            if time.monotonic() >= min(deadline, began + _retry_seconds(error)):
                raise
            tell(error_message(error))
        await asyncio.sleep(POLL)


def field(error: Exception) -> str:
    """The first field that the API complains about, such as `spec.ports[0].port`."""
    if not isinstance(error, api_errors.StatusError):
        return ""
    if unfit := _UNFIT.match(error.message):
        return (unfit[1] or "").removeprefix(".")
    return str(((error.details.get("causes") or [{}])[0]).get("field") or "")


def error_message(error: Exception) -> str:
    """An error in one line."""
    text = str(getattr(error, "message", None) or error)
    if unfit := _UNFIT.match(text):
        text = f"{unfit[1].removeprefix('.')}: {unfit[2]}" if unfit[1] else unfit[2]
    return " ".join(text.split())
