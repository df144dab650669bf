"""Decides whether a deletion removes an object or marks it as terminating.

``plan_deletion`` has no side effects, so the generic registry can call it again after a conflict.

Source: k8s.io/apiserver/pkg/registry/rest/delete.go (BeforeDelete), generic/registry/store.go
(deletionFinalizersForGarbageCollection, markAsDeleting).
"""

from datetime import datetime, timedelta

import msgspec

from control_plane.api import errors, meta
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.interface import DeleteOptions
from control_plane.apiserver.registry.strategy import Strategy

ORPHAN = "orphan"
FOREGROUND = "foregroundDeletion"
NO_FINALIZERS: tuple[str, ...] = ()
#: The longest duration that Go can represent, about 292 years.
_MAX_DURATION_SECONDS = 2**63 // 10**9


class Remove(msgspec.Struct, frozen=True):
    """The object can be removed now. ``marks`` is the deletion metadata for its final state."""

    marks: Object = {}


class Keep(msgspec.Struct, frozen=True):
    """The object stays for its finalizers or grace period. An unchanged ``object`` is not written."""

    object: Object


def check_preconditions(obj: Object, options: DeleteOptions, kind: str, group: str) -> None:
    """Checks the UID and resourceVersion preconditions.

    Raises: StatusError 409.
    """
    metadata = obj.get("metadata") or {}
    name = metadata.get("name") or ""
    if options.precondition_uid and options.precondition_uid != metadata.get("uid"):
        raise errors.conflict(
            kind,
            name,
            f"the UID in the precondition ({options.precondition_uid}) does not match the UID in record "
            f"({metadata.get('uid') or ''}). The object might have been deleted and then recreated",
            group,
        )
    expected_version = options.precondition_resource_version
    if expected_version and expected_version != metadata.get("resourceVersion"):
        raise errors.conflict(
            kind,
            name,
            f"the ResourceVersion in the precondition ({expected_version}) does not match the "
            f"ResourceVersion in record ({metadata.get('resourceVersion') or ''}). "
            "The object might have been modified",
            group,
        )


def delete_options_error(options: DeleteOptions) -> StatusError | None:
    """Returns a 422 error if the options are inconsistent."""
    field_errors = validate_delete_options(options)
    return errors.invalid("DeleteOptions", "", field_errors, "meta.k8s.io") if field_errors else None


def validate_delete_options(options: DeleteOptions) -> list[errors.FieldError]:
    field_errors = []
    if options.propagation_policy and options.orphan_dependents is not None:
        field_errors.append(
            errors.field_invalid(
                "propagationPolicy",
                options.propagation_policy,
                "orphanDependents and deletionPropagation cannot be both set",
            )
        )
    if options.propagation_policy not in ("", "Foreground", "Background", "Orphan"):
        field_errors.append(
            errors.field_not_supported(
                "propagationPolicy",
                options.propagation_policy,
                ("Foreground", "Background", "Orphan", "nil"),
            )
        )
    return field_errors


def finalizers_for_propagation(current: list[str], options: DeleteOptions, strategy: Strategy) -> list[str]:
    """Returns the finalizers, adjusted for the propagation policy."""
    if strategy.policy == "Unsupported":
        return current
    policy = options.propagation_policy
    if options.orphan_dependents is not None:
        orphan, foreground = options.orphan_dependents, False
    elif policy:
        orphan, foreground = policy == "Orphan", policy == "Foreground"
    else:
        orphan, foreground = ORPHAN in current, FOREGROUND in current
        if not orphan and not foreground:
            orphan = strategy.policy == "Orphan"
    finalizers = [name for name in current if name not in (ORPHAN, FOREGROUND)]
    if orphan:
        finalizers.append(ORPHAN)
    if foreground:
        finalizers.append(FOREGROUND)
    return current if set(finalizers) == set(current) else finalizers


def plan_deletion(obj: Object, options: DeleteOptions, strategy: Strategy, now: datetime) -> Remove | Keep:
    """Decides how to delete ``obj``, without modifying it."""
    metadata = obj.get("metadata") or {}
    finalizers = list(metadata.get("finalizers") or ())
    changes: Object = {}
    is_graceful, period = False, 0
    deletion_timestamp = metadata.get("deletionTimestamp")
    current_grace = metadata.get("deletionGracePeriodSeconds")
    requested_grace = options.grace_period_seconds
    if requested_grace is not None and requested_grace < 0:
        requested_grace = 1
    if strategy.grace_period is not None:
        if deletion_timestamp:
            if current_grace:
                # A running deletion can only be shortened.
                if requested_grace is None or requested_grace >= current_grace:
                    return Keep(obj)
                is_graceful, changes = (
                    True,
                    _shorten_grace_period(
                        meta.parse_time(deletion_timestamp), current_grace, requested_grace, now
                    ),
                )
                period = changes["deletionGracePeriodSeconds"]
        else:
            is_graceful, period = True, strategy.grace_period(obj, requested_grace)
            changes["deletionTimestamp"] = meta.format_time(now + _duration(period))
            changes["deletionGracePeriodSeconds"] = period
            if metadata.get("generation"):
                changes["generation"] = meta.next_generation(metadata["generation"])
    new_finalizers = finalizers_for_propagation(finalizers, options, strategy)
    if new_finalizers is not finalizers:
        changes["finalizers"] = new_finalizers or None
    if not new_finalizers and not (is_graceful and period > 0):
        return Remove(changes if is_graceful else {})
    if new_finalizers and not is_graceful:
        changes.update(_mark_as_deleting(metadata, now))
    if all(metadata.get(key) == value for key, value in changes.items()):
        return Keep(obj)
    return Keep(meta.with_metadata(obj, **changes))


def _duration(seconds: int) -> timedelta:
    """Bounds a grace period, which can be any int64, so that its end is a valid time."""
    return timedelta(seconds=min(seconds, _MAX_DURATION_SECONDS))


def _shorten_grace_period(
    deadline: datetime, current_grace: int, requested_grace: int, now: datetime
) -> Object:
    """Shortens the grace period from the start of the deletion. An elapsed one becomes at most 1 s."""
    deadline += _duration(requested_grace) - _duration(current_grace)
    if deadline < now:
        deadline, requested_grace = now, min(requested_grace, 1)
    return {"deletionTimestamp": meta.format_time(deadline), "deletionGracePeriodSeconds": requested_grace}


def _mark_as_deleting(metadata: Object, now: datetime) -> Object:
    changes: Object = {"deletionGracePeriodSeconds": 0}
    current_grace = metadata.get("deletionGracePeriodSeconds")
    if current_grace is None and metadata.get("generation"):
        changes["generation"] = meta.next_generation(metadata["generation"])
    existing_timestamp = metadata.get("deletionTimestamp")
    if not existing_timestamp or meta.parse_time(existing_timestamp) > now:
        changes["deletionTimestamp"] = meta.format_time(now)
    return changes


def should_delete_during_update(new: Object, old: Object) -> bool:
    """Whether an update removed the last obstacle to deleting a terminating object.

    A namespace is also held by ``spec.finalizers``, which only its own controller empties.
    """
    if new.get("kind") == "Namespace" and (new.get("spec") or {}).get("finalizers"):
        return False
    metadata = new.get("metadata") or {}
    old_metadata = old.get("metadata") or {}
    return (
        not metadata.get("finalizers")
        and bool(metadata.get("deletionTimestamp"))
        and bool(old_metadata.get("deletionTimestamp"))
        and not old_metadata.get("deletionGracePeriodSeconds")
    )
