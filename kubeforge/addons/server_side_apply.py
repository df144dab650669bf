"""Applies one object with server-side apply.

Manual changes are reverted, but fields that a controller set are kept, such as an autoscaler's replica count
or a webhook's certificate. The field manager in a conflict distinguishes the two.

Source: kubernetes.io/docs/reference/using-api/server-side-apply.
"""

import asyncio
import math
import re
from collections.abc import Awaitable, Callable, Iterable

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client import rest
from kubeforge import waiting
from kubeforge.addons import kinds, objects
from kubeforge.objects import manifests

FIELD_MANAGER = "kubeforge"
POLL_SECONDS = 0.25
_OVERRIDABLE_MANAGERS = re.compile(
    r'^conflict with "(kubectl|kubeforge|helm|before-first-apply|k9s|lens|headlamp|dashboard)', re.IGNORECASE
)
_RETRYABLE_CODES = (429, 502, 503, 504)
"""Status codes that may clear once more is running, such as an aggregated API server."""
_BRIEFLY_RETRYABLE_CODES = (404, 409, 500)
"""Status codes that clear in a moment or never, as for a new or missing namespace."""
_TRANSIENT_MESSAGES = ("being terminated", "failed calling webhook")
_SCHEMA_MISMATCH = re.compile(r"^failed to create typed patch object \(.*?\): (?:(\.\S+): )?(.*)$", re.DOTALL)
"""The 500 response to an object that does not match its schema."""
BRIEF_RETRY_SECONDS = 10.0
_MAX_ORDINALS = 10_000
"""A tenant who can scale the StatefulSet could ask for billions."""
_MAX_CONCURRENCY = 8


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """An actual or planned change to an object, with its diff."""

    action: str
    key: objects.Key
    diff: str = ""
    replaces_pods: bool = False
    deleted_claims: tuple[str, ...] = ()


async def map_concurrently[T, R](items: Iterable[T], work: Callable[[T], Awaitable[R]]) -> list[R]:
    """Run `work` on the items with limited concurrency. Return ordered results, or raise the first error."""
    slots = asyncio.Semaphore(_MAX_CONCURRENCY)

    async def run_limited(item: T) -> R:
        async with slots:
            return await work(item)

    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(run_limited(item)) for item in items]
    except BaseExceptionGroup as error_group:
        raise error_group.exceptions[0] from None
    return [task.result() for task in tasks]


async def get_live_object(
    api: rest.Client, resource: GroupVersionResource, key: objects.Key
) -> Object | None:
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
    key = objects.object_key(obj)
    old_obj = await get_live_object(api, resource, key)
    if settled and old_obj is not None and manifests.merge_patch(obj, old_obj) is None:
        return None
    try:
        new_obj = await _send_apply_patch(api, resource, obj, force=False, dry_run=dry_run)
    except api_errors.StatusError as error:
        causes = [
            cause
            for cause in error.details.get("causes") or ()
            if cause.get("reason") == "FieldManagerConflict"
        ]
        if not causes:
            raise
        foreign_fields = [
            cause["field"] for cause in causes if not _OVERRIDABLE_MANAGERS.match(cause["message"])
        ]
        new_obj = await _send_apply_patch(
            api, resource, objects.without_fields(obj, foreign_fields), force=True, dry_run=dry_run
        )
    if old_obj is None:
        return Change(action="create", key=key)
    if objects.strip_server_fields(old_obj) == objects.strip_server_fields(new_obj):
        return None
    return describe_update(key, old_obj, new_obj, objects.redacted_diff(old_obj, new_obj) if dry_run else "")


def describe_update(key: objects.Key, old_obj: Object, new_obj: Object, diff: str = "") -> Change:
    """Return an update with what it does to pods and PVCs."""
    replaces_pods = key.group == "apps" and _rolled_out_template(old_obj) != _rolled_out_template(new_obj)
    claims = _claims_scaled_away(old_obj, new_obj) if (key.group, key.kind) == ("apps", "StatefulSet") else ()
    return Change(action="update", key=key, diff=diff, replaces_pods=replaces_pods, deleted_claims=claims)


