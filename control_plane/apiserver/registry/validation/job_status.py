"""Validation of Job status: terminal states are final, and the counts must be consistent.

Source: kubernetes/kubernetes pkg/apis/batch/validation/validation.go (validateJobStatus,
ValidateJobStatusUpdate).
"""

from __future__ import annotations

from typing import Final

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, job_policies
from control_plane.apiserver.registry.validation.common import Found

_CONDITIONS: Final = "status.conditions"


def _true_conditions(obj: Object) -> set[str]:
    return {
        item.get("type") or ""
        for item in (obj.get("status") or {}).get("conditions") or ()
        if item.get("status") == "True"
    }


def _conditions(text: str, found: Found) -> None:
    """Adds an error for ``status.conditions``. As upstream, it omits the value."""
    found.append(errors.field_invalid_hidden(_CONDITIONS, text))


def _at_any_time(obj: Object) -> list[FieldError]:
    found: Found = []
    status = obj.get("status") or {}
    common.not_negative_fields(
        status, ("active", "succeeded", "failed", "ready", "terminating"), "status", found
    )
    uncounted = status.get("uncountedTerminatedPods") or {}
    seen: set[str] = set()
    for field in ("succeeded", "failed"):
        for index, uid in enumerate(uncounted.get(field) or ()):
            path = f"status.uncountedTerminatedPods.{field}[{index}]"
            if not uid:
                found.append(errors.field_invalid(path, uid, "must not be empty"))
            elif uid in seen:
                found.append(errors.field_duplicate(path, uid))
            seen.add(uid)
    true = _true_conditions(obj)
    _end(status, true, found)
    if true & {"Complete", "Failed"}:
        _finished(obj.get("spec") or {}, status, uncounted, found)
    _indexes(obj.get("spec") or {}, status, found)
    ready = status.get("ready")
    if ready is not None and ready > (status.get("active") or 0):
        found.append(errors.field_invalid("status.ready", ready, "cannot set more ready pods than active"))
    return found


def _end(status: Object, true: set[str], found: Found) -> None:
    complete, time = "Complete" in true, status.get("completionTime")
    if complete and "Failed" in true:
        _conditions("cannot set Complete=True and Failed=true conditions", found)
    if complete and "FailureTarget" in true:
        _conditions("cannot set Complete=True and FailureTarget=true conditions", found)
    where = "status.completionTime"
    if time and not complete:
        text = "cannot set completionTime when there is no Complete=True condition"
        found.append(errors.field_invalid(where, time, text))
    if complete and not time:
        found.append(errors.field_required(where, "completionTime is required for Complete jobs"))
    if time and status.get("startTime") and time < status["startTime"]:
        found.append(errors.field_invalid(where, time, "completionTime cannot be set before startTime"))
    if "Failed" in true and "FailureTarget" not in true:
        _conditions("cannot set Failed=True condition without the FailureTarget=true condition", found)
    if complete and "SuccessCriteriaMet" not in true:
        text = "cannot set Complete=True condition without the SuccessCriteriaMet=true condition"
        _conditions(text, found)
    for other, shown in (("Failed", "Failed"), ("FailureTarget", "FailureTarget")):
        if "SuccessCriteriaMet" in true and other in true:
            _conditions(f"cannot set SuccessCriteriaMet=True and {shown}=true conditions", found)


def _finished(spec: Object, status: Object, uncounted: Object, found: Found) -> None:
    for field in ("active", "terminating"):
        if status.get(field):
            text = f"{field}>0 is invalid for finished job"
            found.append(errors.field_invalid(f"status.{field}", status[field], text))
    never_began = spec.get("suspend") and spec.get("completions") == 0
    if not status.get("startTime") and not never_began:
        found.append(errors.field_required("status.startTime", "startTime is required for finished job"))
    if uncounted.get("succeeded") or uncounted.get("failed"):
        text = "uncountedTerminatedPods needs to be empty for finished job"
        path, kind = "status.uncountedTerminatedPods", "batch.UncountedTerminatedPods"
        found.append(internal_types.invalid(path, kind, uncounted, text))


def _indexes(spec: Object, status: Object, found: Found) -> None:
    completions = spec.get("completions")
    completed, failed = status.get("completedIndexes") or "", status.get("failedIndexes")
    done: list[tuple[int, int]] = []
    if completed and completions is not None:
        done, problem = job_policies.index_spans(completed, completions)
        if problem:
            text = f"error parsing completedIndexes: {problem}"
            found.append(errors.field_invalid("status.completedIndexes", completed, text))
    if completed and spec.get("completionMode") != "Indexed":
        text = "cannot set non-empty completedIndexes when non-indexed completion mode"
        found.append(errors.field_invalid("status.completedIndexes", completed, text))
    if failed is None:
        return
    path = "status.failedIndexes"
    if spec.get("backoffLimitPerIndex") is None:
        text = "cannot set non-null failedIndexes when backoffLimitPerIndex is null"
        found.append(errors.field_invalid(path, failed, text))
    elif completions is not None:
        spans, problem = job_policies.index_spans(failed, completions)
        if problem:
            found.append(errors.field_invalid(path, failed, f"error parsing failedIndexes: {problem}"))
        both = _overlap(done, spans)
        if both is not None:
            text = f"failedIndexes and completedIndexes overlap at index: {both}"
            found.append(errors.field_invalid(path, failed, text))


def _overlap(one: list[tuple[int, int]], other: list[tuple[int, int]]) -> int | None:
    """Returns the first index that two sorted lists of ranges share."""
    left = right = 0
    while left < len(one) and right < len(other):
        low, high = max(one[left][0], other[right][0]), min(one[left][1], other[right][1])
        if low <= high:
            return low
        if one[left][0] <= other[right][0]:
            left += 1
        else:
            right += 1
    return None


def job_status_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(_at_any_time, new, old)
    status, old_status = new.get("status") or {}, old.get("status") or {}
    spec, true, was = new.get("spec") or {}, _true_conditions(new), _true_conditions(old)
    for kind in ("Failed", "Complete", "FailureTarget"):
        if kind in was and kind not in true:
            _conditions(f"cannot disable the terminal {kind}=True condition", found)
    scaled = spec.get("completionMode") == "Indexed" and spec.get("completions") == spec.get("parallelism")
    for field in ("failed",) if scaled else ("failed", "succeeded"):
        count = status.get(field) or 0
        if count < (old_status.get(field) or 0):
            text = f"cannot decrease the {field} counter"
            found.append(errors.field_invalid(f"status.{field}", count, text))
    time, before = status.get("completionTime"), old_status.get("completionTime")
    if time and before and time != before:
        text = "completionTime cannot be mutated"
        found.append(errors.field_invalid("status.completionTime", time, text))
    start = old_status.get("startTime")
    resuming = "Suspended" in was and "Suspended" not in true
    if start and status.get("startTime") != start and not spec.get("suspend") and not resuming:
        text = "startTime cannot be removed for unsuspended job"
        found.append(errors.field_required("status.startTime", text))
    if "SuccessCriteriaMet" in was and "SuccessCriteriaMet" not in true:
        _conditions("cannot disable the SuccessCriteriaMet=True condition", found)
    if "Complete" in was and "SuccessCriteriaMet" not in was and "SuccessCriteriaMet" in true:
        text = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions"
        _conditions(text, found)
    return found