def _claims_scaled_away(old: Object, new: Object) -> tuple[str, ...]:
    """Return the PVCs that a StatefulSet with `whenScaled: Delete` deletes with the pods that it drops."""

    def ordinals(spec: Object) -> range:
        start = (spec.get("ordinals") or {}).get("start", 0)
        return range(start, start + min(spec["replicas"], _MAX_ORDINALS))

    if (new["spec"].get("persistentVolumeClaimRetentionPolicy") or {}).get("whenScaled") != "Delete":
        return ()
    remaining = ordinals(new["spec"])
    return tuple(
        f"{template['metadata'].get('name')}-{new['metadata']['name']}-{ordinal}"
        for template in new["spec"].get("volumeClaimTemplates") or ()
        for ordinal in ordinals(old["spec"])
        if ordinal not in remaining
    )


def _rolled_out_template(workload: Object) -> Object | None:
    spec = workload.get("spec") or {}
    strategy = spec.get("updateStrategy") or spec.get("strategy") or {"type": "OnDelete"}
    return None if strategy.get("type") == "OnDelete" else spec.get("template")


async def _send_apply_patch(
    api: rest.Client, resource: GroupVersionResource, obj: Object, *, force: bool, dry_run: bool
) -> Object:
    params = {"fieldManager": FIELD_MANAGER, "fieldValidation": "Strict", "force": str(force).lower()}
    response = await api.raw(
        "PATCH",
        resource.object_path(obj["metadata"].get("namespace", ""), obj["metadata"]["name"]),
        params=params | ({"dryRun": "All"} if dry_run else {}),
        body=msgspec.json.encode(obj),
        content_type="application/apply-patch+yaml",
    )
    applied_obj: Object = msgspec.json.decode(response)
    return applied_obj


def _retry_seconds(error: Exception) -> float:
    """Return for how many seconds an error is worth retrying."""
    if isinstance(error, api_errors.StatusError):
        if _SCHEMA_MISMATCH.match(error.message):
            return 0
        if error.code in _RETRYABLE_CODES or any(text in error.message for text in _TRANSIENT_MESSAGES):
            return math.inf
        return BRIEF_RETRY_SECONDS if error.code in _BRIEFLY_RETRYABLE_CODES else 0
    return math.inf


async def retry_transient_errors[T](
    work: Callable[[], Awaitable[T]], deadline: float, report: Callable[[str], None]
) -> T:
    """Retry `work` on transient errors until `deadline` (of `waiting.now`), and return its result.

    Raises: its last error.
    """
    wait, seconds = waiting.ProgressTimeout(0, POLL_SECONDS, report=report), deadline - waiting.now()
    while True:
        try:
            return await work()
        except (api_errors.StatusError, rest.Unavailable, kinds.UnknownKind) as error:
            wait.timeout_seconds = min(seconds, _retry_seconds(error))
            if wait.timeout_seconds <= 0:
                raise
            await wait.sleep(error_message(error), error=error)


def first_invalid_field(error: Exception) -> str:
    """The first field that the API complains about, such as `spec.ports[0].port`."""
    if not isinstance(error, api_errors.StatusError):
        return ""
    if mismatch := _SCHEMA_MISMATCH.match(error.message):
        return (mismatch[1] or "").removeprefix(".")
    return str(((error.details.get("causes") or [{}])[0]).get("field") or "")


def error_message(error: Exception) -> str:
    """An error in one line."""
    text = str(getattr(error, "message", None) or error)
    if mismatch := _SCHEMA_MISMATCH.match(text):
        text = f"{mismatch[1].removeprefix('.')}: {mismatch[2]}" if mismatch[1] else mismatch[2]
    return " ".join(text.split())
